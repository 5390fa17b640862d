//! Checks the rules of waiting that the manual states for each single call.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use super::Judge;
use crate::{
    history::Call,
    scenario::{Lock, Names, Patience, StoreKind, ms},
};

/// Tokio rounds each timer up to a millisecond, and a call can use a few in a row.
pub(super) const TICKS: Duration = ms(5);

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
        let turn = |call: &Call| match call.request.names.len() {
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
                let longest = waiters().map(turn).sum();

                let mut single = waiters().filter(|call| call.request.names.len() == 1);
                let call = single.find(|call| idle_for(call) > Some(longest))?;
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
