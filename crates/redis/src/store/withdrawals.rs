//! Remembers the withdrawals that may still reach the server.
//!
//! A *withdrawal* is the release of a grant that was not acknowledged. Without a reply, it may be
//! stuck in an old connection, and TCP can deliver it after requests on a newer one. It then frees
//! whichever lease has its token or, in a dialect that compares whole values, its value.
//!
//! A withdrawal is remembered for [`LIFETIME`]. While [`CAPACITY`] of them are remembered, no
//! other may be sent.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::{Moment, Names, Proof, ReleaseRequest, Token};
use fencelock_store::rt::IgnorePoison;

/// How long a request is assumed to survive in the network. By default, Linux stops retransmitting
/// after about 16 minutes, and a segment lives for at most two more.
pub(super) const LIFETIME: Duration = Duration::from_secs(20 * 60);

/// Each acquire and renewal searches the list, which is empty unless acknowledgements fail.
const CAPACITY: usize = 1_024;

/// The withdrawals of one store that are in flight or got no reply.
#[derive(Debug, Default)]
pub(super) struct Withdrawals {
    unanswered: Mutex<Vec<Withdrawal>>,
}

#[derive(Debug)]
struct Withdrawal {
    release: ReleaseRequest,
    /// The time after which the release can no longer arrive.
    expiry: Moment,
}

/// The store remembers too many withdrawals to send another.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Full;

impl Withdrawals {
    /// Records a release before it is sent, because its future may be dropped at any time.
    pub(super) fn remember(&self, release: &ReleaseRequest, now: Moment) -> Result<(), Full> {
        let mut unanswered = self.unanswered(now);
        if unanswered.len() >= CAPACITY {
            return Err(Full);
        }

        let expiry = now.saturating_add(LIFETIME);
        unanswered.push(Withdrawal { release: release.clone(), expiry });
        Ok(())
    }

    /// Forgets a release of which no copy can arrive any more.
    pub(super) fn forget(&self, token: Token, now: Moment) {
        self.unanswered(now).retain(|withdrawal| withdrawal.release.token != token);
    }

    /// Returns the remembered release of `token`, if any, and records that it is being sent again.
    pub(super) fn repeat(&self, token: Token, now: Moment) -> Option<ReleaseRequest> {
        let mut unanswered = self.unanswered(now);
        let withdrawal = unanswered.iter_mut().find(|it| it.release.token == token)?;

        withdrawal.expiry = now.saturating_add(LIFETIME);
        Some(withdrawal.release.clone())
    }

    /// Returns `true` if a late withdrawal could free a lease on `names` that has this token, or
    /// this value. Pass a value only if the dialect compares it.
    pub(super) fn may_free(
        &self,
        names: &Names,
        token: Token,
        value: Option<&Proof>,
        now: Moment,
    ) -> bool {
        self.unanswered(now).iter().any(|Withdrawal { release, .. }| {
            let has_value = value.is_some() && release.value.as_deref() == value;
            let is_same_lease = release.token == token || has_value;
            is_same_lease && overlap(&release.names, names)
        })
    }

    /// Locks the list, and removes the withdrawals that have expired.
    fn unanswered(&self, now: Moment) -> MutexGuard<'_, Vec<Withdrawal>> {
        let mut unanswered = self.unanswered.lock().ignore_poison();
        unanswered.retain(|withdrawal| now < withdrawal.expiry);
        unanswered
    }
}

fn overlap(one: &Names, other: &Names) -> bool {
    one.iter().any(|name| other.as_slice().contains(name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fencelock_core::LockName;
    use fencelock_store::rt;

    use super::*;

    const START: Moment = Moment::START;

    fn release() -> ReleaseRequest {
        let name = LockName::new("job").expect("a name");
        let mut release = ReleaseRequest::new(name, rt::fresh_token());
        release.value = Some(Arc::new(Proof::new("value")));
        release
    }

    #[test]
    fn value_is_usable_again_after_the_lifetime() {
        let withdrawals = Withdrawals::default();
        let release = release();
        let value = release.value.as_deref();
        let may_free = |now| withdrawals.may_free(&release.names, rt::fresh_token(), value, now);

        withdrawals.remember(&release, START).expect("room");

        let end = START.saturating_add(LIFETIME);
        assert!(may_free(end.saturating_sub(Duration::from_millis(1))));
        assert!(!may_free(end));
    }

    #[test]
    fn lifetime_counts_from_the_last_copy() {
        let withdrawals = Withdrawals::default();
        let release = release();
        withdrawals.remember(&release, START).expect("room");

        let repeated = withdrawals.repeat(release.token, START.saturating_add(LIFETIME / 2));

        assert_eq!(repeated.as_ref(), Some(&release));
        let first_end = START.saturating_add(LIFETIME);
        assert!(withdrawals.may_free(&release.names, release.token, None, first_end));
    }

    #[test]
    fn full_list_keeps_its_withdrawals_and_takes_no_other_until_they_expire() {
        let withdrawals = Withdrawals::default();
        let first = release();
        withdrawals.remember(&first, START).expect("room");
        for _ in 1..CAPACITY {
            withdrawals.remember(&release(), START).expect("room");
        }

        assert_eq!(withdrawals.remember(&release(), START), Err(Full));
        assert!(withdrawals.may_free(&first.names, first.token, None, START));
        assert_eq!(withdrawals.remember(&release(), START.saturating_add(LIFETIME)), Ok(()));
    }
}
