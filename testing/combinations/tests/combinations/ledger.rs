//! Records who has each name, and checks each grant against the others.

use std::{
    collections::BTreeMap,
    rc::{Rc, Weak},
};

use tokio::time::Instant;

use crate::scenario::{Name, PERMITS};

/// What must be true in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Check {
    /// No conflicting holders are valid together, and permits stay within their limit.
    Exclusion,
    /// A grant's fencing token exceeds that of every earlier grant that it conflicts with.
    Tokens,
    /// The store has each valid holder's lease, in its mode and for all of its validity.
    Agreement,
    /// The store keeps a lease for no longer than its holder asked.
    LeaseLength,
    /// A lock stays held for its `min_hold`, and while it is leaked, downgraded or adopted.
    Kept,
    /// `max_hold`, `progress_within` and manual renewal end a lease, and nothing else does.
    Limits,
    /// Scoped work does not continue after its lock is lost.
    Stopped,
    /// Every name becomes free once its callers have left.
    Freed,
    /// A latch or barrier opens only when all have arrived, and a round has one leader.
    Rendezvous,
    /// Every call ends, and fails only as its options allow.
    Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Exclusive,
    Read,
    Owner(u8),
    Permits(u32),
}

impl Access {
    fn conflicts_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Read, Self::Read) | (Self::Permits(_), Self::Permits(_)) => false,
            (Self::Owner(one), Self::Owner(other)) => one != other,
            _ => true,
        }
    }
}

/// What one holder has of one name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) call: u32,
    pub(crate) name: Name,
    pub(crate) access: Access,
    pub(crate) fencing_token: Option<u64>,
}

/// The reason why a grant still counts. Once it is invalid or dropped, it stays so.
pub(crate) trait Evidence {
    fn is_valid(&self) -> bool;

    /// Returns the check that a conflicting grant violates.
    fn check(&self) -> Check;
}

/// The time until which the store must keep a lock that has no guard.
pub(crate) struct KeptUntil(pub(crate) Instant);

impl Evidence for KeptUntil {
    fn is_valid(&self) -> bool {
        Instant::now() < self.0
    }

    fn check(&self) -> Check {
        Check::Kept
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    current: Vec<(Grant, Weak<dyn Evidence>)>,
    history: Vec<Grant>,
    retained: Vec<Rc<dyn Evidence>>,
    owner_tokens: OwnerTokens,
}

/// How the fencing tokens of one owner's re-entrant holds relate to each other.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OwnerTokens {
    /// Holds that overlap share a token, and a later hold has no lower one.
    #[default]
    Shared,
    /// A quorum whose nodes see requests in different orders can give them different tokens, as
    /// `fencelock_quorum` documents. A later hold can then share the lower one.
    Unrelated,
}

impl Ledger {
    pub(crate) fn new(owner_tokens: OwnerTokens) -> Self {
        Self { owner_tokens, ..Self::default() }
    }

    pub(crate) fn owner_tokens(&self) -> OwnerTokens {
        self.owner_tokens
    }

    /// Counts the `grants` for as long as the `evidence` exists and is valid.
    pub(crate) fn track(&mut self, grants: &[Grant], evidence: &Rc<impl Evidence + 'static>) {
        for &grant in grants {
            let evidence = Rc::downgrade(evidence);
            self.current.push((grant, evidence));
        }
    }

    /// Keeps `evidence` after its call has ended.
    pub(crate) fn retain(&mut self, evidence: Rc<dyn Evidence>) {
        self.retained.push(evidence);
    }

    pub(crate) fn highest_token(&self, name: Name) -> Option<u64> {
        let grants = self.history.iter().filter(|grant| grant.name == name);
        grants.filter_map(|grant| grant.fencing_token).max()
    }

    /// Records a grant that was just seen to be valid, and returns what it violates.
    ///
    /// Validity never returns, so a holder that is valid now was also valid then. No delay between
    /// the two readings can cause a false alarm.
    pub(crate) fn admit(&mut self, new: Grant) -> Vec<(Check, String)> {
        let violations = [self.overlap(new), self.stale_token(new)];
        self.history.push(new);
        violations.into_iter().flatten().collect()
    }

    fn overlap(&self, new: Grant) -> Option<(Check, String)> {
        // A call's view and its minimum hold can both be valid, but its permits count once.
        let mut permits = BTreeMap::new();
        let mut weakest = Check::Exclusion;

        for (other, evidence) in &self.current {
            let Some(evidence) = evidence.upgrade() else { continue };
            if other.name != new.name || !evidence.is_valid() {
                continue;
            }

            if other.access.conflicts_with(new.access) {
                return Some((evidence.check(), format!("{new:?} overlaps {other:?}")));
            }
            if let Access::Permits(count) = other.access {
                permits.insert(other.call, count);
                weakest = weakest.max(evidence.check());
            }
        }

        if let Access::Permits(count) = new.access
            && count + permits.values().sum::<u32>() > PERMITS
        {
            return Some((weakest, format!("{new:?} joins calls with these permits: {permits:?}")));
        }
        None
    }

    fn stale_token(&self, new: Grant) -> Option<(Check, String)> {
        let token = new.fencing_token?;
        let is_in_order = |earlier: &Grant| match earlier.fencing_token {
            None => true,
            Some(before) if earlier.access.conflicts_with(new.access) => token > before,
            Some(before) if matches!(new.access, Access::Owner(_)) => {
                token >= before || self.owner_tokens == OwnerTokens::Unrelated
            }
            // Shared holders can learn of their grants in any order.
            Some(before) => token != before,
        };

        let earlier = self.history.iter().rfind(|it| it.name == new.name && !is_in_order(it))?;
        Some((Check::Tokens, format!("{new:?} follows {earlier:?}")))
    }
}
