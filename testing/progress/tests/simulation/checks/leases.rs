//! Checks that no lease is lost, unless the scenario can keep it from being renewed in time.

use std::time::Duration;

use super::Judge;
use crate::{
    history::Call,
    scenario::{Disturbance, Lock, ms},
};

/// The shortest default claim, which is the first lease of a hand-off.
const CLAIM: Duration = ms(3_000);
/// The shortest disturbance that may cost a new holder its lease. It is shorter than a claim, because
/// the lease of an acquire that timed out and was repeated counts from its first request.
const HARMFUL_DELAY: Duration = ms(1_000);

impl Judge<'_> {
    pub(super) fn leases(&self) -> Option<String> {
        if !self.outcomes.kept_bystander && !self.endangers_bystander() {
            return Some("the bystander lost its lease".to_owned());
        }

        let lost = self.calls.iter().find(|call| match call.ended {
            Some((ended, is_valid)) => !is_valid && !self.may_lose(call, ended),
            None => false,
        });
        lost.map(|call| format!("{call:?} lost its lease"))
    }

    /// Returns `true` if even a holder that has its whole TTL may lose its lease.
    fn endangers_bystander(&self) -> bool {
        let scenario = self.scenario;
        let is_long_silent =
            scenario.disturbance.withholds_replies() && scenario.disturbed_for >= scenario.ttl / 3;

        is_long_silent || scenario.first_backlog() >= scenario.ttl / 2
    }

    /// Returns `true` if the scenario may cost `call` the lease that it used until `ended`.
    fn may_lose(&self, call: &Call, ended: Duration) -> bool {
        if self.scenario.closes && ended >= self.outcomes.stopped {
            return true;
        }

        let held_from = match self.groups[call.request.group].lock {
            // The history does not show when these got their first part.
            Lock::Nested | Lock::AllOf => call.started,
            // A lease counts from its request, which can be up to one TTL older than its guard.
            _ => self.wait_of(call).end.saturating_sub(self.scenario.ttl).max(call.started),
        };
        let was_disturbed = held_from < self.timeline.calm && ended > self.timeline.disturbed;

        let delay = self.delay_of(call);
        let outlasts_claim = delay + self.scenario.first_backlog() >= CLAIM;
        was_disturbed && (delay >= HARMFUL_DELAY || outlasts_claim)
    }

    /// Returns how much of the call's lease the disturbance can waste.
    fn delay_of(&self, call: &Call) -> Duration {
        let scenario = self.scenario;
        // The keeper renews a blocked holder's lock, but not a registry's, or a grant that its
        // blocked task has yet to read.
        let is_blocked_registry =
            scenario.lock == Lock::Registry && scenario.blocks(call.request.client);
        let expires_while_blocked = is_blocked_registry || self.was_blocked(call);

        match scenario.disturbance {
            Disturbance::Stall | Disturbance::Outage | Disturbance::LostReplies => {
                scenario.disturbed_for
            }
            Disturbance::LatencyStep(round_trip) => round_trip,
            Disturbance::BlockedRuntime if expires_while_blocked => scenario.disturbed_for,
            Disturbance::BlockedRuntime | Disturbance::LongHolder | Disturbance::None => {
                Duration::ZERO
            }
        }
    }
}
