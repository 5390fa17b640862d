//! Estimates how long a store takes to reply, so that time limits suit a slow or distant one.
//!
//! Each successful request is a sample, which the client caps at five times its configured request
//! timeout. The *typical* round trip is the shorter of the last two samples. The *shortest* is the
//! minimum of the last four rounds. Concurrent requests count as one round, so a single stall does
//! not raise it.
//!
//! One prompt reply lowers both estimates. Idle time changes neither.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use fencelock_core::Moment;

/// The durations of the last answered requests.
///
/// Concurrent updates may lose a sample, which the next reply replaces anyway.
#[derive(Debug, Default)]
pub struct RoundTrip {
    /// In nanoseconds plus one, newest first. Zero before the first reply.
    answered: [AtomicU64; 2],
    /// The longest request that timed out since the last reply, in nanoseconds.
    unanswered: AtomicU64,
    /// The shortest duration in each of the last rounds, encoded like `answered`. A round starts with
    /// the first request that is sent after a reply of the previous one.
    rounds: [AtomicU64; 4],
    /// When the newest round got its first reply, in nanoseconds.
    round_answered: AtomicU64,
}

impl RoundTrip {
    /// Records a reply.
    pub fn answered(&self, took: Duration) {
        let sample = nanos(took).saturating_add(1);
        let previous = self.answered[0].load(Relaxed);
        let older = if previous == 0 { sample } else { previous };

        self.answered[0].store(sample, Relaxed);
        self.answered[1].store(older, Relaxed);
        self.unanswered.store(0, Relaxed);
    }

    /// Records a reply to a request that was sent at `sent`, also for [`shortest`](Self::shortest).
    pub fn measured(&self, sent: Moment, took: Duration) {
        self.answered(took);

        let sample = nanos(took).saturating_add(1);
        let is_same_round = sent.as_nanos() < self.round_answered.load(Relaxed);
        if is_same_round {
            self.rounds[0].fetch_min(sample, Relaxed);
            return;
        }

        // Start a new round at the front, which pushes out the oldest.
        let mut newer = sample;
        for round in &self.rounds {
            let older = round.load(Relaxed);
            round.store(newer, Relaxed);
            newer = older;
        }
        self.round_answered.store(sent.saturating_add(took).as_nanos(), Relaxed);
    }

    /// Returns the shortest recent round trip, or `None` if none was [measured](Self::measured).
    ///
    /// It rises only after four slow requests in sequence. A stall does not raise it, however many
    /// requests were waiting for the store.
    #[must_use]
    pub fn shortest(&self) -> Option<Duration> {
        let samples = self.rounds.iter().filter_map(|round| round.load(Relaxed).checked_sub(1));
        samples.min().map(Duration::from_nanos)
    }

    /// Works like [`shortest`](Self::shortest), but returns `None` until two requests in sequence
    /// were measured. The first one may have included connecting, or a stall.
    #[must_use]
    pub fn shortest_of_several(&self) -> Option<Duration> {
        let has_second_round = self.rounds[1].load(Relaxed) != 0;
        if has_second_round { self.shortest() } else { None }
    }

    /// Records a request that got no reply in time.
    pub fn timed_out(&self, took: Duration) {
        self.unanswered.fetch_max(nanos(took), Relaxed);
    }

    /// Returns the usual round trip, which a single late reply does not change.
    #[must_use]
    pub fn typical(&self) -> Duration {
        let [newer, older] = self.samples();
        newer.min(older)
    }

    /// Returns a timeout that replies will probably meet, from `least` to `stretch` times as long.
    /// It doubles with each timeout, so that a slower store can be measured at all.
    #[must_use]
    pub fn timeout(&self, least: Duration, stretch: u32) -> Duration {
        let doubled = Duration::from_nanos(self.unanswered.load(Relaxed)).saturating_mul(2);
        let [newer, older] = self.samples();
        let tripled = newer.max(older).saturating_mul(3);

        let most = least.saturating_mul(stretch.max(1));
        tripled.max(doubled).clamp(least, most)
    }

    fn samples(&self) -> [Duration; 2] {
        self.answered.each_ref().map(|sample| {
            let nanos = sample.load(Relaxed).saturating_sub(1);
            Duration::from_nanos(nanos)
        })
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn typical_round_trip_rises_with_the_second_late_reply_and_falls_with_the_first() {
        let estimate = RoundTrip::default();
        let typical = [20, 900, 900, 5].map(|millis| {
            estimate.answered(Duration::from_millis(millis));
            estimate.typical().as_millis()
        });
        assert_eq!(typical, [20, 20, 900, 5]);
    }

    #[test]
    fn shortest_round_trip_follows_distance_but_not_stalls() {
        let stall: Vec<_> = (0..100).map(|index| (10 + index, 2_500 - index)).collect();
        for (requests, expected) in [
            (&[][..], None),
            (&[(0, 300)], Some(300)),
            (&[(0, 300), (10, 1)], Some(1)),
            (&[&[(0, 1)], &stall[..]].concat(), Some(1)),
            (&[(0, 1), (3_600_000, 900), (3_601_000, 900), (3_602_000, 900)], Some(1)),
            (&[(0, 1), (10, 300), (310, 200), (510, 300), (810, 300)], Some(200)),
        ] {
            let estimate = RoundTrip::default();
            for &(sent, took) in requests {
                estimate
                    .measured(Moment::from_nanos(sent * 1_000_000), Duration::from_millis(took));
            }
            assert_eq!(estimate.shortest(), expected.map(Duration::from_millis), "{requests:?}");
        }
    }

    #[test]
    fn timeout_doubles_to_its_limit_and_returns_after_a_prompt_reply() {
        let estimate = RoundTrip::default();
        let timeouts = [(); 5].map(|()| {
            let timeout = estimate.timeout(SECOND, 5);
            estimate.timed_out(timeout);
            timeout.as_secs()
        });
        assert_eq!(timeouts, [1, 2, 4, 5, 5]);
        estimate.answered(SECOND / 100);
        assert_eq!(estimate.timeout(SECOND, 5), SECOND);
        estimate.answered(SECOND);
        assert_eq!(estimate.timeout(SECOND, 5), SECOND * 3);
    }
}
