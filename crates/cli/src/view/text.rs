//! Formats locks as text.

use std::collections::BTreeMap;
use std::time::SystemTime;

use fencelock::{
    LockName,
    admin::{DetailsView, HolderView, Kind, WaiterView},
};
use unicode_width::UnicodeWidthStr as _;

use super::holders::{self, Entry, describe_one, describe_waiter};
use super::record::rfc3339;
use crate::base::console::clean;
use crate::base::duration;
use crate::base::redact::redact;

/// Describes a held lock, one field per line.
pub(crate) fn show(
    name: &LockName,
    holder: &HolderView,
    details: Option<&DetailsView>,
    dialect: &str,
    store: &str,
) -> String {
    let mut lines = vec![("lock", redact(&name.to_string()).into_owned())];

    let is_exclusive = holder.sharing.is_none();
    if is_exclusive {
        lines.push(("holder", describe_one(holder)));
        if let Some(since) = holder.since {
            lines.push(("since", ago(since)));
        }
    } else {
        if let Some(mode) = holders::describe_mode(holder) {
            lines.push(("held as", mode));
        }
        let shares = details.map(|details| details.shares.as_slice()).unwrap_or_default();
        lines.extend(together(holder, shares));
    }

    let renewed = if holder.unattended { ", not renewed" } else { "" };
    lines.push(("lease left", format!("{}{renewed}", left(holder))));
    if holder.revoked {
        lines.push(("revoked", "release requested".to_owned()));
    }
    if holder.waiting > 0 {
        lines.push(("waiting", holder.waiting.to_string()));
        if let Some(details) = details {
            lines.extend(waiters(details));
        }
    }

    // A shared holder's number does not authorise writes.
    if let Some(token) = holder.fencing_token {
        lines.push(("fencing token", token.as_u64().to_string()));
    } else if let Some(number) = holder.number {
        lines.push(("last number", number.to_string()));
    }

    if is_exclusive {
        if let Some(hash) = &holder.token_hash {
            lines.push(("token hash", hash.clone()));
        }
        for pair in meta(&holder.metadata) {
            lines.push(("meta", pair));
        }
    }

    lines.push(("dialect", dialect.to_owned()));
    lines.push(("store", store.to_owned()));
    fields(&lines)
}

/// Describes a free name, which may still have a limit and waiters.
pub(crate) fn show_free(name: &LockName, details: &DetailsView, store: &str) -> String {
    let mut lines = Vec::new();
    if let Some(limit) = details.limit
        && let Some(kind) = details.limit_kind
    {
        lines.push(("limit", format!("{limit} {}", holders::unit(kind))));
    }
    lines.extend(waiters(details));

    format!("lock `{name}` is free [{store}]\n{}", fields(&lines))
}

fn fields(lines: &[(&str, String)]) -> String {
    lines.iter().map(|(title, value)| format!("{title:<14} {value}\n")).collect()
}

/// Returns one line per waiter, in queue order.
fn waiters(details: &DetailsView) -> Vec<(&'static str, String)> {
    let mut lines = Vec::new();
    for (position, waiter) in (1..).zip(&details.waiters) {
        lines.push(("waiter", format!("{position}. {}", waiter_line(waiter))));
    }

    let total = usize::try_from(details.waiting).unwrap_or(0);
    let unlisted = total.saturating_sub(lines.len());
    if lines.len() == DetailsView::MAX_WAITERS && unlisted > 0 {
        lines.push(("waiter", format!("and {unlisted} more")));
    }
    lines
}

fn waiter_line(waiter: &WaiterView) -> String {
    let mut parts = vec![describe_waiter(waiter)];

    if waiter.kind == Kind::Lock && waiter.shared {
        parts.push("shared".to_owned());
    } else if let Some(count) = waiter.permits {
        parts.push(permits(count));
    }
    if waiter.several_names {
        parts.push("with other names".to_owned());
    }

    parts.push(format!("last seen {} ago", duration::show(waiter.last_seen)));
    parts.extend(meta(&waiter.metadata));
    parts.join(", ")
}

fn permits(count: u32) -> String {
    if count == 1 { "1 permit".to_owned() } else { format!("{count} permits") }
}

fn meta(metadata: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    metadata.iter().map(|(key, value)| format!("{}={}", clean(key), clean(value)))
}

/// Returns one line per shared holder. Without `shares`, only the newest are known.
fn together(holder: &HolderView, shares: &[HolderView]) -> Vec<(&'static str, String)> {
    let seen = match shares {
        [] => holders::each(holder),
        all => all.iter().map(Entry::from).collect(),
    };
    let mut lines: Vec<_> = seen.iter().map(|entry| ("holder", holder_line(entry))).collect();

    let total = usize::try_from(holders::count(holder)).unwrap_or(0);
    let unlisted = total.saturating_sub(seen.len());
    if unlisted > 0 {
        lines.push(("holder", format!("and {unlisted} more")));
    }
    lines
}

fn holder_line(entry: &Entry<'_>) -> String {
    let view = entry.view;
    let mut parts = vec![describe_one(view)];

    if let Some(count) = view.permits {
        parts.push(permits(count));
    }
    if let Some(since) = view.since {
        parts.push(format!("since {}", ago(since)));
    }
    if let Some(left) = entry.left {
        parts.push(format!("{} left", duration::show(left)));
    }
    if entry.unattended == Some(true) {
        parts.push("not renewed".to_owned());
    }
    if entry.revoked == Some(true) {
        parts.push("revoked".to_owned());
    }
    if let Some(number) = view.number {
        parts.push(format!("number {number}"));
    }

    parts.extend(meta(&view.metadata));
    parts.join(", ")
}

fn ago(since: SystemTime) -> String {
    match since.elapsed() {
        Ok(age) => format!("{} ({} ago)", rfc3339(since), duration::show(age)),
        Err(_) => rfc3339(since),
    }
}

/// Formats the locks as a table, with a header row if requested and there are any locks.
pub(crate) fn list(locks: &[(LockName, HolderView)], header: bool) -> String {
    let mut rows: Vec<_> = locks.iter().map(|(name, holder)| row(name, holder)).collect();
    if header && !rows.is_empty() {
        rows.insert(0, ["NAME", "TTL", "FENCING TOKEN", "HOLDER"].map(str::to_owned));
    }
    align(&rows)
}

fn row(name: &LockName, holder: &HolderView) -> [String; 4] {
    let fencing = holder.fencing_token.map_or("-".to_owned(), |token| token.as_u64().to_string());
    [
        redact(&name.to_string()).into_owned(),
        left(holder),
        fencing,
        format!("{}{}", holders::describe_holders(holder), notes(holder)),
    ]
}

/// Joins the rows into lines, and pads every column but the last.
fn align(rows: &[[String; 4]]) -> String {
    let mut widths = [0; 4];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width());
        }
    }

    let mut text = String::new();
    for row in rows {
        for (column, cell) in row.iter().enumerate() {
            text.push_str(cell);

            let is_last_column = column + 1 == row.len();
            if !is_last_column {
                let padding = widths[column].saturating_sub(cell.width());
                text.push_str(&" ".repeat(padding));
                text.push_str("  ");
            }
        }
        text.push('\n');
    }
    text
}

/// Returns the bracketed notes that end a table row.
fn notes(holder: &HolderView) -> String {
    let mut notes = Vec::new();
    if let Some(mode) = holders::describe_mode(holder) {
        notes.push(mode);
    }
    if holder.unattended {
        notes.push("not renewed".to_owned());
    }
    if holder.revoked {
        notes.push("revoked".to_owned());
    }
    if holder.waiting > 0 {
        notes.push(format!("{} waiting", holder.waiting));
    }

    if notes.is_empty() { String::new() } else { format!("  [{}]", notes.join(", ")) }
}

fn left(holder: &HolderView) -> String {
    holder.remaining.map_or("never expires".to_owned(), duration::show)
}

#[cfg(test)]
mod tests {
    use fencelock::admin::{Inspection, WaiterView};

    use super::*;

    #[test]
    fn a_holder_cannot_write_to_the_terminal() {
        let mut holder = HolderView::default();
        holder.host = Some("h\u{1b}[2J".to_owned());
        holder.label = Some("l\n\rlock  other".to_owned());
        holder.metadata.insert("k\u{9b}".to_owned(), "v\u{202e}".to_owned());
        let text =
            show(&LockName::new("a\nb").expect("a name"), &holder, None, "native", "memory:");
        assert!(
            text.chars().all(|character| character == '\n' || !character.is_control()),
            "{text}"
        );
        assert_eq!(text.lines().count(), 6, "{text}");
    }

    #[test]
    fn columns_align_after_wide_characters() {
        let names = ["a", "日本", "🔒 lock"].map(|name| LockName::new(name).expect("a name"));
        let rows = names.map(|name| (name, HolderView::default()));
        let text = list(&rows, false);
        let starts: Vec<usize> = text
            .lines()
            .map(|line| line[..line.find("never").expect("a column")].width())
            .collect();
        assert_eq!(starts, [9, 9, 9], "{text}");
    }

    #[tokio::test]
    async fn unlisted_holders_and_waiters_are_counted() {
        let locks = fencelock::connect("memory:").await.expect("a client");
        let (name, pool) = (LockName::new("pool").expect("a name"), locks.semaphore("pool", 18));
        let mut permits = Vec::new();
        for _ in 0..18 {
            permits.push(pool.acquire().await.expect("a permit"));
        }
        let mut details = locks.details(&name).await.expect("details");
        let Inspection::Held(mut holder) = details.state.clone() else { panic!("{details:?}") };
        let text = show(&name, &holder, None, "native", "memory:");
        assert!(text.contains("\nholder         and 2 more\n"), "{text}");

        // A short list is complete: the rest of the queue has expired.
        for (listed, waiting, more) in [(100, 103, Some("3")), (100, 100, None), (99, 103, None)] {
            details.waiters = vec![WaiterView::default(); listed];
            (details.waiting, holder.waiting) = (waiting, waiting);
            let text = show(&name, &holder, Some(&details), "native", "memory:");
            let counts: Vec<_> = text.lines().filter(|line| line.ends_with(" more")).collect();
            let expected = more.map(|more| format!("waiter         and {more} more"));
            assert_eq!(counts, expected.as_slice(), "{text}");
        }
    }

    #[test]
    fn holder_flags_are_shown() {
        let name = LockName::new("job").expect("a name");
        let mut holder = HolderView::default();
        let plain = list(&[(name.clone(), holder.clone())], false);
        assert!(!plain.contains('['), "{plain}");
        (holder.waiting, holder.revoked, holder.unattended) = (3, true, true);
        let line = list(&[(name.clone(), holder.clone())], false);
        assert!(line.ends_with("  [not renewed, revoked, 3 waiting]\n"), "{line}");
        let text = show(&name, &holder, None, "native", "memory:");
        for part in ["never expires, not renewed\n", "revoked   ", "waiting        3\n"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
