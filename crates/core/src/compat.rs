//! Released method names that have a newer spelling. Each one forwards to its replacement.

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    ClockStep, Drift, FencingToken, ForeignKind, Lease, ListenerId, LockName, LockTable, Metadata,
    Mode, Moment, Proof, QueueEntry, RenewalSchedule, StoreOffset, StoreTime, Token, Ttl, Wakeup,
};

impl FencingToken {
    #[doc(hidden)]
    pub fn plus(self, count: u32) -> Option<Self> {
        self.checked_add(count)
    }
}

impl Proof {
    #[doc(hidden)]
    pub fn of_value(token: Token, metadata: &Metadata) -> Self {
        Self::from_value(token, metadata)
    }
}

impl Lease {
    #[doc(hidden)]
    pub fn handed(
        ttl: Ttl,
        claim: Duration,
        left: Duration,
        drift: Drift,
        sent: Moment,
        received: Moment,
    ) -> Self {
        Self::handed_off(ttl, claim, left, drift, sent, received)
    }
}

impl Mode {
    #[doc(hidden)]
    pub const fn is_possible(&self) -> bool {
        self.is_valid()
    }
}

impl StoreOffset {
    #[doc(hidden)]
    pub fn handle_answer(
        &mut self,
        at: StoreTime,
        sent: Moment,
        received: Moment,
    ) -> Option<ClockStep> {
        self.handle_reply(at, sent, received)
    }
}

impl QueueEntry {
    #[doc(hidden)]
    pub fn is_lapsed(&self, now: StoreTime) -> bool {
        self.is_expired(now)
    }
}

impl RenewalSchedule {
    #[doc(hidden)]
    pub fn timeout_of(&self, lease: &Lease) -> Duration {
        self.timeout_for(lease)
    }
}

impl LockTable {
    #[doc(hidden)]
    pub fn line(&self, name: &LockName) -> impl Iterator<Item = &QueueEntry> {
        self.wait_queue(name)
    }

    #[doc(hidden)]
    pub fn take_mail(&mut self) -> Vec<(ListenerId, Wakeup)> {
        self.take_wakeups()
    }

    #[doc(hidden)]
    pub fn plant_foreign(&mut self, name: LockName, kind: ForeignKind) {
        self.insert_foreign(name, kind);
    }
}
