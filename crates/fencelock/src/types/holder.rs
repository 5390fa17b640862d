//! Decoded information about the holders of a lock.
//!
//! All strings come from another process and are untrusted. Print them through
//! [`display_safe`](crate::admin::display_safe).

use std::{
    collections::BTreeMap,
    fmt,
    time::{Duration, SystemTime},
};

use fencelock_core::{
    FencingToken, ForeignKind, Holder, Kind, LockName, Owner, Sharing, invisible::is_invisible,
};
use fencelock_store::rt;
use sha2::{Digest as _, Sha256};

use super::{error::rounded, metadata};

/// Information about a lock's holder.
///
/// The strings come from another process. Print them through [`display_safe`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct HolderView {
    /// The kind of lock.
    pub kind: Kind,
    /// The host name that the holder reported.
    pub host: Option<String>,
    /// The process ID that the holder reported.
    pub pid: Option<u32>,
    /// The number of permits that the holder reported. `None` unless the lock is a semaphore.
    pub permits: Option<u32>,
    /// The holder's human-readable name.
    pub label: Option<String>,
    /// When the lock was granted, if the fencing token is time-based.
    pub since: Option<SystemTime>,
    /// The holder's custom metadata.
    pub metadata: BTreeMap<String, String>,
    /// A hash of the token, which identifies the grant. Set only by inspection.
    pub token_hash: Option<String>,
    /// The fencing token. `None` for shared holders other than re-entrant holds, because their
    /// numbers do not authorise writes.
    pub fencing_token: Option<FencingToken>,
    /// The grant's sequence number. It equals the fencing token if there is one, and is also set
    /// for shared holders.
    pub number: Option<u64>,
    /// The lease's remaining time in the store. `None` if it never expires.
    pub remaining: Option<Duration>,
    /// The number of waiters in the store's queue.
    pub waiting: u32,
    /// Whether a client has requested a release.
    pub revoked: bool,
    /// Whether the lease is left to expire without automatic renewal.
    pub unattended: bool,
    /// Whether the name is only reserved, briefly, for a caller that waits for several names.
    /// The fencing token is then that of the last grant, and `since` is `None`.
    pub reserved: bool,
    /// Details of a shared lock. `None` if the lock is exclusive.
    ///
    /// If set, the other fields describe the most recent holder, except for these: `remaining`
    /// covers the longest lease, `waiting` covers the whole lock, `revoked` is set if any holder
    /// was revoked, and `unattended` is set if no lease is renewed.
    pub sharing: Option<Box<SharingView>>,
}

/// The shared holders of a name: readers, permit holders, re-entrant holds or latch steps.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct SharingView {
    /// The number of holders, or the hold count of a re-entrant mutex.
    pub holders: u32,
    /// The number of permits held or latch steps completed.
    pub used: u32,
    /// The limit, or `None` if this kind of lock has none.
    pub limit: Option<u32>,
    /// The owner, if the lock is a re-entrant mutex.
    pub owner: Option<Owner>,
    /// The most recent of the other holders. Set only by inspection.
    pub others: Vec<HolderView>,
}

impl SharingView {
    fn of(sharing: &Sharing) -> Self {
        let own_fence = sharing.owner.is_some();
        Self {
            holders: sharing.holders,
            used: sharing.used,
            limit: sharing.limit,
            owner: sharing.owner.clone(),
            others: sharing.others.iter().map(|other| HolderView::one(other, own_fence)).collect(),
        }
    }
}

impl HolderView {
    pub(crate) fn of(holder: &Holder) -> Self {
        // Re-entrant holds share a fencing token. Other shared holders have only numbers.
        let sharing = holder.sharing.as_ref();
        let has_fence = sharing.is_none_or(|sharing| sharing.owner.is_some());
        Self::one(holder, has_fence)
    }

    pub(super) fn one(holder: &Holder, has_fence: bool) -> Self {
        let fields = metadata::read(&holder.metadata);
        let permits = match holder.kind {
            Kind::Semaphore => Some(fields.permits.unwrap_or(1)),
            _ => None,
        };
        let since = if holder.reserved { None } else { holder.fencing_token.and_then(since) };
        let fencing_token = if has_fence { holder.fencing_token } else { None };

        Self {
            kind: holder.kind,
            host: fields.host,
            pid: fields.pid,
            permits,
            label: fields.label,
            since,
            metadata: fields.user,
            token_hash: holder.proof.as_ref().map(|proof| hash(proof.reveal())),
            fencing_token,
            number: holder.fencing_token.map(FencingToken::as_u64),
            remaining: holder.remaining,
            waiting: holder.waiting,
            revoked: holder.revoked,
            unattended: holder.unattended,
            reserved: holder.reserved,
            sharing: holder.sharing.as_ref().map(|sharing| Box::new(SharingView::of(sharing))),
        }
    }

    /// Describes why a waiter is blocked.
    pub(crate) fn situation(&self) -> String {
        let unshared = SharingView::default();
        let SharingView { used, limit, .. } = self.sharing.as_deref().unwrap_or(&unshared);
        let limit = limit.unwrap_or_default();
        let renewal = if self.unattended { " and is no longer renewed automatically" } else { "" };

        match self.kind {
            Kind::Semaphore => {
                format!("{used} of {limit} permits are held, most recently by {self}{renewal}")
            }
            Kind::Latch => format!("{used} of {limit} steps completed"),
            Kind::Barrier => format!("fewer than {limit} parties arrived"),
            _ if self.reserved => format!("reserved for a waiter with several names: {self}"),
            _ => format!("held by {self}{renewal}"),
        }
    }
}

/// Reads a fencing token as the store's time, if that falls in 2020 or later. It runs slightly
/// ahead after a floor, or after more than one grant per microsecond.
fn since(token: FencingToken) -> Option<SystemTime> {
    const YEAR_2020_MICROS: u64 = 1_577_836_800_000_000;

    let micros = token.as_u64();
    if micros < YEAR_2020_MICROS {
        return None;
    }
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_micros(micros))
}

/// Returns the first 8 bytes of the proof's SHA-256 in hexadecimal, which identify a grant without
/// revealing its secret.
pub(crate) fn hash(proof: &[u8]) -> String {
    hex::encode(&Sha256::digest(proof)[..8])
}

impl fmt::Display for HolderView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.kind.is_held() {
            return f.write_str(&self.situation());
        }

        if let Some(label) = &self.label {
            write!(f, "{}", display_safe(label))?;
        } else if self.host.is_none() && self.pid.is_none() {
            write!(f, "an unknown holder")?;
        }

        let space = if self.label.is_some() { " " } else { "" };
        match (&self.host, self.pid) {
            (Some(host), Some(pid)) => write!(f, "{space}process {pid} on {}", display_safe(host))?,
            (Some(host), None) => write!(f, "{space}host {}", display_safe(host))?,
            (None, Some(pid)) => write!(f, "{space}process {pid}")?,
            (None, None) => {}
        }

        if let Some(sharing) = &self.sharing
            && sharing.holders > 1
        {
            write!(f, " (and {} more)", sharing.holders - 1)?;
        }

        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(rt::wall_now().as_micros());
        if let Some(age) = self.since.and_then(|since| now.duration_since(since).ok()) {
            write!(f, " for {}", rounded(age))?;
        }
        match self.remaining {
            Some(left) => write!(f, ", lease expires in {}", rounded(left)),
            None => write!(f, ", lease never expires"),
        }
    }
}

/// Details of a lock that was found busy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BusyView {
    /// The caller's position in the store's wait queue, if it is queued.
    pub position: Option<Position>,
    /// The name that is busy.
    pub name: LockName,
    /// The current holder.
    pub holder: HolderView,
    /// Whether that holder may be a grant that this client has failed to release.
    pub(crate) may_be_own: bool,
}

impl BusyView {
    pub(crate) fn of(busy: &fencelock_core::Busy) -> Self {
        Self {
            position: None,
            name: busy.name.clone(),
            holder: HolderView::of(&busy.holder),
            may_be_own: busy.may_be_own,
        }
    }
}

/// The state of one name in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Inspection {
    /// The lock is not held.
    Free {
        /// The highest fencing token that the store still has for the name.
        fencing_token: Option<FencingToken>,
    },
    /// The lock is held.
    Held(HolderView),
    /// The key contains a value that is not a lock in this format.
    Foreign(ForeignKind),
}

impl Inspection {
    pub(crate) fn of(seen: fencelock_core::Inspection) -> Option<Self> {
        match seen {
            fencelock_core::Inspection::Free { fencing_token } => {
                Some(Self::Free { fencing_token })
            }
            fencelock_core::Inspection::Held(holder) => Some(Self::Held(HolderView::of(&holder))),
            fencelock_core::Inspection::Foreign(kind) => Some(Self::Foreign(kind)),
            _ => None,
        }
    }
}

/// Makes untrusted text safe to print on a terminal.
///
/// Control, bidirectional and zero-width characters are replaced with `\u{fffd}`.
#[must_use]
pub fn display_safe(text: &str) -> String {
    text.replace(is_invisible, "\u{fffd}")
}

/// A waiter's position in the store's wait queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The position, where 1 is the next to be granted the lock.
    #[doc(alias("position", "queue_position"))]
    pub place: u32,
    /// The length of the queue.
    pub waiting: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_replaced() {
        let text = display_safe("a\u{1b}[2Jb\u{202e}c\r\nü\u{200b}");
        assert_eq!(text, "a\u{fffd}[2Jb\u{fffd}c\u{fffd}\u{fffd}ü\u{fffd}");
    }

    #[test]
    fn hash_is_the_start_of_the_sha_256() {
        assert_eq!(hash(b"abc"), "ba7816bf8f01cfea");
    }

    #[test]
    fn small_fencing_token_is_not_read_as_a_time() {
        let token = |n| FencingToken::new(n).expect("a fencing token");
        assert_eq!(since(token(17)), None);
        assert!(since(token(1_754_000_000_000_000)).is_some());
    }

    #[test]
    fn a_lease_without_expiry_is_displayed() {
        let view = HolderView { label: Some("a\nb".into()), ..HolderView::default() };
        assert_eq!(view.to_string(), "a\u{fffd}b, lease never expires");
    }
}
