//! Decides for how long a waiting set keeps the names that are reserved for it.
//!
//! A set that kept nothing could go from queue to queue forever, and one that kept everything would
//! block the users of its free names. A set therefore keeps its names briefly at first, and 16
//! times as long after each hold that outlasted them. It never waits twice for the same hold.

use std::time::Duration;

use fencelock_core::{Busy, FencingToken, LockName, Moment, Names};

const FIRST_KEEP: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The number of holds for which the set has given up its names.
    failures: u32,
    /// How long the set had waited when it last gave them up.
    waited: Duration,
    /// The last of those holds.
    outlasted_by: Option<(LockName, FencingToken)>,
    /// The name in whose queue the set waits.
    waits_at: Option<LockName>,
    /// When to give up the names, if any are kept.
    until: Option<Moment>,
    /// The number of requests since the last reply. Any of them may have moved the set.
    unanswered: u32,
}

impl Reservations {
    /// Returns for how long the next names are kept. That is less than the claim, for which any frozen
    /// waiter can block a name, unless the store is slow or the set has waited much longer itself.
    pub(super) fn keep_for(&self, round_trip: Duration, claim: Duration) -> Duration {
        let first = FIRST_KEEP.max(round_trip.saturating_mul(4));
        let longest =
            (self.waited / 2).clamp(claim / 3 * 2, claim * 5).max(round_trip.saturating_mul(16));
        first.saturating_mul(16_u32.saturating_pow(self.failures)).min(longest)
    }

    /// Returns when a request must give up the names.
    pub(super) fn until(&self) -> Moment {
        self.until.unwrap_or(Moment::NEVER)
    }

    /// Counts a request, and returns whether it keeps the names.
    pub(super) fn on_sending(&mut self, now: Moment) -> bool {
        self.unanswered = self.unanswered.saturating_add(1);
        now < self.until()
    }

    /// Handles the reply to a request that kept the names.
    pub(super) fn on_kept(&mut self, names: &Names, busy: &Busy, now: Moment, keep_for: Duration) {
        let last = self.waits_at.replace(busy.name.clone());
        let missed_a_reply = std::mem::take(&mut self.unanswered) > 1;
        if busy.name == *names.first() {
            self.until = None;
        } else if missed_a_reply || last.is_some_and(|last| last != busy.name) {
            let is_futile = self.was_outlasted_by(busy);
            let until = if is_futile { now } else { now.saturating_add(keep_for) };
            self.until = Some(until.min(self.until()));
        }
    }

    /// Handles the reply to a request that gave up the names.
    pub(super) fn on_given_up(&mut self, busy: &Busy, waited: Duration) {
        self.waited = waited;
        self.failures = self.failures.saturating_add(u32::from(!self.was_outlasted_by(busy)));
        self.outlasted_by = hold(busy).or(self.outlasted_by.take());
        (self.waits_at, self.until, self.unanswered) = (Some(busy.name.clone()), None, 0);
    }

    fn was_outlasted_by(&self, busy: &Busy) -> bool {
        self.outlasted_by.is_some() && self.outlasted_by == hold(busy)
    }

    /// Starts over with a new token, but remembers the failures.
    pub(super) fn on_new_token(&mut self) {
        (self.waits_at, self.until, self.unanswered) = (None, None, 0);
    }
}

/// Identifies the blocking hold. A reservation is none, although it shows the token of the last one:
/// sets that stopped keeping their names for each other would rotate forever.
fn hold(busy: &Busy) -> Option<(LockName, FencingToken)> {
    let token = busy.holder.fencing_token.filter(|_| !busy.holder.fence_inherited)?;
    Some((busy.name.clone(), token))
}

#[cfg(test)]
mod tests {
    use fencelock_core::Holder;

    use super::*;

    /// Moves a set from `a` to `b` once for each holder of `b`, and returns how long it kept `a`.
    /// Zero stands for a reservation.
    fn kept_millis<const N: usize>(holders: [u64; N]) -> [u128; N] {
        let [a, b] = ["a", "b"].map(|name| LockName::new(name).expect("a name"));
        let names = Names::new([a.clone(), b.clone()]).expect("two names");
        let (mut set, now) = (Reservations::default(), Moment::START);
        holders.map(|holder| {
            let keep_for = set.keep_for(Duration::ZERO, Duration::from_secs(3));
            set.on_kept(&names, &Busy::new(a.clone(), Holder::new(None)), now, keep_for);
            assert_eq!(set.until(), Moment::NEVER, "nothing comes before the first name");
            let mut busy = Busy::new(b.clone(), Holder::new(None));
            busy.holder.fencing_token = FencingToken::new(holder.max(1)).ok();
            busy.holder.fence_inherited = holder == 0;
            set.on_kept(&names, &busy, now, keep_for);
            let kept = set.until().saturating_since(now);
            set.on_given_up(&busy, Duration::ZERO);
            set.on_kept(&names, &busy, now, keep_for);
            assert_eq!(set.until(), Moment::NEVER, "a set that stays reserves nothing");
            kept.as_millis()
        })
    }

    #[test]
    fn names_are_kept_longer_for_each_new_holder_but_less_than_the_claim() {
        assert_eq!(kept_millis([1, 2, 3, 4]), [25, 400, 2_000, 2_000]);
    }

    #[test]
    fn names_are_given_up_even_if_the_first_reply_was_lost() {
        let [a, b] = ["a", "b"].map(|name| LockName::new(name).expect("a name"));
        let names = Names::new([a, b.clone()]).expect("two names");
        let (mut set, now) = (Reservations::default(), Moment::START);
        assert!(set.on_sending(now) && set.on_sending(now));
        set.on_kept(&names, &Busy::new(b, Holder::new(None)), now, FIRST_KEEP);
        assert_eq!(set.until(), now.saturating_add(FIRST_KEEP));
    }

    #[test]
    fn reservations_of_other_sets_are_not_taken_for_one_long_holder() {
        assert_eq!(kept_millis([0, 0, 0]), [25, 400, 2_000]);
    }

    #[test]
    fn names_are_kept_only_once_for_a_long_holder() {
        assert_eq!(kept_millis([1, 1, 1, 1, 2]), [25, 0, 0, 0, 400]);
    }
}
