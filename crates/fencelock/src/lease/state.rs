//! Reads a lease's validity from its atomics, and waits for it to change.

use std::{sync::atomic::Ordering, time::Duration};

use fencelock_core::{LeaseState, LossReason, Moment};
use fencelock_store::rt;

use super::cell::LeaseCell;

const REASONS: [LossReason; 11] = [
    LossReason::Expired,
    LossReason::Disappeared,
    LossReason::ExpiredAtStore,
    LossReason::Released,
    LossReason::Taken,
    LossReason::Foreign,
    LossReason::ClockStep,
    LossReason::Closed,
    LossReason::Forked,
    LossReason::MaxHold,
    LossReason::NoProgress,
];

const HELD: u8 = 0;
const SUSPECT: u8 = 1;
const RELEASED: u8 = 2;
/// The code of a lost lease is this plus the index of its reason in [`REASONS`].
const FIRST_LOST: u8 = 3;

pub(crate) fn encode(state: LeaseState) -> u8 {
    match state {
        LeaseState::Held => HELD,
        LeaseState::Suspect => SUSPECT,
        LeaseState::Released => RELEASED,
        LeaseState::Lost(reason) => {
            let index = REASONS.iter().position(|&known| known == reason).unwrap_or(0);
            FIRST_LOST + u8::try_from(index).unwrap_or(0)
        }
        // An unknown state must not count as valid.
        _ => FIRST_LOST,
    }
}

pub(crate) fn decode(code: u8) -> LeaseState {
    match code {
        HELD => LeaseState::Held,
        SUSPECT => LeaseState::Suspect,
        RELEASED => LeaseState::Released,
        other => {
            let index = usize::from(other - FIRST_LOST);
            let reason = REASONS.get(index).copied();
            LeaseState::Lost(reason.unwrap_or(LossReason::Expired))
        }
    }
}

impl LeaseCell {
    /// Checks the deadline only. A result of `false` is final, even if a renewal is being applied.
    fn is_valid_at(&self, now: Moment) -> bool {
        loop {
            let deadline = self.deadline();
            if now < deadline {
                return true;
            }
            if deadline == Moment::START {
                return false;
            }

            let is_marked_expired = self.move_deadline(deadline, Moment::START);
            if is_marked_expired {
                return false;
            }
        }
    }

    /// Publishes a deadline. Returns `false` if the published one is no longer `from`.
    pub(super) fn move_deadline(&self, from: Moment, to: Moment) -> bool {
        let (from, to) = (from.as_nanos(), to.as_nanos());
        self.deadline.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.is_valid_at(self.clock.now())
    }

    pub(crate) fn validity_left(&self) -> Duration {
        let now = self.clock.now();
        if self.is_valid_at(now) { self.deadline().saturating_since(now) } else { Duration::ZERO }
    }

    /// Returns when validity ends, or [`Moment::START`] in a forked child, which has lost the lease.
    pub(crate) fn deadline(&self) -> Moment {
        if self.is_forked() {
            return Moment::START;
        }

        Moment::from_nanos(self.deadline.load(Ordering::Acquire))
    }

    /// Returns the state, treating a passed deadline as a loss.
    pub(crate) fn state(&self) -> LeaseState {
        let state = decode(self.state.load(Ordering::Acquire));
        if self.is_forked() {
            return LeaseState::Lost(LossReason::Forked);
        }
        if state.is_final() || self.is_valid_at(self.clock.now()) {
            return state;
        }

        // Read again, because the lease may have ended between the two loads.
        let again = decode(self.state.load(Ordering::Acquire));
        if again.is_final() { again } else { self.state_past_deadline() }
    }

    /// Returns `true` if the recorded state is final, without reading the clock.
    pub(crate) fn is_over(&self) -> bool {
        decode(self.state.load(Ordering::Acquire)).is_final()
    }

    /// Returns the state after a deadline that the keeper may not have handled yet.
    fn state_past_deadline(&self) -> LeaseState {
        let tracked = self.tracked();
        match tracked.lease.state() {
            state if state.is_final() => state,
            _ => LeaseState::Lost(tracked.lease.expiry()),
        }
    }

    /// Returns the reason for a loss, defaulting to `Expired`.
    pub(crate) fn loss(&self) -> LossReason {
        match self.state() {
            LeaseState::Lost(reason) => reason,
            _ => LossReason::Expired,
        }
    }

    /// Waits until the deadline differs from `seen`.
    pub(crate) async fn deadline_changed(&self, seen: Moment) -> Moment {
        self.wait_for(|| {
            let deadline = self.deadline();
            if deadline == seen { None } else { Some(deadline) }
        })
        .await
    }

    /// Waits for a loss, which the keeper's timer signals at the deadline. A release is no loss.
    pub(crate) async fn lost(&self) -> LossReason {
        self.wait_for(|| match self.state() {
            LeaseState::Lost(reason) => Some(reason),
            _ => None,
        })
        .await
    }

    /// Waits for a revocation.
    pub(crate) async fn revoked(&self) {
        self.wait_for(|| self.local.is_revoked().then_some(())).await;
    }

    pub(super) async fn wait_for<T>(&self, check: impl Fn() -> Option<T>) -> T {
        // A forked child must not touch `changed`, whose mutex a thread of the parent may have held.
        if self.is_forked() {
            return match check() {
                Some(value) => value,
                None => std::future::pending().await,
            };
        }

        loop {
            let changed = self.changed.notified();
            rt::pin!(changed);
            // Register before checking, so that no change is missed.
            changed.as_mut().enable();
            if let Some(value) = check() {
                return value;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_state_has_its_own_code() {
        let states = [LeaseState::Held, LeaseState::Suspect, LeaseState::Released];
        for state in states.into_iter().chain(REASONS.map(LeaseState::Lost)) {
            assert_eq!(decode(encode(state)), state);
        }
    }
}
