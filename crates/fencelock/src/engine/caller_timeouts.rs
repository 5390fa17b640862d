//! Infers the timeout of callers that keep cancelling just as their turn comes.
//!
//! In a queue that is longer than its callers' timeout, the first waiter is always about to give up,
//! and every grant can arrive too late. A wait limit avoids that, because the store skips a waiter
//! that is near its limit. Once most turns have been wasted for a whole timeout, new calls therefore
//! leave the queue shortly before that timeout, if they have the wait limit of the cancelled ones.
//!
//! The expected timeout is the longest wait of such a call among the last four cancellations. A
//! call leaves only once, and at most half the timeout early. If it is not cancelled, it rejoins
//! two overruns after the timeout, which is 200 ms on a nearby store.
//!
//! A call that rejoins has spent up to 400 ms outside the queue, or sixteen round trips if that is
//! longer.
//!
//! A wrong inference makes calls fail, so any doubt ends it: a call that outlives the timeout, a
//! grant within an eighth of it, or 16 timeouts without any grant.
//!
//! Passing the late grant to another task would not work for different owners or for the parts of
//! `all_of`.
//!
//! See the test `call_that_outlives_an_inferred_timeout_queues_again_and_ends_the_inference`.

use std::{
    collections::HashMap,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::{LockName, Moment, Names};
use fencelock_store::rt::IgnorePoison;

use super::{contested::MAX_NAMES, context::Context};
use crate::types::Error;

/// The names whose waiters have recently been cancelled.
#[derive(Default)]
pub(crate) struct CallerTimeouts(Mutex<HashMap<LockName, Backlog>>);

impl CallerTimeouts {
    fn cancelled(&self, names: &Names, call: Cancelled, now: Moment) {
        let mut all = self.all();
        for name in names {
            if let Some(backlog) = all.get_mut(name)
                && backlog.is_current(now)
            {
                backlog.cancelled(call, now);
                continue;
            }

            if all.len() >= MAX_NAMES {
                let needed = all.drain().filter(|(_, backlog)| backlog.is_wasting_turns(now));
                *all = needed.take(MAX_NAMES / 2).collect();
            }
            all.insert(name.clone(), Backlog::new(call, now));
        }
    }

    /// Records that the turn of a call came too late for it.
    pub(super) fn wasted(&self, names: &Names, now: Moment) {
        self.each(names, now, |backlog| backlog.wasted(now));
    }

    /// Records that a call was cancelled during its work, and so keeps the lock.
    pub(crate) fn interrupted(&self, names: &Names, now: Moment) {
        self.each(names, now, |backlog| backlog.interrupted(now));
    }

    fn each(&self, names: &Names, now: Moment, mut visit: impl FnMut(&mut Backlog)) {
        let mut all = self.all();
        for name in names {
            if let Some(backlog) = all.get_mut(name)
                && backlog.is_current(now)
            {
                visit(backlog);
            }
        }
    }

    /// Returns the longest timeout that is inferred for calls to `names` with this wait limit.
    fn inferred(&self, names: &Names, limit: Option<Duration>, now: Moment) -> Option<Duration> {
        let mut longest = None;
        self.each(names, now, |backlog| longest = longest.max(backlog.inferred(limit)));
        longest
    }

    fn all(&self) -> MutexGuard<'_, HashMap<LockName, Backlog>> {
        self.0.lock().ignore_poison()
    }
}

/// A call that waits for a lock. Dropping it records a cancellation.
pub(crate) struct WaitingCall<'a> {
    context: &'a Context,
    names: &'a Names,
    start: Moment,
    limit: Option<Duration>,
    /// Whether a cancellation would waste a turn that its clean-up does not reveal.
    pub(crate) has_turn: bool,
}

impl<'a> WaitingCall<'a> {
    pub(crate) const fn new(
        context: &'a Context,
        names: &'a Names,
        start: Moment,
        limit: Option<Duration>,
    ) -> Self {
        Self { context, names, start, limit, has_turn: false }
    }

    pub(crate) fn end(self, is_granted: bool) {
        let Self { context, names, start, .. } = self;
        std::mem::forget(self);

        if is_granted {
            let now = context.clock.now();
            let queued = now.saturating_since(start).saturating_sub(context.round_trip.typical());
            context.caller_timeouts.each(names, now, |backlog| backlog.granted(queued, now));
        }
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if self.context.is_forked() {
            return;
        }

        let now = self.context.clock.now();
        let call = Cancelled { limit: self.limit, waited: now.saturating_since(self.start) };

        let timeouts = &self.context.caller_timeouts;
        timeouts.cancelled(self.names, call, now);
        if self.has_turn {
            timeouts.wasted(self.names, now);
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
    /// Returns the period for a call with this start and wait limit, if there is one.
    pub(crate) fn of(
        context: &Context,
        names: &Names,
        start: Moment,
        limit: Option<Duration>,
    ) -> Option<Self> {
        let timeout = context.caller_timeouts.inferred(names, limit, start)?;
        let expected_at = start.saturating_add(timeout);

        // The callers' timeouts vary a little.
        let tolerance = context.timeouts().overrun().saturating_mul(2);
        let until = expected_at.saturating_add(tolerance);

        // The last attempt must end in time.
        let last_attempt = context.round_trip.typical().saturating_mul(8);
        let variation = tolerance.min(timeout / 8);
        let margin = variation.max(last_attempt).min(timeout / 2);
        let from = expected_at.saturating_sub(margin);

        let reaches_limit_first = limit.is_some_and(|limit| start.saturating_add(limit) <= until);
        if reaches_limit_first { None } else { Some(Self { from, until }) }
    }

    pub(crate) fn contains(self, now: Moment) -> bool {
        (self.from..self.until).contains(&now)
    }

    /// Waits for the cancellation. If this returns, the inference was wrong and is dropped.
    pub(crate) async fn outlive(self, context: &Context, names: &Names) -> Result<(), Error> {
        context.clock.sleep_until(self.until).await;
        context.check_open().map_err(|error| error.with_names(names))?;
        context.caller_timeouts.each(names, self.until, |backlog| backlog.turns = Turns::Used);
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Cancelled {
    limit: Option<Duration>,
    waited: Duration,
}

struct Backlog {
    /// The last few cancelled calls.
    calls: [Cancelled; 4],
    /// The last cancellation or, once the timeout is inferred, the last grant.
    seen: Moment,
    /// How long the last granted call was queued.
    last_wait: Duration,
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
    Inferred,
}

impl Backlog {
    const fn new(call: Cancelled, now: Moment) -> Self {
        Self { calls: [call; 4], seen: now, last_wait: Duration::ZERO, turns: Turns::Used }
    }

    /// Returns the longest wait, because calls are also cancelled early for other reasons.
    fn timeout(&self) -> Duration {
        self.calls.iter().map(|call| call.waited).max().unwrap_or_default()
    }

    /// A client that makes only a small share of the calls sees the backlog only now and then.
    fn is_current(&self, now: Moment) -> bool {
        let factor = if self.turns == Turns::Inferred { 16 } else { 4 };
        let remembered_for = self.timeout().saturating_mul(factor);
        now.saturating_since(self.seen) < remembered_for
    }

    fn is_wasting_turns(&self, now: Moment) -> bool {
        self.is_current(now) && self.turns != Turns::Used
    }

    /// Returns the timeout of the cancelled calls with this wait limit, so that a call with another
    /// limit keeps its place. This is rule 3 of `ARCHITECTURE.md`.
    fn inferred(&self, limit: Option<Duration>) -> Option<Duration> {
        if self.turns != Turns::Inferred {
            return None;
        }

        let alike = self.calls.iter().filter(|call| call.limit == limit);
        alike.map(|call| call.waited).max()
    }

    fn cancelled(&mut self, call: Cancelled, now: Moment) {
        self.calls.rotate_right(1);
        self.calls[0] = call;
        if self.turns != Turns::Inferred {
            self.seen = now;
        }
    }

    fn wasted(&mut self, now: Moment) {
        self.turns = match self.turns {
            Turns::Used => Turns::Wasted { since: now, excess: 1 },
            Turns::Wasted { since, excess } => {
                let has_lasted = now.saturating_since(since) >= self.timeout();
                if has_lasted && excess >= 2 {
                    Turns::Inferred
                } else {
                    Turns::Wasted { since, excess: excess.saturating_add(1) }
                }
            }
            Turns::Inferred => Turns::Inferred,
        };
    }

    /// If the holder has spent most of its timeout in the queue, the next waiter is about to give up
    /// too. One such turn can then renew a backlog for ever.
    fn interrupted(&mut self, now: Moment) {
        if self.last_wait >= self.timeout() / 2 {
            self.turns = Turns::Inferred;
        } else {
            self.wasted(now);
        }
    }

    fn granted(&mut self, queued: Duration, now: Moment) {
        self.last_wait = queued;

        let is_long = queued >= self.timeout() / 8;
        match &mut self.turns {
            Turns::Wasted { excess, .. } if *excess > 1 => *excess -= 1,
            Turns::Inferred if is_long => self.seen = now,
            _ => self.turns = Turns::Used,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);

    /// Applies one event every quarter of the timeout, and returns what is inferred afterwards.
    fn inferred_after(events: &str) -> Option<Duration> {
        let after = |waited| Cancelled { limit: None, waited };
        let (mut backlog, mut now) = (Backlog::new(after(TIMEOUT), Moment::START), Moment::START);
        for event in events.split(' ') {
            now = now.saturating_add(TIMEOUT / 4);
            match event {
                "wasted" => {
                    backlog.cancelled(after(TIMEOUT), now);
                    backlog.wasted(now);
                }
                "timeout" => backlog.cancelled(after(TIMEOUT), now),
                "interrupted" => backlog.interrupted(now),
                "abort" => backlog.cancelled(after(TIMEOUT / 4), now),
                "late" => backlog.cancelled(after(TIMEOUT * 50), now),
                "slow" => backlog.granted(TIMEOUT / 4 * 3, now),
                "fast" => backlog.granted(Duration::ZERO, now),
                _ => unreachable!("{event}"),
            }
        }
        assert_eq!(backlog.inferred(Some(TIMEOUT * 2)), None, "another wait limit");
        backlog.inferred(None).filter(|_| backlog.is_current(now))
    }

    #[test]
    fn timeout_is_inferred_once_most_turns_were_wasted_for_that_long() {
        for (events, expected) in [
            ("timeout timeout timeout timeout timeout timeout", None),
            ("wasted wasted wasted wasted", None),
            ("timeout interrupted", None),
            ("timeout fast interrupted", None),
            ("timeout slow interrupted", Some(TIMEOUT)),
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
    fn inference_lasts_only_while_calls_are_served_after_a_wait() {
        for (event, count, expected) in
            [("slow", 99, Some(TIMEOUT)), ("timeout", 64, None), ("fast", 1, None)]
        {
            let events = [vec!["wasted"; 5], vec![event; count]].concat().join(" ");
            assert_eq!(inferred_after(&events), expected, "{event}");
        }
    }
}
