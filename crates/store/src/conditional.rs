//! Operator actions that apply only while a given holder has the lock.

use fencelock_core::{
    FencingToken, ForceReleaseRequest, InspectRequest, Inspection, LockName, LockTable, Proof,
    QueueStorage, Record, Retain, RevokeRequest, Revoked, Rules, StoreNow,
};

/// A request for [`Store::if_held`](crate::Store::if_held).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConditionalRequest {
    /// The lock.
    pub name: LockName,
    /// The proof that an inspection returned. For a shared lock this is the newest holder's, so the
    /// condition fails if another holder has joined.
    pub holder: Proof,
    /// The action to apply.
    pub action: Action,
}

/// An action against a lock's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Acts like [`Store::revoke`](crate::Store::revoke).
    Revoke,
    /// Acts like [`Store::force_release`](crate::Store::force_release).
    ForceRelease(Retain),
}

/// The result of a conditional action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Conditional {
    /// The action was applied to the expected holder.
    Applied,
    /// The lock is free or has another holder, which was not affected.
    HolderChanged,
    /// The lease was not revoked, because no process renews it.
    Unattended,
}

impl ConditionalRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(name: LockName, holder: Proof, action: Action) -> Self {
        Self { name, holder, action }
    }

    /// Returns whether the condition holds for a lock in this state.
    #[must_use]
    pub fn matches(&self, state: &Inspection) -> bool {
        matches!(state, Inspection::Held(holder) if holder.proof.as_ref() == Some(&self.holder))
    }

    /// Applies the request to a table.
    pub fn apply_to(&self, table: &mut LockTable, now: StoreNow) -> Conditional {
        let state = table.inspect(&InspectRequest::new(self.name.clone()), now);
        if !self.matches(&state) {
            return Conditional::HolderChanged;
        }

        match self.action {
            Action::Revoke => table.revoke(&self.to_revoke(), now).into(),
            Action::ForceRelease(retain) => {
                let _ = table.force_release(&self.to_force_release(retain), now);
                Conditional::Applied
            }
        }
    }

    /// Returns an unconditional revocation of the same lock.
    pub fn to_revoke(&self) -> RevokeRequest {
        RevokeRequest::new(self.name.clone())
    }

    /// Returns an unconditional forced release of the same lock.
    pub fn to_force_release(&self, retain: Retain) -> ForceReleaseRequest {
        let mut request = ForceReleaseRequest::new(self.name.clone());
        request.retain = retain;
        request
    }
}

impl From<Revoked> for Conditional {
    fn from(revoked: Revoked) -> Self {
        match revoked {
            Revoked::Requested(_) => Self::Applied,
            Revoked::Unattended(_) => Self::Unattended,
            _ => Self::HolderChanged,
        }
    }
}

/// A request for [`Store::if_shared`](crate::Store::if_shared).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ShareRequest {
    /// The lock.
    pub name: LockName,
    /// The number of the holder's grant.
    pub number: FencingToken,
    /// The action to apply.
    pub action: Action,
}

impl ShareRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(name: LockName, number: FencingToken, action: Action) -> Self {
        Self { name, number, action }
    }

    /// Applies the request to the name's record and wait queue.
    pub fn apply(
        &self,
        rules: Rules,
        record: &mut Option<Record>,
        queue: &mut dyn QueueStorage,
        now: StoreNow,
    ) -> Conditional {
        match self.action {
            Action::Revoke => match rules.revoke_share(record, queue, self.number, now) {
                Some(true) => Conditional::Applied,
                Some(false) => Conditional::Unattended,
                None => Conditional::HolderChanged,
            },
            Action::ForceRelease(retain) => {
                let is_released =
                    rules.force_release_share(record, queue, self.number, retain, now);
                if is_released { Conditional::Applied } else { Conditional::HolderChanged }
            }
        }
    }

    /// Applies the request to a table.
    pub fn apply_to(&self, table: &mut LockTable, now: StoreNow) -> Conditional {
        table.apply_rule(&self.name, now, |rules, record, queue| {
            self.apply(rules, record, queue, now)
        })
    }
}
