//! Hold policies: minimum hold time, maximum hold time and required progress.
//!
//! ```text
//!    grant            release                 min_hold                        max_hold
//!    |====== held ======|--- kept, un-renewed ---|                               |
//!    |================================ held, renewed ============================| lost
//! ```
//!
//! A lease released before `min_hold` stays in the store for the remaining time, marked as
//! unattended. The minimum applies only once a caller has received the grant, because no work can
//! have been done before that. Cancelled work likewise keeps its lease for `hold_after_cancel`.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use fencelock_core::{Drift, Moment, Ttl};

/// The hold options of a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) min_hold: Duration,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) progress_within: Option<Duration>,
    /// Whether the store marks the lease as unattended.
    pub(crate) unattended: bool,
}

/// A policy resolved to deadlines, and the holder's progress reports.
#[derive(Debug)]
pub(crate) struct HoldLimits {
    min_hold: Duration,
    /// When the client learned of the grant.
    answered: Moment,
    /// The end of `min_hold` in nanoseconds, or `START` while it does not apply.
    min_hold_end: AtomicU64,
    /// The end of `hold_after_cancel` in nanoseconds, or `START` unless the work was cancelled.
    cancel_hold_end: AtomicU64,
    max_hold: Option<Duration>,
    /// The end of `max_hold` in nanoseconds. It changes only under the lease's mutex.
    max_hold_end: AtomicU64,
    progress_within: Option<Duration>,
    unattended: bool,
    reported: AtomicU64,
    /// Whether a renewal was skipped for lack of progress.
    stalled: AtomicBool,
    /// Whether a subscription has been requested for this lease.
    listens: AtomicBool,
}

impl HoldLimits {
    /// The grant happened between `since` and `answered`, so `max_hold` counts from the former and
    /// `min_hold` from the latter.
    pub(crate) fn new(policy: Policy, since: Moment, answered: Moment) -> Self {
        Self {
            min_hold: policy.min_hold,
            answered,
            min_hold_end: AtomicU64::new(Moment::START.as_nanos()),
            cancel_hold_end: AtomicU64::new(Moment::START.as_nanos()),
            max_hold: policy.max_hold,
            max_hold_end: AtomicU64::new(end_of(policy.max_hold, since).as_nanos()),
            progress_within: policy.progress_within,
            unattended: policy.unattended,
            reported: AtomicU64::new(answered.as_nanos()),
            stalled: AtomicBool::new(false),
            listens: AtomicBool::new(false),
        }
    }

    /// Returns when the client learned of the grant.
    pub(super) const fn answered(&self) -> Moment {
        self.answered
    }

    /// Returns the time beyond which validity never goes.
    pub(crate) fn max_hold_end(&self) -> Moment {
        Moment::from_nanos(self.max_hold_end.load(Ordering::Acquire))
    }

    /// Counts `max_hold` and `progress_within` from `latest_start`, which is in the future.
    pub(super) fn defer(&self, latest_start: Moment) {
        let end = end_of(self.max_hold, latest_start);
        self.max_hold_end.store(end.as_nanos(), Ordering::Release);
        self.reported.store(latest_start.as_nanos(), Ordering::SeqCst);
    }

    /// Counts deferred limits from `now`. This never moves the end of `max_hold` later.
    pub(super) fn start(&self, now: Moment) {
        let end = end_of(self.max_hold, now);
        self.max_hold_end.fetch_min(end.as_nanos(), Ordering::AcqRel);
        self.reported.store(now.as_nanos(), Ordering::SeqCst);
    }

    /// Returns the end of `min_hold`, or `START` if it does not apply.
    pub(crate) fn min_hold_end(&self) -> Moment {
        Moment::from_nanos(self.min_hold_end.load(Ordering::Acquire))
    }

    /// Makes a release honour `min_hold`. Call this when the caller receives the grant.
    pub(crate) fn apply_min_hold(&self) {
        self.apply_min_hold_from(self.answered);
    }

    /// Works like [`HoldLimits::apply_min_hold`] for a hold that starts after the lease's grant.
    pub(crate) fn apply_min_hold_from(&self, start: Moment) {
        if self.min_hold.is_zero() {
            return;
        }

        // The later start must not keep the lock beyond `max_hold`.
        let from_start = start.saturating_add(self.min_hold).min(self.max_hold_end());
        let from_grant = self.answered.saturating_add(self.min_hold);
        let end = from_start.max(from_grant);
        self.min_hold_end.store(end.as_nanos(), Ordering::Release);
    }

    /// Makes a release keep the lease until `end` at least, unless `max_hold` ends first.
    pub(crate) fn hold_after_cancel(&self, end: Moment) {
        let end = end.min(self.max_hold_end());
        self.cancel_hold_end.fetch_max(end.as_nanos(), Ordering::AcqRel);
    }

    /// Returns the time before which a release leaves the lease in the store.
    pub(crate) fn kept_until(&self) -> Moment {
        let cancel_hold_end = Moment::from_nanos(self.cancel_hold_end.load(Ordering::Acquire));
        self.min_hold_end().max(cancel_hold_end)
    }

    /// Makes a release ignore `min_hold`.
    pub(crate) fn waive_min_hold(&self) {
        self.min_hold_end.store(Moment::START.as_nanos(), Ordering::Release);
    }

    /// Records progress. Returns `true` if renewal had stalled and the keeper must be woken.
    pub(crate) fn report(&self, now: Moment) -> bool {
        // Whichever of this and `check_stalled` runs second sees the other's write.
        self.reported.fetch_max(now.as_nanos(), Ordering::SeqCst);
        self.stalled.swap(false, Ordering::SeqCst)
    }

    /// Whether a renewal that is due at `now` must not be sent.
    pub(crate) fn check_stalled(&self, now: Moment) -> bool {
        let Some(within) = self.progress_within else { return false };

        self.stalled.store(true, Ordering::SeqCst);
        let reported = Moment::from_nanos(self.reported.load(Ordering::SeqCst));
        let stalled = now >= reported.saturating_add(within);
        if !stalled {
            self.stalled.store(false, Ordering::SeqCst);
        }
        stalled
    }

    /// Returns `true` for the one caller that should subscribe for this lease.
    pub(crate) fn begin_to_listen(&self) -> bool {
        let was_listening = self.listens.swap(true, Ordering::Relaxed);
        !was_listening
    }

    pub(crate) fn is_unattended(&self) -> bool {
        self.unattended
    }

    /// Caps `ttl` at the time left until `max_hold`.
    pub(crate) fn cut(&self, ttl: Ttl, drift: Drift, now: Moment) -> Ttl {
        let end = self.max_hold_end();
        if end == Moment::NEVER {
            return ttl;
        }
        cut(ttl, drift, end.saturating_since(now))
    }
}

fn end_of(max_hold: Option<Duration>, start: Moment) -> Moment {
    match max_hold {
        Some(max_hold) => start.saturating_add(max_hold),
        None => Moment::NEVER,
    }
}

/// Caps `ttl` at a value whose validity covers `most`, so that a dead holder's lock is freed
/// sooner.
pub(crate) fn cut(ttl: Ttl, drift: Drift, most: Duration) -> Ttl {
    let mut long_enough = most;
    for _ in 0..APPROACHES {
        let short_by = most.saturating_sub(drift.validity(long_enough));
        if short_by.is_zero() {
            break;
        }
        long_enough = long_enough.saturating_add(short_by);
    }

    // A value above the TTL range caps nothing, and one below it becomes the minimum.
    match Ttl::new(long_enough.max(Ttl::MIN.as_duration())) {
        Ok(enough) => enough.min(ttl),
        Err(_) => ttl,
    }
}

/// Each iteration at least halves the shortfall, even at the maximum drift.
const APPROACHES: u32 = 32;

/// How long a release leaves its lease in the store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept {
    pub(crate) until: Moment,
    /// Whether the acquire or a renewal may have set a later expiry.
    pub(crate) may_last_longer: bool,
}

impl Kept {
    /// The release frees the lock at once.
    pub(crate) const NOT: Self = Self { until: Moment::START, may_last_longer: false };
}

/// Returns the time before `kept_until` as a TTL, or `None` if it has passed.
pub(crate) fn rest(kept_until: Moment, now: Moment) -> Option<Ttl> {
    let rest = kept_until.saturating_since(now);
    if rest.is_zero() {
        return None;
    }

    let in_range = rest.clamp(Ttl::MIN.as_duration(), Ttl::MAX.as_duration());
    Ttl::new(in_range).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::from_nanos(ms * 1_000_000)
    }

    fn millis(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn min_hold_counts_from_the_reply_and_max_hold_from_the_request() {
        let policy =
            Policy { min_hold: millis(50), max_hold: Some(millis(90)), ..Policy::default() };
        let limits = HoldLimits::new(policy, at(100), at(107));
        limits.apply_min_hold();
        assert_eq!((limits.min_hold_end(), limits.max_hold_end()), (at(157), at(190)));
        limits.waive_min_hold();
        assert_eq!(limits.min_hold_end(), Moment::START);
        let limits = HoldLimits::new(Policy::default(), at(100), at(107));
        limits.apply_min_hold();
        assert_eq!((limits.min_hold_end(), limits.max_hold_end()), (Moment::START, Moment::NEVER));
    }

    #[test]
    fn waiver_of_min_hold_leaves_the_hold_after_a_cancellation() {
        let policy = Policy { min_hold: millis(50), ..Policy::default() };
        let limits = HoldLimits::new(policy, at(100), at(100));
        limits.apply_min_hold();

        limits.hold_after_cancel(at(120));
        assert_eq!(limits.kept_until(), at(150));

        limits.waive_min_hold();
        assert_eq!(limits.kept_until(), at(120));
    }

    #[test]
    fn remaining_hold_is_none_at_its_end() {
        assert_eq!(rest(at(100), at(100)), None);
        assert_eq!(rest(at(100), at(99)), Some(Ttl::MIN));
        assert_eq!(rest(at(100), at(80)).map(Ttl::as_duration), Some(millis(20)));
    }

    #[test]
    fn missing_progress_pauses_renewal_until_the_next_report() {
        let policy = Policy { progress_within: Some(millis(50)), ..Policy::default() };
        let limits = HoldLimits::new(policy, at(0), at(10));
        assert!(!limits.check_stalled(at(59)));
        assert!(!limits.report(at(20)), "renewal was not paused");
        assert!(!limits.check_stalled(at(69)));
        assert!(limits.check_stalled(at(70)));
        assert!(limits.report(at(75)));
        assert!(!limits.check_stalled(at(76)));
        // A delayed report does not move the time back.
        limits.report(at(30));
        assert!(!limits.check_stalled(at(124)));
    }

    proptest! {
        #[test]
        fn ttl_is_capped_just_above_max_hold(
            ttl in 10u64..100_000,
            most in 10u64..200_000,
            rate in 0u32..=1_000_000,
        ) {
            let drift = Drift::DEFAULT.rate_ppm(rate);
            let ttl = Ttl::from_millis(ttl).expect("a ttl");
            let cut = cut(ttl, drift, millis(most));
            prop_assert!(cut <= ttl);
            let enough = drift.validity(cut.as_duration()) >= millis(most);
            prop_assert!(enough || cut == ttl, "{cut} of {ttl}");
            let shorter = cut.as_duration().saturating_sub(millis(2));
            let worth_more = drift.validity(shorter) >= millis(most);
            prop_assert!(!worth_more || cut == Ttl::MIN, "{cut}");
        }
    }
}
