//! Infers the timeout of callers that keep cancelling just as their turn comes.
//!
//! In a queue that is longer than its callers' timeout, the first waiter is always about to give up,
//! and every grant can arrive too late. A wait limit avoids that, because the store skips a waiter
//! that is near its limit. Once most turns have been wasted for a whole timeout, new calls therefore
//! leave the queue shortly before that timeout. One that outlives it ends this, and queues again.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use fencelock_core::{LockName, Moment, Names};

use super::{contested::MAX_NAMES, context::Context};

/// The names whose waiters have recently been cancelled.
#[derive(Default)]
pub(super) struct CallerTimeouts(Mutex<HashMap<LockName, Backlog>>);

impl CallerTimeouts {
    fn cancelled(&self, names: &Names, waited: Duration, now: Moment) {
        let mut all = self.all();
        if all.len() >= MAX_NAMES {
            all.retain(|_, it| it.is_current(now) && it.turns != Turns::Used);
        }
        for name in names.iter().take(MAX_NAMES.saturating_sub(all.len())) {
            match all.get_mut(name).filter(|it| it.is_current(now)) {
                Some(backlog) => backlog.cancelled(waited, now),
                None => _ = all.insert(name.clone(), Backlog::new(waited, now)),
            }
        }
    }

    /// Records that the turn of a call came too late for it.
    pub(super) fn wasted(&self, names: &Names, now: Moment) {
        self.each(names, now, |backlog| backlog.wasted(now));
    }

    fn each(&self, names: &Names, now: Moment, mut visit: impl FnMut(&mut Backlog)) {
        let mut all = self.all();
        for name in names {
            all.get_mut(name).filter(|it| it.is_current(now)).map(&mut visit);
        }
    }

    fn all(&self) -> MutexGuard<'_, HashMap<LockName, Backlog>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call that waits for a lock. Dropping it records a cancellation.
pub(crate) struct WaitingCall<'a> {
    context: &'a Context,
    names: &'a Names,
    start: Moment,
    /// Whether a cancellation would waste a turn that its clean-up does not reveal.
    pub(crate) has_turn: bool,
}

impl<'a> WaitingCall<'a> {
    pub(crate) const fn new(context: &'a Context, names: &'a Names, start: Moment) -> Self {
        Self { context, names, start, has_turn: false }
    }

    pub(crate) fn end(self, is_granted: bool) {
        let Self { context, names, start, .. } = self;
        std::mem::forget(self);
        if is_granted {
            let now = context.clock.now();
            context.timeouts.each(names, now, |it| it.granted(now.saturating_since(start), now));
        }
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if !self.context.is_forked() {
            let (timeouts, now) = (&self.context.timeouts, self.context.clock.now());
            timeouts.cancelled(self.names, now.saturating_since(self.start), now);
            if self.has_turn {
                timeouts.wasted(self.names, now);
            }
        }
    }
}

/// The period in which a call will probably be cancelled, and must not have a turn.
#[derive(Clone, Copy)]
pub(crate) struct ExpectedTimeout {
    pub(crate) from: Moment,
    until: Moment,
}

impl ExpectedTimeout {
    /// Returns the period for a call that may wait from `start` to `end`, if there is one.
    pub(crate) fn of(context: &Context, names: &Names, start: Moment, end: Moment) -> Option<Self> {
        let mut timeout = None;
        context.timeouts.each(names, start, |backlog| timeout = timeout.max(backlog.inferred()));
        let (at, margin) = (start.saturating_add(timeout?), context.fair_try().saturating_mul(2));
        let (from, until) =
            (at.saturating_sub(margin.min(timeout? / 2)), at.saturating_add(margin));
        (until < end).then_some(Self { from, until })
    }

    /// Waits for the cancellation. If this returns, the inference was wrong and is dropped.
    pub(crate) async fn outlive(self, context: &Context, names: &Names) {
        context.clock.sleep_until(self.until).await;
        if !context.is_forked() {
            context.timeouts.each(names, self.until, |backlog| backlog.turns = Turns::Used);
        }
    }
}

struct Backlog {
    /// How long the last few cancelled calls had waited.
    waits: [Duration; 4],
    /// When a call last ended after a long wait.
    seen: Moment,
    turns: Turns,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turns {
    Used,
    /// Wasted turns have outnumbered grants at all times `since`, and now do so by `excess`.
    Wasted {
        since: Moment,
        excess: u32,
    },
    /// That has lasted for a whole timeout.
    Skipped,
}

impl Backlog {
    const fn new(waited: Duration, now: Moment) -> Self {
        Self { waits: [waited; 4], seen: now, turns: Turns::Used }
    }

    /// Returns the longest wait, because calls are also cancelled early for other reasons.
    fn timeout(&self) -> Duration {
        self.waits.into_iter().max().unwrap_or_default()
    }

    /// A client that makes only a small share of the calls sees the backlog only now and then.
    fn is_current(&self, now: Moment) -> bool {
        now.saturating_since(self.seen) < self.timeout().saturating_mul(4)
    }

    fn inferred(&self) -> Option<Duration> {
        (self.turns == Turns::Skipped).then_some(self.timeout())
    }

    fn cancelled(&mut self, waited: Duration, now: Moment) {
        self.waits.rotate_right(1);
        (self.waits[0], self.seen) = (waited, now);
    }

    fn wasted(&mut self, now: Moment) {
        self.turns = match self.turns {
            Turns::Used => Turns::Wasted { since: now, excess: 1 },
            Turns::Wasted { since, excess }
                if excess < 2 || now.saturating_since(since) < self.timeout() =>
            {
                Turns::Wasted { since, excess: excess.saturating_add(1) }
            }
            _ => Turns::Skipped,
        };
    }

    fn granted(&mut self, waited: Duration, now: Moment) {
        let is_long = waited >= self.timeout() / 2;
        match &mut self.turns {
            Turns::Wasted { excess: 1, .. } => self.turns = Turns::Used,
            Turns::Wasted { excess, .. } => *excess -= 1,
            Turns::Skipped if is_long => self.seen = now,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);

    /// Applies one event every quarter of the timeout, and returns what is inferred afterwards.
    fn inferred_after(events: &str) -> Option<Duration> {
        let (mut backlog, mut now) = (Backlog::new(TIMEOUT, Moment::START), Moment::START);
        for event in events.split(' ') {
            now = now.saturating_add(TIMEOUT / 4);
            match event {
                "wasted" => {
                    backlog.cancelled(TIMEOUT, now);
                    backlog.wasted(now);
                }
                "timeout" => backlog.cancelled(TIMEOUT, now),
                "abort" => backlog.cancelled(TIMEOUT / 4, now),
                "late" => backlog.cancelled(TIMEOUT * 50, now),
                "slow" => backlog.granted(TIMEOUT / 4 * 3, now),
                "fast" => backlog.granted(Duration::ZERO, now),
                _ => unreachable!("{event}"),
            }
        }
        backlog.inferred().filter(|_| backlog.is_current(now))
    }

    #[test]
    fn timeout_is_inferred_once_most_turns_were_wasted_for_that_long() {
        for (events, expected) in [
            ("timeout timeout timeout timeout timeout timeout", None),
            ("wasted wasted wasted wasted", None),
            ("wasted timeout timeout timeout timeout wasted", None),
            ("wasted slow wasted slow wasted slow wasted", None),
            ("wasted wasted wasted wasted wasted", Some(TIMEOUT)),
            ("wasted wasted slow wasted wasted", Some(TIMEOUT)),
            ("wasted wasted wasted wasted wasted abort", Some(TIMEOUT)),
            ("wasted late wasted wasted wasted wasted", Some(TIMEOUT)),
        ] {
            assert_eq!(inferred_after(events), expected, "{events}");
        }
    }

    #[test]
    fn inference_ends_with_the_backlog() {
        for (event, expected) in
            [("slow", Some(TIMEOUT)), ("timeout", Some(TIMEOUT)), ("fast", None)]
        {
            let events = [&["wasted"; 5][..], &[event; 16]].concat().join(" ");
            assert_eq!(inferred_after(&events), expected, "{event}");
        }
    }
}
