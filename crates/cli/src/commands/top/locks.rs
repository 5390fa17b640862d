//! The locks found so far, with filtering and sorting.

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fencelock::{
    LockName,
    admin::{HolderView, Inspection},
};

/// Limits memory use, since string dialects list every string key.
const MAX_LOCKS: usize = 100_000;

#[derive(Default)]
pub(super) struct Locks(BTreeMap<LockName, Entry>);

pub(super) struct Entry {
    pub(super) holder: HolderView,
    pub(super) read_at: Instant,
    /// The longest remaining time seen for this holder. Stores do not report the original TTL.
    pub(super) longest: Duration,
    /// The lower-case text that a filter searches.
    keywords: String,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Sort {
    Name,
    Age,
    Ttl,
    Waiters,
}

impl Sort {
    pub(super) fn next(self) -> Self {
        match self {
            Self::Name => Self::Age,
            Self::Age => Self::Ttl,
            Self::Ttl => Self::Waiters,
            Self::Waiters => Self::Name,
        }
    }
}

impl Locks {
    pub(super) fn update(&mut self, name: LockName, state: Inspection) {
        let old = self.0.remove(&name);
        let Inspection::Held(holder) = state else { return };
        if self.is_full() {
            return;
        }

        let mut longest = holder.remaining.unwrap_or_default();
        if let Some(old) = old
            && old.holder.token_hash == holder.token_hash
        {
            longest = longest.max(old.longest);
        }

        let metadata: String =
            holder.metadata.iter().map(|(key, value)| format!("\n{key}={value}")).collect();
        let keywords = format!("{name}\n{}{metadata}", summary(&holder)).to_lowercase();
        self.0.insert(name, Entry { holder, read_at: Instant::now(), longest, keywords });
    }

    /// Removes the locks that a full scan, started at `start`, did not find.
    pub(super) fn sweep(&mut self, start: Instant) {
        self.0.retain(|_, entry| entry.read_at >= start);
    }

    pub(super) fn get(&self, name: &LockName) -> Option<&Entry> {
        self.0.get(name)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= MAX_LOCKS
    }

    pub(super) fn select(&self, filter: &str, sort: Sort) -> Vec<(&LockName, &Entry)> {
        let filter = filter.to_lowercase();
        let mut rows: Vec<_> =
            self.0.iter().filter(|(_, entry)| entry.keywords.contains(&filter)).collect();

        match sort {
            Sort::Name => {}
            Sort::Age => rows.sort_by(|(_, a), (_, b)| oldest_first(&a.holder, &b.holder)),
            Sort::Ttl => {
                rows.sort_by_key(|(_, entry)| entry.holder.remaining.unwrap_or(Duration::MAX));
            }
            Sort::Waiters => rows.sort_by_key(|(_, entry)| Reverse(entry.holder.waiting)),
        }
        rows
    }
}

/// Orders holders by age, with those of unknown age last.
fn oldest_first(a: &HolderView, b: &HolderView) -> Ordering {
    match (a.since, b.since) {
        (Some(a), Some(b)) => a.cmp(&b),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => Ordering::Equal,
    }
}

/// Describes a holder for a narrow column. The text is untrusted.
pub(super) fn summary(holder: &HolderView) -> String {
    let mut text = String::new();
    if let Some(sharing) = &holder.sharing {
        text.push_str(&format!("({}) ", sharing.holders));
    }
    if let Some(label) = &holder.label {
        text.push_str(&format!("{label} "));
    }
    if let Some(pid) = holder.pid {
        text.push_str(&format!("{pid}@"));
    }
    text.push_str(holder.host.as_deref().unwrap_or("-"));
    text
}
