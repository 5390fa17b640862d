//! Checks that a call returns soon after its wait limit.
//!
//! Each exception is a row of "A call returns late" in `docs/operating/timeouts.md`. The other rows
//! need a new connection or acknowledgements, which no seed has.

use std::time::Duration;

use super::{Judge, rules::TICKS};
use crate::{
    history::{Call, Outcome},
    scenario::{Disturbance, Lock, StoreKind, ms},
    traffic::Answer,
};

/// The configured request timeout.
const REQUEST_TIMEOUT: Duration = ms(1_000);
/// A client that misses a deadline by more than this concludes that its runtime was blocked.
const SCHEDULING_DELAY: Duration = ms(200);

impl Judge<'_> {
    pub(super) fn wait_limit(&self) -> Option<String> {
        self.calls.iter().find_map(|call| {
            let limit = self.groups[call.request.group].patience.wait_limit()?;
            let waited = self.wait_of(call).end.saturating_sub(call.started);
            // Looking for an exception is costly.
            let usual =
                if limit.is_zero() { self.request_timeout(call) } else { self.usual_overrun(call) };
            if waited <= limit + usual + TICKS {
                return None;
            }

            let longest = self.longest_wait(call, limit);
            (waited > longest).then(|| format!("{call:?} waited for over {longest:?}"))
        })
    }

    fn longest_wait(&self, call: &Call, limit: Duration) -> Duration {
        let overrun = self.overrun(call, limit) + TICKS;
        let longest = match self.groups[call.request.group].lock {
            // These make two calls with the same limit.
            Lock::Nested => (limit + overrun) * 2,
            Lock::Enqueued => (limit + overrun + self.subscription_time(call, limit)) * 2,
            // The second part gets an attempt of its own.
            Lock::AllOf => limit + overrun * 2,
            _ => limit + overrun,
        };

        if let Some(resumed_after) = self.resumed_after(call) {
            // A limit that passes while the task is blocked takes effect when it resumes.
            let longest = longest + resumed_after.saturating_sub(limit);
            let has_tried = self.tried_before_block(call);
            return if has_tried { longest } else { longest + self.request_timeout(call) };
        }
        if self.seemed_blocked(call, overrun) {
            longest + self.request_timeout(call)
        } else {
            longest
        }
    }

    fn overrun(&self, call: &Call, limit: Duration) -> Duration {
        if limit.is_zero() {
            let timeouts = if self.was_sent_at_once(call) { 1 } else { 2 };
            return self.request_timeout(call) * timeouts;
        }

        let usual = self.usual_overrun(call);
        if self.follows_lost_replies(call) {
            return usual.max(REQUEST_TIMEOUT);
        }
        if self.grants_take_two_round_trips() {
            let for_grants = self.round_trip_of(call) * 8;
            return usual.max(for_grants.min(REQUEST_TIMEOUT));
        }
        usual
    }

    /// Returns `true` if the clients take re-entrant mutexes on a quorum.
    fn grants_take_two_round_trips(&self) -> bool {
        self.scenario.store == StoreKind::Quorum
            && self.groups.iter().any(|group| group.lock == Lock::Reentrant)
    }

    /// Returns the time for subscribing and repeating its request, if a single attempt had to do so.
    fn subscription_time(&self, call: &Call, limit: Duration) -> Duration {
        let mut own = self.outcomes.traffic.sent_by(call);
        let had_to_subscribe = self.scenario.store == StoreKind::HandOffs
            && own.any(|it| it.answer == Answer::NotGranted && !it.is_subscribed);
        if !limit.is_zero() || !had_to_subscribe {
            return Duration::ZERO;
        }

        // Earlier timeouts lengthen that of a subscription, unlike that of a single attempt.
        let request = self.request_timeout(call);
        let was_disturbed = self.scenario.disturbance != Disturbance::None
            && self.wait_of(call).end >= self.scenario.timeline().disturbed;
        let subscription = if was_disturbed { REQUEST_TIMEOUT * 5 } else { request };
        subscription + request
    }

    /// Returns 100 ms or four round trips.
    fn usual_overrun(&self, call: &Call) -> Duration {
        ms(100).max(self.round_trip_of(call) * 4)
    }

    /// Returns the longest round trip that the call's client can have measured.
    fn round_trip_of(&self, call: &Call) -> Duration {
        let mut round_trip = self.round_trip() + self.outcomes.traffic.rounding;
        if let Disturbance::LatencyStep(step) = self.scenario.disturbance
            && self.wait_of(call).end >= self.scenario.timeline().disturbed
        {
            round_trip += step * 4 / 3;
        }
        round_trip
    }

    /// Returns the most that its own client's slow replies can have made of a call's request timeout.
    fn request_timeout(&self, call: &Call) -> Duration {
        let rounds = if self.scenario.store == StoreKind::Quorum { 2 } else { 1 };
        let slowest =
            self.outcomes.traffic.slowest_reply(call.request.client, self.wait_of(call).end);
        (slowest * rounds * 3).clamp(REQUEST_TIMEOUT, REQUEST_TIMEOUT * 5)
    }

    /// Returns how long after its start the call ran again, if its runtime was blocked.
    fn resumed_after(&self, call: &Call) -> Option<Duration> {
        let timeline = self.scenario.timeline();
        let was_blocked = self.scenario.blocks(call.request.client)
            && self.wait_of(call).end >= timeline.disturbed;
        if was_blocked { timeline.healed.checked_sub(call.started) } else { None }
    }

    /// Returns `true` if the call had certainly found its lock busy before its runtime was blocked.
    fn tried_before_block(&self, call: &Call) -> bool {
        // The second part of these has a first attempt of its own.
        let lock = self.groups[call.request.group].lock;
        if matches!(lock, Lock::Nested | Lock::Enqueued | Lock::AllOf) {
            return false;
        }

        // An attempt on a quorum can outlast one server's reply.
        let in_time = self.scenario.timeline().disturbed.saturating_sub(self.usual_overrun(call));
        let mut own = self.outcomes.traffic.sent_by(call);
        own.any(|it| it.answer == Answer::NotGranted && it.time.end < in_time)
    }

    /// Returns `true` if the call certainly did not wait behind its client's other requests.
    fn was_sent_at_once(&self, call: &Call) -> bool {
        // Another call for the same name may be sent in its place.
        let possible_senders = self.calls.iter().filter(|it| {
            it.request.client == call.request.client
                && self.wait_of(it).contains(&call.started)
                && it.request.names.iter().any(|name| call.request.names.contains(name))
        });
        let sent = self.outcomes.traffic.during(call);
        let sent = sent.filter(|it| it.connection.server == 0 && it.time.start == call.started);
        sent.count() >= possible_senders.count()
    }

    /// Returns `true` if a long overrun shrank, and moved the call's deadline so far into the past
    /// that the client took its runtime to be blocked. Only a first request earns another attempt.
    fn seemed_blocked(&self, call: &Call, overrun: Duration) -> bool {
        if overrun <= ms(100) + SCHEDULING_DELAY {
            return false;
        }

        let Some(first) = self.outcomes.traffic.first_requests.get(&call.number) else {
            return false;
        };
        first.values().any(|overdue| *overdue > SCHEDULING_DELAY)
    }

    /// Returns `true` if lost replies have failed several of the client's acquires since it last
    /// promptly got a free lock. A single stall or outage must not lengthen any wait.
    fn follows_lost_replies(&self, call: &Call) -> bool {
        if self.scenario.disturbance != Disturbance::LostReplies {
            return false;
        }

        let client = call.request.client;
        let own_calls = || self.calls.iter().filter(|it| it.request.client == client);
        let prompt_grants = own_calls().filter_map(|it| self.got_free_lock_at(it));
        let last_prompt = prompt_grants.filter(|at| *at < call.started).max().unwrap_or_default();
        let since = last_prompt.max(self.scenario.timeline().disturbed)..self.wait_of(call).end;

        let unanswered = self.outcomes.traffic.acquires.iter().filter(|it| {
            let is_own = it.connection.client == client && it.connection.server == 0;
            is_own && it.answer == Answer::Missing && since.contains(&it.time.end)
        });
        // A call can also stall behind unanswered requests, without sending one.
        let failed = own_calls().filter(
            |it| matches!(&it.result, Some((at, Outcome::Failed(_))) if since.contains(at)),
        );
        unanswered.count().max(failed.count()) >= 2
    }

    /// Returns when the call got its lock, if that was promptly and in a reply, not by a hand-off.
    fn got_free_lock_at(&self, call: &Call) -> Option<Duration> {
        let granted = call.granted_at()?;
        let is_prompt = granted <= call.started + self.usual_overrun(call) / 4;
        let mut acquires = self.outcomes.traffic.during(call);

        let was_free = is_prompt && acquires.any(|it| matches!(it.answer, Answer::Granted { .. }));
        was_free.then_some(granted)
    }
}
