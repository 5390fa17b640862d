//! Totals over the share rows of a name, which spare an operation from reading them all.
//!
//! The tally is stored in the padding of the lock's `crowd` column. That column is rewritten
//! whenever a share changes, so a stored tally is exact. Zeros mean that there is none.

use fencelock_core::{Binding, Metadata, Share, SharedHolders, StoreTime, Token};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) shares: u32,
    pub(crate) weight: u32,
    pub(crate) revoked: u32,
    pub(crate) attended: u32,
}

impl Tally {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn plus(mut self, share: &Share) -> Self {
        self.shares = self.shares.saturating_add(1);
        self.weight = self.weight.saturating_add(share.weight);
        if share.revoked {
            self.revoked = self.revoked.saturating_add(1);
        }
        if !share.unattended {
            self.attended = self.attended.saturating_add(1);
        }
        self
    }

    /// Returns `None` if the tally cannot include this share.
    pub(crate) fn minus(mut self, share: &Share) -> Option<Self> {
        self.shares = self.shares.checked_sub(1)?;
        self.weight = self.weight.checked_sub(share.weight)?;
        if share.revoked {
            self.revoked = self.revoked.checked_sub(1)?;
        }
        if !share.unattended {
            self.attended = self.attended.checked_sub(1)?;
        }
        Some(self)
    }

    pub(crate) fn encode(self) -> [[u8; 4]; 4] {
        [self.shares, self.weight, self.revoked, self.attended].map(u32::to_be_bytes)
    }

    /// Returns `None` for zeros.
    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let (chunks, _) = bytes.as_chunks();
        let fields: [[u8; 4]; 4] = chunks.try_into().ok()?;
        let [shares, weight, revoked, attended] = fields.map(u32::from_be_bytes);
        if shares == 0 {
            return None;
        }
        Some(Self { shares, weight, revoked, attended })
    }
}

/// The shares that were not loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unloaded {
    /// The token of the share that represents them in the record. It has no row.
    pub(crate) stand_in: Token,
    pub(crate) tally: Tally,
    /// A time by which they all expire.
    pub(crate) end: StoreTime,
}

impl Unloaded {
    /// Without a fencing token, the stand-in never counts as the newest share.
    pub(crate) fn to_share(self, end: StoreTime) -> Share {
        Share {
            token: self.stand_in,
            fencing_token: None,
            weight: self.tally.weight,
            end,
            listener: None,
            revoked: self.tally.revoked > 0,
            unattended: self.tally.attended == 0,
            metadata: Metadata::default(),
            binding: Binding::Unbound,
        }
    }
}

/// Totals the share rows that a name has once `crowd` is saved.
pub(crate) fn after_save(crowd: &SharedHolders, unloaded: Option<Unloaded>) -> Tally {
    let stand_in = unloaded.map(|unloaded| unloaded.stand_in);
    let mut tally = unloaded.map(|unloaded| unloaded.tally).unwrap_or_default();
    for share in &crowd.shares {
        if Some(share.token) != stand_in {
            tally = tally.plus(share);
        }
    }
    tally
}
