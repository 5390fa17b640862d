//! The JSON form of a lock. Its fields are a contract: scripts depend on them.

use std::collections::BTreeMap;
use std::time::SystemTime;

use fencelock::{
    LockName,
    admin::{DetailsView, HolderView, Kind, WaiterView},
    store::core::invisible::is_invisible,
};
use serde::Serialize;

use super::holders::{self, Entry};
use crate::settings::LockMode;

/// One lock, as one line.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Record {
    /// The name, where it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// Its bytes, where it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) name_hex: Option<String>,
    /// The secret; only from `acquire`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// Identifies the grant. Present whenever `token` is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token_hash: Option<Option<String>>,
    pub(crate) fencing_token: Option<u64>,
    /// The increasing grant number from an inspection. For a shared holder it is no fencing token.
    pub(crate) number: Option<u64>,
    /// The time left in the store, or `None` if there is no lease or it never expires.
    pub(crate) ttl_ms: Option<u64>,
    /// How long the holder may rely on it; only the holder knows.
    pub(crate) validity_ms: Option<u64>,
    /// `None` if the lock is free.
    pub(crate) holder: Option<HolderRecord>,
    /// The holder's metadata.
    pub(crate) meta: BTreeMap<String, String>,
    /// The number of waiters in the store's queue.
    pub(crate) queue: u64,
    pub(crate) revoked: bool,
    /// Whether no process renews the lease.
    pub(crate) unattended: bool,
    pub(crate) dialect: String,
    /// The kind of a held lock: lock, semaphore, latch or barrier.
    pub(crate) kind: Option<&'static str>,
    /// Whether the mode allows several holders.
    pub(crate) shared: bool,
    /// The number of holders, if known.
    pub(crate) holder_count: Option<u32>,
    /// The holders that the store reported, or `None` if it was not inspected.
    pub(crate) holders: Option<Vec<EntryRecord>>,
    /// How much of the limit is taken.
    pub(crate) used: Option<u32>,
    /// How many permits there are, or steps of a latch.
    pub(crate) limit: Option<u32>,
    /// The owner of a re-entrant lock, if it is UTF-8.
    pub(crate) owner: Option<String>,
    /// The head of the queue, or `None` if it was not read.
    pub(crate) waiters: Option<Vec<WaiterRecord>>,
}

/// A waiter in the store's queue.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct WaiterRecord {
    host: Option<String>,
    pid: Option<u32>,
    label: Option<String>,
    shared: bool,
    permits: Option<u32>,
    several_names: bool,
    last_seen_ms: u64,
    meta: BTreeMap<String, String>,
}

impl WaiterRecord {
    fn of(view: &WaiterView) -> Self {
        Self {
            host: view.host.clone(),
            pid: view.pid,
            label: view.label.clone(),
            shared: view.shared,
            permits: view.permits,
            several_names: view.several_names,
            last_seen_ms: millis(view.last_seen),
            meta: view.metadata.clone(),
        }
    }
}

/// A holder's self-reported identity.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct HolderRecord {
    pub(crate) host: Option<String>,
    pub(crate) pid: Option<u32>,
    pub(crate) label: Option<String>,
    /// When it was granted the lock: RFC 3339, UTC.
    pub(crate) since: Option<String>,
}

/// One of a lock's holders. A value that the store reports only as a total is null.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct EntryRecord {
    #[serde(flatten)]
    holder: HolderRecord,
    permits: Option<u32>,
    token_hash: Option<String>,
    fencing_token: Option<u64>,
    number: Option<u64>,
    ttl_ms: Option<u64>,
    meta: BTreeMap<String, String>,
    revoked: Option<bool>,
    unattended: Option<bool>,
}

impl HolderRecord {
    pub(crate) fn of(view: &HolderView) -> Self {
        Self {
            host: view.host.clone(),
            pid: view.pid,
            label: view.label.clone(),
            since: view.since.map(rfc3339),
        }
    }
}

impl EntryRecord {
    fn of(entry: &Entry<'_>) -> Self {
        Self {
            holder: HolderRecord::of(entry.view),
            permits: entry.view.permits,
            token_hash: entry.view.token_hash.clone(),
            fencing_token: entry.view.fencing_token.map(|token| token.as_u64()),
            number: entry.view.number,
            ttl_ms: entry.left.map(millis),
            meta: entry.view.metadata.clone(),
            revoked: entry.revoked,
            unattended: entry.unattended,
        }
    }
}

impl Record {
    /// Creates a record with only the name and dialect.
    pub(crate) fn new(name: &LockName, dialect: &str) -> Self {
        let text = name.as_str().map(str::to_owned);
        let name_hex = if text.is_none() { Some(hex::encode(name.as_bytes())) } else { None };

        Self {
            name: text,
            name_hex,
            token_hash: Some(None),
            dialect: dialect.to_owned(),
            ..Self::default()
        }
    }

    /// Describes a free lock.
    pub(crate) fn free(name: &LockName, dialect: &str) -> Self {
        Self { holder_count: Some(0), holders: Some(Vec::new()), ..Self::new(name, dialect) }
    }

    /// Describes a lock that was just acquired, without its other holders.
    pub(crate) fn taken(name: &LockName, mode: Option<LockMode>, dialect: &str) -> Self {
        let (kind, limit) = match mode {
            None | Some(LockMode::Shared) => (Kind::Lock, None),
            Some(LockMode::Permits { limit, .. }) => (Kind::Semaphore, Some(limit)),
        };
        let shared = mode.is_some();
        Self { kind: Some(kind.as_str()), shared, limit, ..Self::new(name, dialect) }
    }

    /// Describes a held lock.
    pub(crate) fn held(name: &LockName, holder: &HolderView, dialect: &str) -> Self {
        let sharing = holder.sharing.as_deref();
        let limit = sharing.and_then(|sharing| sharing.limit);
        let owner = sharing.and_then(|sharing| sharing.owner.as_ref());
        let used = match sharing {
            Some(sharing) if limit.is_some() => Some(sharing.used),
            _ => None,
        };

        Self {
            kind: Some(holder.kind.as_str()),
            shared: sharing.is_some(),
            holder_count: Some(holders::count(holder)),
            holders: Some(holders::each(holder).iter().map(EntryRecord::of).collect()),
            used,
            limit,
            owner: owner.and_then(|owner| String::from_utf8(owner.as_bytes().to_vec()).ok()),
            token_hash: Some(holder.token_hash.clone()),
            fencing_token: holder.fencing_token.map(|token| token.as_u64()),
            number: holder.number,
            ttl_ms: holder.remaining.map(millis),
            holder: Some(HolderRecord::of(holder)),
            meta: holder.metadata.clone(),
            queue: u64::from(holder.waiting),
            revoked: holder.revoked,
            unattended: holder.unattended,
            ..Self::new(name, dialect)
        }
    }

    /// Adds every holder, the stored limit and, if the store has a queue, the waiters.
    pub(crate) fn with_details(mut self, details: &DetailsView, has_queue: bool) -> Self {
        if !details.shares.is_empty() {
            let entries = details.shares.iter().map(Entry::from);
            self.holders = Some(entries.map(|entry| EntryRecord::of(&entry)).collect());
        }

        self.waiters = if has_queue {
            Some(details.waiters.iter().map(WaiterRecord::of).collect())
        } else {
            None
        };
        self.queue = details.waiting.into();
        self.limit = details.limit;
        self
    }

    /// Replaces the top-level holder fields with those of one holder.
    pub(crate) fn for_holder(self, entry: &Entry<'_>) -> Self {
        Self {
            token_hash: Some(entry.view.token_hash.clone()),
            fencing_token: entry.view.fencing_token.map(|token| token.as_u64()),
            number: entry.view.number,
            ttl_ms: entry.left.map(millis),
            holder: Some(HolderRecord::of(entry.view)),
            meta: entry.view.metadata.clone(),
            revoked: entry.revoked.unwrap_or(self.revoked),
            unattended: entry.unattended.unwrap_or(self.unattended),
            ..self
        }
    }

    /// Returns the JSON line, including its newline.
    pub(crate) fn to_line(&self) -> String {
        // Serialising strings, numbers and maps with string keys cannot fail.
        let json = serde_json::to_string(self).unwrap_or_default();
        format!("{}\n", escape_invisible(&json))
    }
}

/// Escapes the invisible characters that JSON allows but a terminal would interpret.
pub(crate) fn escape_invisible(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        // JSON escapes these inside strings, so any that remain are its layout.
        let is_layout = character < ' ';
        if is_invisible(character) && !is_layout {
            out.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            out.push(character);
        }
    }
    out
}

/// Whole milliseconds.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time as RFC 3339 in UTC, with milliseconds.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    match jiff::Timestamp::try_from(time) {
        Ok(time) => format!("{time:.3}"),
        // The time is beyond the year 9999.
        Err(_) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn record_has_exactly_the_documented_fields() {
        let name = LockName::new("job").expect("a name");
        let mut holder = HolderView::default();
        holder.host = Some("h\u{9b}".to_owned());
        holder.since = Some(SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_500));
        holder.token_hash = Some("ab".to_owned());
        let line = Record::held(&name, &holder, "native").to_line();
        assert_eq!(
            line,
            "{\"name\":\"job\",\"token_hash\":\"ab\",\"fencing_token\":null,\"number\":null,\"ttl_ms\":null,\
             \"validity_ms\":null,\"holder\":{\"host\":\"h\\u009b\",\"pid\":null,\"label\":null,\
             \"since\":\"2023-11-14T22:13:20.500Z\"},\"meta\":{},\"queue\":0,\
             \"revoked\":false,\"unattended\":false,\"dialect\":\"native\",\
             \"kind\":\"lock\",\"shared\":false,\"holder_count\":1,\"holders\":[{\
             \"host\":\"h\\u009b\",\"pid\":null,\"label\":null,\
             \"since\":\"2023-11-14T22:13:20.500Z\",\"permits\":null,\"token_hash\":\"ab\",\
             \"fencing_token\":null,\"number\":null,\"ttl_ms\":null,\"meta\":{},\"revoked\":false,\
             \"unattended\":false}],\"used\":null,\"limit\":null,\"owner\":null,\"waiters\":null}\n"
        );
    }

    #[test]
    fn binary_name_is_printed_as_hex() {
        let name = LockName::new([0xff, 0]).expect("a name");
        let line = Record::new(&name, "plain").to_line();
        assert!(line.starts_with("{\"name_hex\":\"ff00\",\"token_hash\":null,"), "{line}");
    }

    #[test]
    fn invisible_characters_are_escaped_but_the_layout_is_not() {
        let escaped = escape_invisible("[\n\"é\u{7f}\u{9b}\u{200d}\u{202e}\u{feff}\"\n]");

        assert_eq!(escaped, "[\n\"é\\u007f\\u009b\\u200d\\u202e\\ufeff\"\n]");
    }
}
