//! Lets a holder's request on one runtime get the connection during a burst on another.
//!
//! A burst leaves few gaps between its transactions, so a holder that finds the connection in use
//! reserves it. The reservation expires, because the holder's runtime may be blocked.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    rt::{IgnorePoison, RuntimeId},
    transactional::Call,
};

/// Covers a holder's longest pause between attempts.
const LIFETIME: Duration = Duration::from_millis(8);

/// The runtime that is next to use the connection, and until when.
#[derive(Debug, Default)]
pub(crate) struct Reservation(Mutex<Option<(Option<RuntimeId>, Moment)>>);

impl Reservation {
    /// Calls `try_lock`, unless another runtime has a reservation. Renewals ignore reservations.
    pub(crate) fn lock<T>(
        &self,
        call: &Call,
        runtime: Option<RuntimeId>,
        now: impl Fn() -> Moment,
        try_lock: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        let mut reserved = self.state();
        let is_taken = reserved.is_some_and(|(owner, until)| owner != runtime && now() < until);
        if is_taken && !matches!(call, Call::Renew(_)) {
            return None;
        }

        let guard = try_lock();
        if guard.is_some() && !is_taken {
            *reserved = None;
        } else if guard.is_none() && call.is_from_holder() {
            let until = now().saturating_add(LIFETIME);
            *reserved = Some((runtime, until));
        }
        guard
    }

    fn state(&self) -> MutexGuard<'_, Option<(Option<RuntimeId>, Moment)>> {
        self.0.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use fencelock_store::{ManualClock, rt};

    use super::*;

    #[test]
    fn waiting_holder_defers_other_runtimes_until_it_is_served_or_stalls() {
        let [keeper, app] = [(); 2].map(|()| rt::block_on(async { rt::runtime_id() }));
        let (reservation, clock) = (Reservation::default(), ManualClock::new());
        let locks = |call: &Call, runtime, is_free: bool| {
            reservation.lock(call, runtime, || clock.now(), || is_free.then_some(())).is_some()
        };
        let token = rt::fresh_token();
        let (acquire, renew) = (Call::Acquire(token), Call::Renew(vec![token]));

        assert!(!locks(&acquire, app, false));
        assert!(locks(&acquire, keeper, true), "an acquire reserves nothing");

        assert!(!locks(&renew, keeper, false));
        assert!(!locks(&acquire, app, true));
        assert!(locks(&renew, keeper, true));
        assert!(locks(&acquire, app, true));

        assert!(!locks(&Call::Release(token), keeper, false));
        assert!(locks(&renew, app, true));
        assert!(!locks(&acquire, app, true));
        clock.advance(LIFETIME);
        assert!(locks(&acquire, app, true));
    }
}
