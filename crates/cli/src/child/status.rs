//! The exit status of a command.

use std::fmt;

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// It exited with this code.
    Code(i32),
    /// This signal ended it.
    Signal(i32),
}

impl Status {
    /// The exit code that a shell would give: the command's own, or 128 + n.
    pub(crate) fn exit_code(self) -> u8 {
        let code = match self {
            Status::Code(code) => code & 0xff,
            Status::Signal(signal) => 128_i32.saturating_add(signal),
        };
        u8::try_from(code).unwrap_or(u8::MAX)
    }

    /// Converts a wait status. Returns `None` if the process has not ended.
    pub(super) fn of(code: Option<i32>, signal: Option<i32>) -> Option<Self> {
        code.map(Status::Code).or(signal.map(Status::Signal))
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Status::Code(code) => write!(f, "exit code {code}"),
            Status::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_is_the_code_or_128_plus_signal() {
        assert_eq!(Status::Code(0).exit_code(), 0);
        assert_eq!(Status::Code(255).exit_code(), 255);
        assert_eq!(Status::Signal(9).exit_code(), 137);
        assert_eq!(Status::Signal(64).exit_code(), 192);
    }
}
