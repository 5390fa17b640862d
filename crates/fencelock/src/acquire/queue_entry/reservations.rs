//! Decides for how long a waiting set keeps the names that are reserved for it.
//!
//! A set that kept nothing could go from queue to queue forever, and one that kept everything would
//! block the users of its free names. A set therefore keeps its names briefly at first, and four
//! times as long after each failure, until that outlasts the holders it waits for.

use std::time::Duration;

use fencelock_core::{LockName, Moment, Names, Ttl};

const FIRST_KEEP: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// How often the set has given up its names.
    failures: u32,
    /// The name in whose queue the set waits.
    waits_at: Option<LockName>,
    /// When to give up the names, if any are kept.
    until: Option<Moment>,
}

impl Reservations {
    /// Returns for how long the next names are kept.
    pub(super) fn keep_for(&self, round_trip: Duration, ttl: Ttl) -> Duration {
        let factor = 4_u32.saturating_pow(self.failures);
        FIRST_KEEP
            .max(round_trip.saturating_mul(4))
            .saturating_mul(factor)
            .min(ttl.as_duration() / 2)
    }

    /// Returns when a request must give up the names.
    pub(super) fn until(&self) -> Moment {
        self.until.unwrap_or(Moment::NEVER)
    }

    /// Returns whether a request that is sent at `now` keeps the names.
    pub(super) fn on_send(&mut self, now: Moment) -> bool {
        let gives_up = self.until.take_if(|until| *until <= now).is_some();
        self.failures += u32::from(gives_up);
        !gives_up
    }

    /// Handles a reply that the set waits at `name`. If it moved there, it may keep the earlier
    /// names until `until`.
    pub(super) fn on_queued(&mut self, names: &Names, name: &LockName, until: Option<Moment>) {
        let has_moved = self.waits_at.replace(name.clone()).is_some_and(|last| last != *name);
        if name == names.first() {
            self.until = None;
        } else if has_moved {
            self.until = self.until.or(until);
        }
    }

    /// Starts over with a new token, but remembers the failures.
    pub(super) fn on_new_token(&mut self) {
        (self.waits_at, self.until) = (None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_kept_longer_after_each_failure_up_to_half_the_ttl() {
        let [a, b] = ["a", "b"].map(|name| LockName::new(name).expect("a name"));
        let names = Names::new([a.clone(), b.clone()]).expect("two names");
        let (mut set, now) = (Reservations::default(), Moment::START);
        let kept = [(); 5].map(|()| {
            let keep = set.keep_for(Duration::ZERO, Ttl::from_millis(2_000).expect("a ttl"));
            let until = now.saturating_add(keep);
            set.on_queued(&names, &a, Some(until));
            assert_eq!(set.until(), Moment::NEVER, "nothing comes before the first name");
            set.on_queued(&names, &b, Some(until));
            assert!(set.on_send(now) && !set.on_send(until));
            set.on_queued(&names, &b, Some(until));
            assert_eq!(set.until(), Moment::NEVER, "a set that stays reserves nothing");
            keep.as_millis()
        });
        assert_eq!(kept, [25, 100, 400, 1_000, 1_000]);
    }
}
