//! Checks the rules of waiting that the manual states for each single call.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use super::Judge;
use crate::{
    call::Access,
    history::Call,
    scenario::{Disturbance, Lock, Names, Patience, StoreKind, ms},
    traffic::{Acquire, Answer},
};

/// Tokio rounds each timer up to a millisecond, and a call can use a few in a row.
pub(super) const TICKS: Duration = ms(5);
/// How many of a client's calls wait at the store for a re-entrant mutex.
const AT_THE_STORE: usize = 16;

impl Judge<'_> {
    pub(super) fn wait_of(&self, call: &Call) -> Range<Duration> {
        call.started..call.result.as_ref().map_or(self.outcomes.stopped, |(at, _)| *at)
    }

    /// Returns the longest time that a request can take on a healthy store.
    pub(super) fn round_trip(&self) -> Duration {
        let scenario = self.scenario;
        scenario.request_time().mul_f64(1.0 + scenario.link.jitter) + self.outcomes.longest_backlog
    }

    /// Returns how long a waiter may take to find that its turn has come, and to use or pass it.
    fn reaction(&self) -> Duration {
        let poll = if self.scenario.store == StoreKind::PolledQueue { 3_000 } else { 0 };
        self.round_trip() * 4 + TICKS + ms(poll)
    }

    /// Returns for how long the sets that wait at `time` may pass their names around, if they poll.
    /// `docs/concepts/waiting.md` states that exception to rule 1.
    pub(super) fn reservation_time(&self, time: Duration) -> Duration {
        let Names::Shared(names) = self.scenario.names else { return Duration::ZERO };
        if self.scenario.store != StoreKind::PolledQueue {
            return Duration::ZERO;
        }

        let sets = self.calls.iter().filter(|call| {
            let is_set = matches!(self.groups[call.request.group].lock, Lock::Sets(_));
            is_set && self.wait_of(call).contains(&time)
        });
        let wanted: usize = sets.map(|call| call.request.names.len()).sum();

        // Each set that wants a name can keep it until its next poll.
        ms(250).mul_f64(wanted as f64 / names as f64).min(ms(5_000))
    }

    /// Returns `true` if `acquire` was granted too late to use. Its waiter then queues again, as
    /// "Recovery time" in `docs/concepts/waiting.md` says.
    fn came_too_late(&self, acquire: &Acquire) -> bool {
        let Answer::Granted { remaining } = acquire.answer else { return false };

        // The claim must last until the reply to its first renewal.
        let confirmed = acquire.time.end + self.round_trip();
        acquire.time.start + remaining <= confirmed
    }

    /// Returns how many turns a waiter may take in `idle`.
    fn turns(&self, call: &Call, idle: &Range<Duration>) -> u32 {
        let mut acquires = self.outcomes.traffic.during(call);
        let queued_again = acquires.any(|it| idle.contains(&it.time.end) && self.came_too_late(it));
        if queued_again { 2 } else { 1 }
    }

    /// Returns `true` if `waiter` was offered the lock before `later`, but too late to use it, and
    /// had not queued again when `later` began.
    pub(super) fn rejoined_behind(&self, waiter: &Call, later: &Call) -> bool {
        let own = || self.outcomes.traffic.sent_by(waiter);
        let mut late_grants = own().filter(|it| self.came_too_late(it));

        late_grants.any(|grant| {
            let came_first = Some(grant.time.start) <= later.granted_at();
            let rejoined = own().find(|it| it.time.start >= grant.time.end);
            came_first && rejoined.is_some_and(|it| later.started <= it.time.end)
        })
    }

    /// Returns the time for which a waiter may miss wakeups, because the queue entry that it made
    /// on a slowed quorum has expired. "Recovery time" in `docs/concepts/waiting.md` states that.
    pub(super) fn sleep_after_slow_spell(&self, call: &Call) -> Option<Range<Duration>> {
        let is_slowed = matches!(self.scenario.disturbance, Disturbance::LatencyStep(_));
        let timeline = self.scenario.timeline();
        let wait = self.wait_of(call);
        if self.scenario.store != StoreKind::Quorum
            || !is_slowed
            || !wait.contains(&timeline.healed)
        {
            return None;
        }

        let own = || self.outcomes.traffic.sent_by(call);
        let queued = own().filter(|it| it.time.start < timeline.healed).last()?;
        if queued.answer != Answer::NotGranted {
            return None;
        }

        // The waiter wakes when the lease that it saw would have expired, at the latest.
        let latest = wait.end.min(queued.time.end + self.scenario.ttl);
        let next_request = own().map(|it| it.time.start).find(|at| *at >= timeline.healed);
        let woke = next_request.map_or(latest, |at| at.min(latest));

        let expired = queued.time.start + queued.entry_lifetime?;
        let sleep = expired.max(timeline.healed)..woke;
        (!sleep.is_empty()).then_some(sleep)
    }

    /// Checks that a name has no holder only while each of its waiters has one brief turn.
    pub(super) fn idle_name(&self) -> Option<String> {
        // The history does not show the first part of a call that waits for its second.
        let is_judged = |lock| {
            !matches!(lock, Lock::AllOf | Lock::Nested | Lock::Registry | Lock::BargingMutex)
        };
        if !self.has_queue()
            || self.scenario.names == Names::Private
            || !self.groups.iter().all(|group| is_judged(group.lock))
        {
            return None;
        }
        let turn = |call: &&Call| match call.request.names.len() {
            1 => self.reaction(),
            _ => self.reaction() + ms(25).max(self.round_trip() * 4),
        };
        let names: BTreeSet<_> = self.calls.iter().flat_map(|call| &call.request.names).collect();
        names.into_iter().find_map(|name| {
            let calls: Vec<_> =
                self.calls.iter().filter(|it| it.request.names.contains(name)).collect();
            self.idle_times(&calls).into_iter().find_map(|idle| {
                let idle_for = |call: &Call| {
                    let wait = self.wait_of(call);
                    wait.end.min(idle.end).checked_sub(wait.start.max(idle.start))
                };
                let waiters = || calls.iter().copied().filter(|call| idle_for(call).is_some());
                let waiting_over = |longest| {
                    waiters().find(|it| it.request.names.len() == 1 && idle_for(it) > Some(longest))
                };

                // Counting second turns is costly, so first try one turn each.
                waiting_over(waiters().map(|call| turn(&call)).sum())?;
                let longest = waiters().map(|call| turn(&call) * self.turns(call, &idle)).sum();
                let call = waiting_over(longest)?;
                Some(format!("{name} had no holder in {idle:?}, and {call:?} waited"))
            })
        })
    }

    /// Returns the calm times of over 100 ms in which none of `calls` held its lock.
    fn idle_times(&self, calls: &[&Call]) -> Vec<Range<Duration>> {
        let stopped = self.outcomes.stopped;
        let hold = |call: &&Call| Some((call.granted_at()?, call.ended.map_or(stopped, |it| it.0)));
        let mut holds: Vec<_> = calls.iter().filter_map(hold).chain([(stopped, stopped)]).collect();
        holds.sort_unstable();
        let (mut free_from, mut idle) = (Duration::ZERO, Vec::new());
        for (start, end) in holds {
            idle.extend(self.calm.iter().map(|it| free_from.max(it.start)..start.min(it.end)));
            free_from = free_from.max(end);
        }
        idle.retain(|idle| idle.end > idle.start + ms(100));
        idle
    }

    /// Returns `true` if the owner of `call` had just dropped its guard, while `passed` still waited
    /// in memory. "Order" in `docs/concepts/waiting.md` states that exception.
    fn seemed_to_reenter(&self, call: &Call, passed: &Call) -> bool {
        let request = &call.request;
        if !self.scenario.drops_guards || !matches!(request.access, Access::Owner(_)) {
            return false;
        }

        let rivals = || self.calls.iter().filter(|it| it.request.names == request.names);
        let just_before = call.started.saturating_sub(self.round_trip())..=call.started;
        let is_releasing = rivals().any(|it| {
            it.request.access == request.access
                && it.ended.is_some_and(|(at, _)| just_before.contains(&at))
        });
        let ahead = rivals().filter(|it| {
            it.request.client == passed.request.client
                && it.started < passed.started
                && self.wait_of(it).contains(&call.started)
        });
        is_releasing && ahead.count() >= AT_THE_STORE
    }

    /// Checks that later calls of one group do not pass a call of the other.
    pub(super) fn lost_place(&self) -> Option<String> {
        let [first, second] = &self.groups[..] else { return None };
        let is_ordered = !matches!(
            first.lock,
            Lock::Sets(_) | Lock::Nested | Lock::Registry | Lock::BargingMutex
        );
        if !self.has_queue() || !is_ordered || first.lock != second.lock {
            return None;
        }
        let granted = |group| -> Vec<_> {
            let own = self.calls.iter().filter(|call| call.request.group == group);
            own.filter_map(|call| Some((call, call.granted_at()?))).collect()
        };
        let (grants, margin) = ([granted(0), granted(1)], self.reaction() * 2);
        self.calm_calls().find_map(|call| {
            let (group, wait) = (call.request.group, self.wait_of(call));
            // The client cannot tell a call from cancelled ones with the same wait limit.
            let cancels = |patience| matches!(patience, Patience::Timeout(_));
            if self.groups[group].patience.wait_limit().is_none()
                && self.groups.iter().any(|group| cancels(group.patience))
            {
                return None;
            }
            let mut passing = grants[1 - group].iter().filter(|(other, at)| {
                other.started > wait.start + margin
                    && *at + margin < wait.end
                    && other.request.names == call.request.names
                    && !self.seemed_to_reenter(other, call)
            });
            let (other, _) =
                match passing.clone().find(|it| it.0.request.client == call.request.client) {
                    Some(own) => own,
                    // Clients take turns, and each passes its lease on many times in one turn.
                    None => passing.nth(100 * self.scenario.clients * 4)?,
                };
            Some(format!("{other:?} passed {call:?}"))
        })
    }
}
