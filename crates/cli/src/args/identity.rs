//! Options that describe one grant: the holder's identity, and a floor for its fencing token.
//!
//! They are deliberately not settings: a chosen token in a shared file or an inherited variable
//! would let unrelated processes take over each other's locks.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use fencelock::{FencingToken, Mutex, token::ChosenToken};

use crate::base::failure::Failure;
use crate::settings::LockMode;

#[derive(Debug, Args)]
pub(crate) struct IdentityArgs {
    /// Re-take the lock if it carries this token
    ///
    /// Lets a restarted worker recover its own lock. This is a take-over: a predecessor that is
    /// still alive keeps working until its next renewal at best, so give each worker its own token
    /// (1 to 1024 bytes). Works on native stores and, without a quorum, in the redislock dialects.
    /// Never read from a file or the environment.
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    chosen_token: Option<OsString>,
    /// Attach opaque metadata, as redislock does
    ///
    /// The redislock dialects store exactly this text after the token. With --chosen-token, make
    /// it unique to each run: holders with identical values can release each other's lock.
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    raw_meta: Option<OsString>,
}

impl IdentityArgs {
    pub(crate) fn has_chosen_token(&self) -> bool {
        self.chosen_token.is_some()
    }

    /// Applies the options to `mutex`. Fails if the chosen token is empty or too long.
    pub(crate) fn apply(&self, mut mutex: Mutex) -> Result<Mutex, Failure> {
        if let Some(text) = &self.chosen_token {
            let token = ChosenToken::new(text.as_bytes())
                .map_err(|error| Failure::usage(format!("--chosen-token: {error}")))?;
            mutex = mutex.chosen_token(token);
        }
        if let Some(text) = &self.raw_meta {
            mutex = mutex.raw_metadata(text.as_bytes());
        }
        Ok(mutex)
    }
}

#[derive(Debug, Args)]
pub(crate) struct FloorArgs {
    /// Get a fencing token greater than N
    ///
    /// Pass the highest token that the resource has seen, or the token of the same lock in another
    /// store while you move between them. Tokens are times in microseconds, and N may be at most 10s
    /// ahead of the store's clock. Never read from a file or the environment.
    #[arg(long, value_name = "N", allow_hyphen_values = true, hide_short_help = true)]
    floor: Option<u64>,
}

impl FloorArgs {
    /// Returns the floor. Fails if it is too large, or if `mode` has no fencing tokens.
    pub(crate) fn parse(&self, mode: Option<LockMode>) -> Result<Option<FencingToken>, Failure> {
        match self.floor {
            Some(_) if mode.is_some() => Err(Failure::usage(
                "--floor needs an exclusive lock; shared locks and semaphores have no fencing token",
            )),
            // Every token is greater than zero.
            None | Some(0) => Ok(None),
            Some(floor) => FencingToken::new(floor)
                .map(Some)
                .map_err(|error| Failure::usage(format!("--floor: {error}"))),
        }
    }
}
