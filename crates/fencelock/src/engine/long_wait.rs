//! Warns about a long wait, once for each lock rather than for each of its tasks.

use std::time::Duration;

use fencelock_core::{Moment, Names};

use super::context::Context;
use crate::types::{Wait, rounded};

/// When one call next reports its wait.
#[derive(Clone, Copy)]
pub(crate) struct LongWait {
    since: Moment,
    due: Moment,
}

impl LongWait {
    pub(crate) const EXEMPT: Self = Self { since: Moment::START, due: Moment::NEVER };

    pub(crate) fn new(context: &Context, since: Moment) -> Self {
        match context.settings.warn_after {
            Duration::ZERO => Self::EXEMPT,
            after => Self { since, due: since.saturating_add(after) },
        }
    }

    pub(crate) const fn due(&self) -> Moment {
        self.due
    }

    /// Logs the wait and its `cause` if that is due.
    pub(crate) fn check(
        &mut self,
        context: &Context,
        names: &Names,
        cause: impl FnOnce() -> String,
    ) {
        let now = context.clock.now();
        if now < self.due {
            return;
        }

        let silence = context.settings.warn_after.saturating_mul(Wait::SILENCE);
        let next = now.saturating_add(silence);
        let silenced_until = context.silent_until.note_unless(names, next, |until| now < *until);
        if let Some(until) = silenced_until {
            self.due = until;
            return;
        }

        self.due = next;
        let waited = rounded(now.saturating_since(self.since));
        let cause = cause();
        tracing::warn!(
            lock = %names, store = %context.display, %waited, %cause,
            "still waiting for a lock"
        );
    }
}
