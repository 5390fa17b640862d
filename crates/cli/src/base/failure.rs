//! The error type of this program.

use std::error::Error as _;
use std::fmt;

use fencelock::admin::HolderView;
use fencelock::store::StoreError;
use rustix::process::Signal;

use crate::base::exit::{self, Exit};
use crate::child::Status;

/// An exit code, and a message unless it has already been printed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    code: u8,
    message: Option<String>,
    /// Stored separately, because the user can give any code to a conflict.
    may_be_transient: bool,
    /// Whether the only problem is that the lock has another holder.
    is_skip: bool,
    /// That holder, if it is known.
    holder: Option<Box<HolderView>>,
    /// The signal to end this process with, in place of the code.
    signal: Option<Signal>,
}

impl Failure {
    /// Creates a failure. Name the lock, the store and a remedy, in lower case with no full stop.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            message: Some(message.into()),
            may_be_transient: may_be_transient(exit),
            ..Self::silent(exit.code())
        }
    }

    /// Reports invalid input on the command line.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Reports an error in this program or the operating system.
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(Exit::Internal, message)
    }

    /// Creates a failure that has already been reported.
    pub(crate) fn silent(code: u8) -> Self {
        Self {
            code,
            message: None,
            may_be_transient: false,
            is_skip: false,
            holder: None,
            signal: None,
        }
    }

    /// Creates a failure that `main` raises as `signal`, so that an enclosing script ends too.
    pub(crate) fn killed_by(signal: Signal) -> Self {
        let code = Status::Signal(signal.as_raw()).exit_code();
        Self { signal: Some(signal), ..Self::silent(code) }
    }

    /// Marks an ordinary conflict. With `quiet`, one that counts as a success prints nothing.
    pub(crate) fn into_skip(self, holder: Option<&HolderView>, quiet: bool) -> Self {
        let message = if quiet && self.code == 0 { None } else { self.message };
        Self { message, is_skip: true, holder: holder.cloned().map(Box::new), ..self }
    }

    /// Converts a library error, including its causes.
    pub(crate) fn of_library(error: &fencelock::Error) -> Self {
        Self::with_causes(error, error.to_string())
    }

    /// Converts a library error, using `message` in place of its own text.
    pub(crate) fn with_causes(error: &fencelock::Error, mut message: String) -> Self {
        let mut cause = error.source();
        for _ in 0..CAUSES_MAX {
            let Some(source) = cause else { break };
            // The caller decides whether to include a store's `init` advice.
            let text = match source.downcast_ref::<StoreError>() {
                Some(store_error) => store_error.message().to_owned(),
                None => source.to_string(),
            };

            // Skip a cause that the message already quotes.
            if !message.to_lowercase().contains(&words_of(&text)) {
                message.push_str(": ");
                message.push_str(&text);
            }
            cause = source.source();
        }

        // Some servers end their messages with a full stop.
        message.truncate(message.trim_end_matches('.').len());

        let mut failure = Self::new(exit::of_kind(error.kind()), message);
        failure.may_be_transient |= error.is_unrecognised_refusal();
        failure
    }

    /// Replaces the busy exit code with the user's `--conflict-exit-code`.
    pub(crate) fn with_conflict_code(mut self, code: Option<u8>) -> Self {
        if let Some(code) = code
            && self.code == Exit::Busy.code()
        {
            self.code = code;
        }
        self
    }

    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message: Some(message), ..self }
    }

    pub(crate) fn with_code(self, exit: Exit) -> Self {
        Self { code: exit.code(), may_be_transient: may_be_transient(exit), ..self }
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }

    /// Returns whether the cause is a store outage or a lost lease, which a later attempt may avoid.
    pub(crate) fn may_be_transient(&self) -> bool {
        self.may_be_transient
    }

    pub(crate) fn is_skip(&self) -> bool {
        self.is_skip
    }

    pub(crate) fn holder(&self) -> Option<&HolderView> {
        self.holder.as_deref()
    }

    pub(crate) fn signal(&self) -> Option<Signal> {
        self.signal
    }

    pub(crate) fn message(&self) -> Option<&str> {
        self.message.as_deref()
    }
}

fn may_be_transient(exit: Exit) -> bool {
    matches!(exit, Exit::Unavailable | Exit::Lost)
}

/// Describes the store's failure in `error`, without the lock's name or the library's advice.
pub(crate) fn cause_of(error: &fencelock::Error) -> String {
    let message = match store_error(error) {
        Some(cause) => match cause.init_advice() {
            Some(advice) => format!("{}; {advice}", cause.message()),
            None => cause.message().to_owned(),
        },
        None => error.to_string(),
    };
    Failure::with_causes(error, message).to_string()
}

/// Returns whether a server replied that it cannot serve the request for now.
pub(crate) fn is_transient_refusal(error: &fencelock::Error) -> bool {
    store_error(error).is_some_and(|cause| cause.is_transient() && cause.is_reachable())
}

fn store_error(error: &fencelock::Error) -> Option<&StoreError> {
    error.source()?.downcast_ref()
}

/// Strips the error number from a cause: `Error code 26: ...` or `... (os error 13)`.
fn words_of(cause: &str) -> String {
    let words = match cause.split_once(": ") {
        Some((number, words)) if number.starts_with("Error code ") => words,
        _ => cause,
    };
    let words = words.split_once(" (os error ").map_or(words, |(words, _)| words);
    words.to_lowercase()
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message().unwrap_or_default())
    }
}

/// The longest chain of causes that is printed: a loop of causes must not hang an error message.
const CAUSES_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_conflict_code_replaces_only_busy() {
        let busy = Failure::new(Exit::Busy, "x").with_conflict_code(Some(0));
        assert_eq!(busy.code(), 0);
        let lost = Failure::new(Exit::Lost, "x").with_conflict_code(Some(0));
        assert_eq!(lost.code(), 79);
        assert_eq!(Failure::new(Exit::Busy, "x").with_conflict_code(None).code(), 75);
    }
}
