//! Decides for how long a waiting set keeps the names that are reserved for it.
//!
//! Sets that kept nothing could pass their names to each other forever. A set therefore keeps its
//! names briefly while another set's reservation blocks it. It gives them up at once for a holder,
//! because it would otherwise block their users for a hold of unknown length. This is rule 1 of
//! `ARCHITECTURE.md`.
//!
//! A set without notifications keeps a reserved name until its next poll. A few such sets can make
//! most tries for a free name fail. If their polls saturate the store, all their names can stay unused
//! for seconds.

use std::time::Duration;

use fencelock_core::{Busy, LockName, Moment, Names};

/// Returns how long a set keeps its names, which is time for the other set to use or give up its own.
pub(super) fn keep_for(round_trip: Duration) -> Duration {
    Duration::from_millis(25).max(round_trip.saturating_mul(4))
}

/// Returns `true` if a set that has just given up its names must repeat its request at once.
///
/// Other sets may now have reserved those names, but this set stays in the queue of `busy.name` until
/// a request moves it back to the first name that blocks it. Far from the front, it polls rarely. Many
/// such sets would keep every queue occupied, so that each name is always reserved for a set that lacks
/// another one. A subscribed set keeps its place, because it can use or give up its turn in one round trip.
pub(super) fn must_move_back(names: &Names, busy: &Busy, is_subscribed: bool) -> bool {
    !is_subscribed && busy.holder.reserved && busy.name != *names.first()
}

#[derive(Debug, Default)]
pub(super) struct Reservations {
    /// The name in whose queue the set waits.
    waits_at: Option<LockName>,
    /// When to give up the names, if any are kept.
    until: Option<Moment>,
    /// The number of requests since the last reply. Any of them may have moved the set.
    unanswered: u32,
}

impl Reservations {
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
        let missed_a_reply = self.unanswered > 1;
        let is_at_another_name = self.waits_at.as_ref().is_some_and(|last| *last != busy.name);
        let has_moved = missed_a_reply || is_at_another_name;
        self.waits_at = Some(busy.name.clone());
        self.unanswered = 0;

        if busy.name == *names.first() {
            self.until = None;
        } else if has_moved || self.until.is_some() {
            let until = if busy.holder.reserved { now.saturating_add(keep_for) } else { now };
            self.until = Some(until.min(self.until()));
        }
    }

    /// Handles the reply to a request that gave up the names.
    pub(super) fn on_given_up(&mut self, busy: &Busy) {
        *self = Self { waits_at: Some(busy.name.clone()), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use fencelock_core::Holder;

    use super::*;

    #[test]
    fn names_are_kept_briefly_for_a_reservation_and_never_for_a_holder() {
        let name = |name: &str| LockName::new(name).expect("a name");
        let names = Names::new(["a", "b", "c"].map(name)).expect("three names");
        // A request is sent every 10 ms. Its reply names a holder, or a reservation in capitals.
        for (replies, until) in [
            ("b b", None),
            ("a b", Some(10)),
            ("a B", Some(35)),
            ("a B C", Some(35)),
            ("a B b", Some(20)),
            ("a B c", Some(20)),
            ("a B A", None),
            ("a b b B", None),
            ("a b b a B", Some(65)),
            ("lost B", Some(35)),
        ] {
            let (mut set, at) =
                (Reservations::default(), |ms: u64| Moment::from_nanos(ms * 1_000_000));
            for (reply, now) in replies.split(' ').zip((0..).step_by(10).map(at)) {
                let mut busy = Busy::new(name(&reply.to_lowercase()), Holder::new(None));
                busy.holder.reserved = reply == reply.to_uppercase();
                match set.on_sending(now) {
                    _ if reply == "lost" => {}
                    true => set.on_kept(&names, &busy, now, keep_for(Duration::ZERO)),
                    false => set.on_given_up(&busy),
                }
            }
            assert_eq!(set.until, until.map(at), "{replies}");
        }
    }

    #[test]
    fn only_a_polling_set_behind_a_later_reservation_moves_back_at_once() {
        let name = |name: &str| LockName::new(name).expect("a name");
        let names = Names::new(["a", "b"].map(name)).expect("two names");
        let busy = |waits_at: &str, is_reserved: bool| {
            let mut holder = Holder::new(None);
            holder.reserved = is_reserved;
            Busy::new(name(waits_at), holder)
        };

        assert!(must_move_back(&names, &busy("b", true), false));

        assert!(!must_move_back(&names, &busy("b", true), true));
        assert!(!must_move_back(&names, &busy("b", false), false));
        assert!(!must_move_back(&names, &busy("a", true), false));
    }
}
