//! Decides when a request times out, from a copy of the settings and the measured round trip.

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::RoundTrip;

/// How many request timeouts a slow store may get. A dead connection goes unnoticed for as long.
pub(crate) const MAX_STRETCH: u32 = 5;
/// Enough for a nearby store to reply on a busy machine.
const MIN_OVERRUN: Duration = Duration::from_millis(100);
/// Longer than the scheduling delay of a busy machine.
const SCHEDULING_DELAY: Duration = Duration::from_millis(200);

/// What a client has heard from its store so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    None,
    /// Some server has replied, even a replica or a Sentinel.
    Answered,
    /// A server that can grant locks, or soon will, has replied.
    Reached,
}

/// The time limits of requests that start at `now`. Each is capped at the caller's `limit`.
#[derive(Clone, Copy)]
pub(crate) struct RequestTimeouts {
    pub(crate) now: Moment,
    pub(crate) contact: Contact,
    /// When a first DNS lookup or credentials fetch was last seen running.
    pub(crate) last_pending: Moment,
    pub(crate) connect_timeout: Duration,
    /// The extra time for requests until the store is reached, to discover its primary.
    pub(crate) discovery: Duration,
    /// The shortest recent round trip, once there has been a reply.
    pub(crate) shortest: Option<Duration>,
    /// The shortest recent time for a grant, or zero if it is unknown.
    pub(crate) shortest_grant: Duration,
    /// The time that the store is configured to take for a grant, unlike for other replies.
    pub(crate) acknowledgement: Duration,
    typical: Duration,
    configured: Duration,
    stretched: Duration,
}

impl RequestTimeouts {
    /// Returns the limits for a store that has been reached.
    pub(crate) fn new(now: Moment, configured: Duration, round_trip: &RoundTrip) -> Self {
        Self {
            now,
            contact: Contact::Reached,
            last_pending: Moment::START,
            connect_timeout: Duration::ZERO,
            discovery: Duration::ZERO,
            shortest: round_trip.shortest(),
            shortest_grant: Duration::ZERO,
            acknowledgement: Duration::ZERO,
            typical: round_trip.typical(),
            configured,
            stretched: round_trip.timeout(configured, MAX_STRETCH),
        }
    }

    pub(crate) const fn now(&self) -> Moment {
        self.now
    }

    /// Returns the deadline of a request that is sent once.
    pub(crate) fn single(&self, limit: Moment) -> Moment {
        let timeout = self.expected_reply().clamp(self.configured, self.configured * MAX_STRETCH);
        let discovery = (self.contact != Contact::Reached).then_some(self.discovery);
        self.now.saturating_add(timeout).saturating_add(discovery.unwrap_or_default()).min(limit)
    }

    /// Returns the deadline of a request that would be repeated. It gets more time after a timeout
    /// or a late reply.
    pub(crate) fn repeatable(&self, limit: Moment) -> Moment {
        self.single(limit).max(self.now.saturating_add(self.stretched).min(limit))
    }

    /// Returns the deadline of a holder's request about a lease that ends at `end`. Even the first
    /// slow reply counts, as long as half of the lease remains for another attempt.
    pub(crate) fn for_lease(&self, end: Moment) -> Moment {
        let timeout = (end.saturating_since(self.now) / 2).min(self.configured * MAX_STRETCH);
        self.repeatable(end).max(self.now.saturating_add(timeout))
    }

    /// Returns how long the store may take to reply before that is unusual.
    pub(crate) fn expected_reply(&self) -> Duration {
        self.typical.saturating_mul(3)
    }

    /// Returns the time for one real attempt, which is also how far a wait may exceed its limit.
    pub(crate) fn overrun(&self) -> Duration {
        // A measured grant includes its acknowledgement, which is allowed for only once.
        let grant = self.shortest_grant.saturating_sub(self.acknowledgement);
        let round_trip = self.shortest.unwrap_or_default().max(grant);

        let round_trips = round_trip.saturating_mul(4);
        MIN_OVERRUN.max(round_trips.saturating_add(self.acknowledgement))
    }

    /// Returns the time for a grant that would double [`overrun`](Self::overrun).
    pub(crate) fn grant_that_doubles_overrun(&self) -> Duration {
        let doubled = self.overrun().saturating_mul(2);
        let round_trip = doubled.saturating_sub(self.acknowledgement) / 4;
        round_trip.saturating_add(self.acknowledgement)
    }

    /// Returns how long ago `due` was, if the caller has run too late for a timer set to that time.
    /// Its runtime was then blocked, or the process paused.
    pub(crate) fn overdue(&self, due: Moment) -> Option<Duration> {
        Some(self.now.saturating_since(due)).filter(|late| *late > SCHEDULING_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_the_replies_so_far() {
        let (ms, at) = (Duration::from_millis, |ms: u64| Moment::from_nanos(ms * 1_000_000));
        // The results are `single`, `repeatable`, `for_lease` and `overrun`, with a timeout of 1 s.
        for (replies, limit, expected) in [
            (&[][..], 60_000, [1_700, 1_700, 5_000, 100]),
            (&[1], 60_000, [1_000, 1_000, 5_000, 100]),
            (&[1], 6_000, [1_000, 1_000, 3_000, 100]),
            (&[1], 400, [400, 400, 400, 100]),
            (&[1, 900], 60_000, [1_000, 2_700, 5_000, 100]),
            (&[1, 900, 900], 4_000, [2_700, 2_700, 2_700, 100]),
            (&[3_000], 60_000, [5_000, 5_000, 5_000, 12_000]),
        ] {
            let (round_trip, limit) = (RoundTrip::default(), at(limit));
            replies.iter().for_each(|took| round_trip.measured(at(0), ms(*took)));
            let mut it = RequestTimeouts::new(at(0), ms(1_000), &round_trip);
            it.discovery = ms(700);
            it.contact = if replies.is_empty() { Contact::None } else { Contact::Reached };
            let overrun = at(0).saturating_add(it.overrun());
            let found = [it.single(limit), it.repeatable(limit), it.for_lease(limit), overrun];
            assert_eq!(found, expected.map(at), "{replies:?}");
        }
    }
}
