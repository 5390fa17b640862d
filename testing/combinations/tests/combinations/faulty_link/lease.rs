//! Reads the leases in a server's record, whether exclusive or shared.

use std::time::Duration;

use fencelock::{
    store::core::{Record, RecordState, StoreNow},
    token::Token,
};

use crate::{ledger::Access, lock::owner_name};

#[derive(Debug)]
pub(super) struct Lease {
    pub(super) token: Token,
    pub(super) fencing_token: Option<u64>,
    pub(super) left: Duration,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    Exclusive,
    Owned(String),
    /// A reader, or permits of this weight.
    Shared(u32),
}

impl Lease {
    /// Returns the leases that have not expired by `now`.
    pub(super) fn all_in(record: &Record, now: StoreNow) -> Vec<Self> {
        let mut leases = Vec::new();
        if let Some(token) = record.token
            && record.state == RecordState::Held
            && record.is_live(now)
        {
            leases.push(Self {
                token,
                fencing_token: record.own_fence().map(u64::from),
                left: record.end.saturating_since(now.lease),
                mode: Mode::Exclusive,
            });
        }

        let owner = record.crowd.as_ref().and_then(|crowd| crowd.owner.as_ref());
        for share in record.live_shares(now) {
            let mode = match owner {
                Some(owner) => Mode::Owned(String::from_utf8_lossy(owner.as_bytes()).into_owned()),
                None => Mode::Shared(share.weight),
            };
            leases.push(Self {
                token: share.token,
                fencing_token: share.fencing_token.map(u64::from),
                left: share.end.saturating_since(now.lease),
                mode,
            });
        }
        leases
    }

    pub(super) fn gives(&self, access: Access) -> bool {
        match (&self.mode, access) {
            (Mode::Exclusive, Access::Exclusive) | (Mode::Shared(_), Access::Read) => true,
            (Mode::Owned(name), Access::Owner(owner)) => *name == owner_name(owner),
            (Mode::Shared(weight), Access::Permits(count)) => *weight >= count,
            _ => false,
        }
    }
}
