//! Checks the bounds that `Mutex::wait` documents.
//!
//! No seed has a new connection or acknowledgements, so the checks allow no time for those.

use std::time::Duration;

use super::{Judge, rules::TICKS};
use crate::{
    history::{Call, Outcome},
    scenario::{Disturbance, Lock, StoreKind, ms},
};

/// The configured request timeout.
const REQUEST_TIMEOUT: Duration = ms(1_000);
/// The most to which a request timeout can grow.
const LONGEST_REQUEST_TIMEOUT: Duration = ms(5_000);
/// How late a wait may end, unless four round trips take longer.
const OVERRUN: Duration = ms(100);
/// The longest round trip to a nearby server.
const NEARBY: Duration = ms(5);

impl Judge<'_> {
    pub(super) fn ceiling(&self) -> Option<String> {
        self.late_call(|call, _| {
            // `enqueue` waits for a subscription, whose timeout also grows while the store is silent.
            let subscribes = self.groups[call.request.group].lock == Lock::Enqueued;
            let timeout = if subscribes && self.disturbance_of(call).withholds_replies() {
                LONGEST_REQUEST_TIMEOUT
            } else {
                self.request_timeout(call)
            };

            Some((self.round_trip_of(call) + timeout) * 4)
        })
    }

    pub(super) fn nearby_wait(&self) -> Option<String> {
        let scenario = self.scenario;
        let is_nearby = scenario.store != StoreKind::Quorum && scenario.link.round_trip <= NEARBY;
        let seems_slow =
            matches!(scenario.disturbance, Disturbance::LostReplies | Disturbance::LatencyStep(_));
        if !is_nearby || seems_slow {
            return None;
        }

        // Behind a backlog, four round trips can take over 100 ms even to a nearby server.
        let may_have_backlog = self.is_burst() || scenario.service_time() > ms(1);
        self.late_call(|call, limit| {
            if limit.is_zero() || self.was_blocked(call) {
                return None;
            }
            Some(if may_have_backlog { self.usual_overrun(call) } else { OVERRUN })
        })
    }

    pub(super) fn wait_limit(&self) -> Option<String> {
        self.late_call(|call, limit| {
            // A try can wait one timeout for its turn to send, and one for its reply.
            let timeout = self.request_timeout(call);
            let usual = if limit.is_zero() { timeout * 2 } else { self.usual_overrun(call) };

            // A blocked call gets another attempt when it resumes.
            Some(if self.was_blocked(call) { usual + timeout } else { usual })
        })
    }

    /// Describes the first call that exceeded its wait limit by more than its `allowance`, which is
    /// `None` for a call that is not judged.
    fn late_call(&self, allowance: impl Fn(&Call, Duration) -> Option<Duration>) -> Option<String> {
        self.calls.iter().find_map(|call| {
            let group = &self.groups[call.request.group];
            let limit = group.patience.wait_limit()?;
            let allowance = allowance(call, limit)? + TICKS;

            let longest = match group.lock {
                // These make two calls with the same limit.
                Lock::Nested | Lock::Enqueued => (limit + allowance) * 2,
                // Each of the two parts has its own allowance.
                Lock::AllOf => limit + allowance * 2,
                _ => limit + allowance,
            };
            let longest = longest + self.blocked_for(call, limit);

            let waited = self.wait_of(call).end.saturating_sub(call.started);
            (waited > longest).then(|| format!("{call:?} waited for over {longest:?}"))
        })
    }

    /// Returns the disturbance, if it began before the call returned.
    fn disturbance_of(&self, call: &Call) -> Disturbance {
        if self.wait_of(call).end >= self.timeline.disturbed {
            self.scenario.disturbance
        } else {
            Disturbance::None
        }
    }

    /// Returns `true` if the call's runtime was blocked while it waited.
    pub(super) fn was_blocked(&self, call: &Call) -> bool {
        self.scenario.blocks(call.request.client)
            && call.started < self.timeline.healed
            && self.wait_of(call).end >= self.timeline.disturbed
    }

    /// Returns for how long after its limit the call's runtime was still blocked.
    fn blocked_for(&self, call: &Call, limit: Duration) -> Duration {
        if self.was_blocked(call) {
            self.timeline.healed.saturating_sub(call.started + limit)
        } else {
            Duration::ZERO
        }
    }

    fn usual_overrun(&self, call: &Call) -> Duration {
        let overrun = OVERRUN.max(self.round_trip_of(call) * 4);

        // Several lost replies in a row look like slow grants, which double the overrun.
        match self.disturbance_of(call) {
            Disturbance::LostReplies if self.follows_failures(call) => overrun * 2,
            _ => overrun,
        }
    }

    /// Returns `true` if two of the client's calls had failed when this one returned. It takes at
    /// least that many to raise the overrun.
    fn follows_failures(&self, call: &Call) -> bool {
        let returned = self.wait_of(call).end;
        let mut failures = self.calls.iter().filter(|other| {
            other.request.client == call.request.client
                && matches!(other.result, Some((at, Outcome::Failed(_))) if at < returned)
        });

        failures.nth(1).is_some()
    }

    /// Returns the longest round trip that the call's client can have measured.
    fn round_trip_of(&self, call: &Call) -> Duration {
        // Tokio's timers deliver a reply up to a millisecond late.
        let usual = self.round_trip() + ms(1);
        match self.disturbance_of(call) {
            Disturbance::LatencyStep(step) => usual + step * 4 / 3,
            _ => usual,
        }
    }

    /// Returns the most to which slow replies can have raised the call's request timeout.
    fn request_timeout(&self, call: &Call) -> Duration {
        let rounds = if self.scenario.store == StoreKind::Quorum { 2 } else { 1 };
        (self.round_trip_of(call) * rounds * 3).clamp(REQUEST_TIMEOUT, LONGEST_REQUEST_TIMEOUT)
    }
}
