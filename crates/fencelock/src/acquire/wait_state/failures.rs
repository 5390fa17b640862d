//! Remembers the failed requests of a waiting call, and reports them to `on_store_error`.

use fencelock_core::Moment;

use super::unacknowledged::Unacknowledged;
use crate::{
    acquire::options::LockOptions,
    types::{Error, ErrorKind, Failures},
};

#[derive(Default)]
pub(crate) struct WaitFailures {
    /// The last failure since the store's last normal reply, ignoring requests that were cut off.
    last_error: Option<Error>,
    /// All failures since that reply.
    consecutive: Failures,
    /// Whether the last request failed and `on_store_error` was called.
    reported_error: bool,
    /// The attempts that were too late or unacknowledged. Each can cost the queue position.
    missed_turns: u32,
    pub(crate) unacknowledged: Unacknowledged,
    /// The failure of the last grant that the online replicas did not confirm, and its time.
    pub(super) withdrawn_grant: Option<(Error, Moment)>,
}

impl WaitFailures {
    pub(super) const fn last_error(&self) -> Option<&Error> {
        self.last_error.as_ref()
    }

    pub(super) fn take_last_error(&mut self) -> Option<Error> {
        self.last_error.take()
    }

    pub(super) const fn has_missed_several_turns(&self) -> bool {
        self.missed_turns > 1
    }

    /// Takes over the last error of the tasks that were ahead of this one.
    pub(crate) fn inherit(&mut self, last_error: Option<Error>) {
        self.last_error = last_error;
    }

    pub(super) fn record(&mut self, error: &Error) {
        if matches!(error.kind(), ErrorKind::TooLate | ErrorKind::NotAcknowledged) {
            self.missed_turns = self.missed_turns.saturating_add(1);
        }

        self.last_error = match error.kind() {
            // A missed turn is not an outage.
            ErrorKind::TooLate => None,
            _ => Some(error.clone()),
        };
    }

    /// Tells the caller about an error that will be retried.
    pub(super) fn report(&mut self, error: &Error, options: &LockOptions) {
        if let Some(on_store_error) = &options.on_store_error {
            self.reported_error = true;
            on_store_error(Some(error));
        }
    }

    /// Forgets the last error, and tells a caller that heard of it that the store has recovered.
    pub(super) fn recover(&mut self, options: &LockOptions) {
        self.last_error = None;

        let was_reported = std::mem::take(&mut self.reported_error);
        if was_reported && let Some(on_store_error) = &options.on_store_error {
            on_store_error(None);
        }
    }

    /// Counts a failure, and returns the end of the pause after it, which is at most `limit`.
    pub(crate) fn next_pause_end(&mut self, now: Moment, limit: Moment) -> Moment {
        self.consecutive.retry_at(now, limit).unwrap_or(limit)
    }

    pub(super) fn reset_pauses(&mut self) {
        self.consecutive = Failures::default();
    }
}
