//! Describes the holders of a lock, which may be shared.
//!
//! A store reports the latest holder, some of the others, and totals: the count, the last expiry,
//! whether any is revoked and whether all are unattended. A total is attributed to the latest
//! holder only if that is unambiguous.

use std::time::Duration;

use fencelock::admin::{HolderView, Kind, SharingView, WaiterView};

use crate::base::console::clean;
use crate::base::nesting;

/// One holder of a lock. A field is `None` if the store's report does not determine it.
pub(crate) struct Entry<'a> {
    pub(crate) view: &'a HolderView,
    /// The time left on this holder's lease.
    pub(crate) left: Option<Duration>,
    pub(crate) revoked: Option<bool>,
    /// Whether no process renews the lease.
    pub(crate) unattended: Option<bool>,
}

/// Describes a holder whose fields are all its own.
impl<'a> From<&'a HolderView> for Entry<'a> {
    fn from(view: &'a HolderView) -> Self {
        Self {
            view,
            left: view.remaining,
            revoked: Some(view.revoked),
            unattended: Some(view.unattended),
        }
    }
}

/// Returns the reported holders, starting with the latest.
pub(crate) fn each(holder: &HolderView) -> Vec<Entry<'_>> {
    let sharing = match holder.sharing.as_deref() {
        Some(sharing) if sharing.holders > 1 => sharing,
        _ => return vec![holder.into()],
    };

    let mut entries = vec![latest(holder, sharing)];
    entries.extend(sharing.others.iter().map(Entry::from));
    entries
}

/// Describes the latest of several holders, with only those totals that must be its own.
fn latest<'a>(holder: &'a HolderView, sharing: &SharingView) -> Entry<'a> {
    let mut entry = Entry { view: holder, left: None, revoked: None, unattended: None };

    // The total is the longest lease of any holder.
    if let Some(left) = holder.remaining {
        let ends_sooner = |other: &HolderView| other.remaining.is_some_and(|theirs| theirs < left);
        if all_others(sharing, ends_sooner) {
            entry.left = Some(left);
        }
    }

    // The lock counts as revoked if any holder is.
    let revoked_is_known = !holder.revoked || all_others(sharing, |other| !other.revoked);
    if revoked_is_known {
        entry.revoked = Some(holder.revoked);
    }

    // The lock counts as unattended only if every holder is.
    let unattended_is_known = holder.unattended || all_others(sharing, |other| other.unattended);
    if unattended_is_known {
        entry.unattended = Some(holder.unattended);
    }

    entry
}

/// Returns whether every holder but the latest is listed and meets the condition.
fn all_others(sharing: &SharingView, condition: impl Fn(&HolderView) -> bool) -> bool {
    is_complete(sharing) && sharing.others.iter().all(condition)
}

/// Returns the number of holders.
pub(crate) fn count(holder: &HolderView) -> u32 {
    holder.sharing.as_ref().map_or(1, |sharing| sharing.holders)
}

/// Returns the number of holders in words.
pub(crate) fn count_holders(holder: &HolderView) -> String {
    match count(holder) {
        1 => "1 holder".to_owned(),
        count => format!("{count} holders"),
    }
}

/// Returns whether this token holds the lock, or `None` if a truncated list leaves that open.
pub(crate) fn is_held_by(holder: &HolderView, token_hash: &str) -> Option<bool> {
    if find_holder(holder, token_hash).is_some() {
        return Some(true);
    }

    let all_listed = holder.sharing.as_deref().is_none_or(is_complete);
    if all_listed { Some(false) } else { None }
}

/// Returns whether any holder is known to be unattended.
pub(crate) fn any_unattended(holder: &HolderView) -> bool {
    each(holder).iter().any(|entry| entry.unattended == Some(true))
}

/// Finds the holder with this token hash.
pub(crate) fn find_holder<'a>(holder: &'a HolderView, token_hash: &str) -> Option<Entry<'a>> {
    each(holder).into_iter().find(|entry| entry.view.token_hash.as_deref() == Some(token_hash))
}

/// Describes the holder, or the number of holders and the latest one.
pub(crate) fn describe_holders(holder: &HolderView) -> String {
    let latest = describe_one(holder);
    let usage = match taken(holder) {
        Some(amount) => format!(" ({amount})"),
        None => String::new(),
    };

    match count(holder) {
        0 | 1 => format!("{latest}{usage}"),
        several => format!("{several} holders{usage}, latest {latest}"),
    }
}

/// Describes a single holder.
pub(super) fn describe_one(holder: &HolderView) -> String {
    let mut known = identity(holder.pid, holder.host.as_deref(), holder.label.as_deref());
    if nesting::is_holder(holder) {
        known.push("(the enclosing `fencelock run`)".to_owned());
    }
    if holder.reserved {
        known.push("(reserved while it waits for other names)".to_owned());
    }

    if known.is_empty() { "an unknown holder".to_owned() } else { known.join(" ") }
}

/// Describes the process that waits.
pub(super) fn describe_waiter(waiter: &WaiterView) -> String {
    let known = identity(waiter.pid, waiter.host.as_deref(), waiter.label.as_deref());
    if known.is_empty() { "an unknown waiter".to_owned() } else { known.join(" ") }
}

fn identity(pid: Option<u32>, host: Option<&str>, label: Option<&str>) -> Vec<String> {
    let process = pid.map(|pid| format!("process {pid}"));
    let host = host.map(|host| format!("on {}", clean(host)));
    let label = label.map(|label| format!("({})", clean(label)));
    [process, host, label].into_iter().flatten().collect()
}

/// Describes the lock mode. Returns `None` for an exclusive lock.
pub(crate) fn describe_mode(holder: &HolderView) -> Option<String> {
    let sharing = holder.sharing.as_deref()?;
    let kind = holder.kind;

    let mode = if kind == Kind::Lock {
        match &sharing.owner {
            Some(owner) => {
                let owner = String::from_utf8_lossy(owner.as_bytes());
                format!("held {} times by owner {}", sharing.holders, clean(&owner))
            }
            None => "shared".to_owned(),
        }
    } else {
        match taken(holder) {
            Some(taken) => format!("{kind}, {taken}"),
            None => kind.to_string(),
        }
    };
    Some(mode)
}

/// Describes how much of the limit is in use.
fn taken(holder: &HolderView) -> Option<String> {
    let sharing = holder.sharing.as_deref()?;
    let limit = sharing.limit?;
    Some(format!("{} of {limit} {}", sharing.used, unit(holder.kind)))
}

/// Names what the limit of this kind of lock counts.
pub(super) fn unit(kind: Kind) -> &'static str {
    match kind {
        Kind::Latch => "steps",
        Kind::Barrier => "parties",
        _ => "permits",
    }
}

fn is_complete(sharing: &SharingView) -> bool {
    // The latest holder is not among the others.
    let listed = sharing.others.len() + 1;
    usize::try_from(sharing.holders).is_ok_and(|holders| holders <= listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(hash: &str, left: u64) -> HolderView {
        let mut view = HolderView::default();
        view.token_hash = Some(hash.to_owned());
        view.remaining = Some(Duration::from_secs(left));
        view
    }

    fn shared(holders: u32, last: HolderView, others: Vec<HolderView>) -> HolderView {
        let mut sharing = SharingView::default();
        (sharing.holders, sharing.used, sharing.others) = (holders, holders, others);
        let mut shared = last;
        shared.sharing = Some(Box::new(sharing));
        shared
    }

    #[test]
    fn aggregate_fields_apply_to_the_latest_holder_only_if_certain() {
        let certain = shared(2, view("b", 30), vec![view("a", 20)]);
        let seen = each(&certain);
        assert_eq!(seen[0].left, Some(Duration::from_secs(30)));
        assert_eq!((seen[0].revoked, seen[0].unattended), (Some(false), None));
        assert_eq!((seen[1].revoked, seen[1].unattended), (Some(false), Some(false)));

        let mut unclear = shared(2, view("b", 30), vec![view("a", 30)]);
        unclear.revoked = true;
        unclear.sharing.as_mut().expect("shared holders").others[0].revoked = true;
        let seen = each(&unclear);
        assert_eq!(
            (seen[0].left, seen[0].revoked),
            (None, None),
            "the latest holder's TTL may be shorter"
        );
        assert_eq!(seen[1].left, Some(Duration::from_secs(30)));
    }

    #[test]
    fn unlisted_holder_is_unknown_if_the_list_is_truncated() {
        let few = shared(2, view("b", 1), vec![view("a", 1)]);
        assert_eq!(
            (is_held_by(&few, "a"), is_held_by(&few, "b"), is_held_by(&few, "c")),
            (Some(true), Some(true), Some(false))
        );
        let many = shared(3, view("b", 1), vec![view("a", 1)]);
        assert_eq!((is_held_by(&many, "a"), is_held_by(&many, "c")), (Some(true), None));
        assert_eq!(is_held_by(&view("a", 1), "b"), Some(false));
    }

    #[test]
    fn description_counts_shared_holders() {
        let mut one = view("a", 1);
        one.pid = Some(7);
        assert_eq!(describe_holders(&one), "process 7");
        let mut several = shared(3, one.clone(), vec![]);
        assert_eq!(describe_holders(&several), "3 holders, latest process 7");
        assert_eq!(describe_mode(&several).as_deref(), Some("shared"));
        several.kind = Kind::Semaphore;
        several.sharing.as_mut().expect("shared holders").limit = Some(4);
        assert_eq!(describe_holders(&several), "3 holders (3 of 4 permits), latest process 7");
        assert_eq!(describe_mode(&several).as_deref(), Some("semaphore, 3 of 4 permits"));
        assert_eq!(describe_mode(&one), None);
    }
}
