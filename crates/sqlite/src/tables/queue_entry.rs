//! Converts between queue entries and rows, relative to this process's boot and clock.
//!
//! - If the row is unreadable or from another boot, its waiter is treated as gone.
//! - In the same boot and time namespace, `seen_us` applies and processes can be checked.
//! - In another time namespace, `wall_seen_us` is converted to the local lease clock.

use std::time::Duration;

use fencelock_core::{
    Binding, ListenerId, LockName, QueueEntry, Retain, StoreNow, StoreTime, Token, Ttl,
};
use rusqlite::{OptionalExtension as _, Row as SqlRow, params};

use crate::{
    boot_identity::Surroundings,
    tables::{
        mode::{mode, mode_column},
        row::{
            Bound, blob, bound, fencing_token, flag, integer, listener, listener_column, metadata,
            nullable_blob, time, to_column, token, unsigned, unsigned_32,
        },
        transaction::Transaction,
    },
};

/// The column order used by [`read`] and by the statements that write a queue entry.
macro_rules! columns {
    () => {
        "token, is_set, barging, listener, seen_us, wall_seen_us, boot_id, time_namespace, \
         live_us, claim_ms, retain_ms, floor, reserve, metadata, processes, pid_namespace, mode"
    };
}

/// The index of each column in `columns!`.
mod column {
    pub(super) const TOKEN: usize = 0;
    pub(super) const IS_SET: usize = 1;
    pub(super) const BARGING: usize = 2;
    pub(super) const LISTENER: usize = 3;
    pub(super) const SEEN_US: usize = 4;
    pub(super) const WALL_SEEN_US: usize = 5;
    pub(super) const BOOT_ID: usize = 6;
    pub(super) const TIME_NAMESPACE: usize = 7;
    pub(super) const LIVE_US: usize = 8;
    pub(super) const CLAIM_MS: usize = 9;
    pub(super) const RETAIN_MS: usize = 10;
    pub(super) const FLOOR: usize = 11;
    pub(super) const RESERVE: usize = 12;
    pub(super) const METADATA: usize = 13;
    pub(super) const PROCESSES: usize = 14;
    pub(super) const PID_NAMESPACE: usize = 15;
    pub(super) const MODE: usize = 16;
    /// Queries select this after the others.
    pub(super) const NUMBER: usize = 17;
}

const FIRST: &str =
    concat!("SELECT ", columns!(), ", number FROM place WHERE name = ?1 ORDER BY number LIMIT 1");

const ALL: &str =
    concat!("SELECT ", columns!(), ", number FROM place WHERE name = ?1 ORDER BY number");

const FIND: &str =
    concat!("SELECT ", columns!(), ", number FROM place WHERE token = ?1 AND name = ?2");

const INSERT: &str = concat!(
    "INSERT INTO place (",
    columns!(),
    ", name) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, \
     ?18)"
);

/// Does not write the token, so neither index is updated.
const UPDATE: &str = "UPDATE place SET is_set = ?2, barging = ?3, listener = ?4, seen_us = ?5, \
     wall_seen_us = ?6, boot_id = ?7, time_namespace = ?8, live_us = ?9, claim_ms = ?10, \
     retain_ms = ?11, floor = ?12, reserve = ?13, metadata = ?14, processes = ?15, \
     pid_namespace = ?16, mode = ?17 WHERE number = ?18 AND token = ?1";

const POSITION: &str = "SELECT count(*) FROM place WHERE name = ?1 AND number <= ?2";

/// A queue entry with its SQLite-specific fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    /// The row ID.
    pub(crate) number: i64,
    /// The entry to pass to the rules, or `None` if the waiter is definitely gone.
    pub(crate) place: Option<QueueEntry>,
    /// The processes that the lease will be bound to.
    pub(crate) bound: Option<Bound>,
    /// The waiter's listener, even if the waiter is gone.
    pub(crate) listener: Option<ListenerId>,
}

pub(crate) fn first(
    transaction: &Transaction<'_>,
    name: &LockName,
) -> rusqlite::Result<Option<Stored>> {
    let mut select = transaction.sql.prepare_cached(FIRST)?;
    select.query_row([name.as_bytes()], |row| Stored::of(row, transaction)).optional()
}

/// Returns a name's queue entries, head first.
pub(crate) fn all(transaction: &Transaction<'_>, name: &LockName) -> rusqlite::Result<Vec<Stored>> {
    let mut select = transaction.sql.prepare_cached(ALL)?;
    let rows = select.query_map([name.as_bytes()], |row| Stored::of(row, transaction))?;
    rows.collect()
}

/// Returns the first `count` entries whose waiters are neither gone nor expired.
pub(crate) fn live(
    transaction: &Transaction<'_>,
    name: &LockName,
    count: usize,
) -> rusqlite::Result<Vec<QueueEntry>> {
    let mut select = transaction.sql.prepare_cached(ALL)?;
    let mut rows = select.query([name.as_bytes()])?;

    let mut entries = Vec::new();
    while entries.len() < count {
        let Some(row) = rows.next()? else { break };
        let stored = Stored::of(row, transaction)?;
        if let Some(entry) = stored.place
            && !entry.is_expired(transaction.now.lease)
        {
            entries.push(entry);
        }
    }
    Ok(entries)
}

pub(crate) fn find(
    transaction: &Transaction<'_>,
    name: &LockName,
    token: Token,
) -> rusqlite::Result<Option<Stored>> {
    let mut select = transaction.sql.prepare_cached(FIND)?;
    let parameters = params![token.as_bytes(), name.as_bytes()];
    select.query_row(parameters, |row| Stored::of(row, transaction)).optional()
}

/// Returns an entry's position in the queue, starting at 1.
pub(crate) fn position(
    transaction: &Transaction<'_>,
    name: &LockName,
    number: i64,
) -> rusqlite::Result<u32> {
    let mut select = transaction.sql.prepare_cached(POSITION)?;
    select.query_row(params![name.as_bytes(), number], |row| row.get(0))
}

/// Overwrites the entry `number`, or appends a new entry if that is `None`.
pub(crate) fn write(
    transaction: &Transaction<'_>,
    name: &LockName,
    number: Option<i64>,
    place: &QueueEntry,
) -> rusqlite::Result<()> {
    let here = transaction.here;
    let now = transaction.now;
    let bound = Bound::new(&place.binding, here);
    // `seen` is on this process's clock: it comes from this transaction, or `of` converted it.
    let ago = now.lease.saturating_since(place.seen);
    let wall_seen = minus(now.wall, ago);
    let live_us = i64::try_from(place.live.as_micros()).unwrap_or(i64::MAX);
    let retain_ms = i64::try_from(place.retain.as_duration().as_millis()).unwrap_or(i64::MAX);

    let name = name.as_bytes();
    let (sql, number_or_name): (&str, &dyn rusqlite::ToSql) = match &number {
        Some(number) => (UPDATE, number),
        None => (INSERT, &name),
    };

    let mut statement = transaction.sql.prepare_cached(sql)?;
    let values = params![
        place.token.as_bytes(),
        place.is_set,
        place.barging,
        place.listener.map(listener_column),
        to_column(place.seen.as_micros()),
        to_column(wall_seen.as_micros()),
        here.boot.as_slice(),
        to_column(here.time_namespace),
        live_us,
        place.claim.as_millis(),
        retain_ms,
        place.floor.map(|token| to_column(token.as_u64())),
        place.reserve,
        place.metadata.as_bytes(),
        bound.as_ref().map(|bound| bound.processes.as_slice()),
        bound.as_ref().and_then(|bound| bound.pid_namespace),
        mode_column(&place.mode),
        number_or_name,
    ];
    statement.execute(values).map(|_| ())
}

pub(crate) fn remove(transaction: &Transaction<'_>, number: i64) -> rusqlite::Result<()> {
    let mut delete = transaction.sql.prepare_cached("DELETE FROM place WHERE number = ?1")?;
    delete.execute([number]).map(|_| ())
}

/// Removes a token's entry, and returns whether it existed.
pub(crate) fn remove_token(
    transaction: &Transaction<'_>,
    name: &LockName,
    token: Token,
) -> rusqlite::Result<bool> {
    let mut delete =
        transaction.sql.prepare_cached("DELETE FROM place WHERE token = ?1 AND name = ?2")?;
    let removed = delete.execute(params![token.as_bytes(), name.as_bytes()])?;
    Ok(removed > 0)
}

/// Removes orphaned entries from a queue that the lock's row records as empty. They remain if
/// another program deleted that row.
pub(crate) fn clear(transaction: &Transaction<'_>, name: &LockName) -> rusqlite::Result<()> {
    let mut delete = transaction.sql.prepare_cached("DELETE FROM place WHERE name = ?1")?;
    delete.execute([name.as_bytes()]).map(|_| ())
}

/// The maximum number of entries that a sweep removes from one queue.
const CLEARED_AT_ONCE: u32 = 16;

/// Removes dead waiters from the head of a queue. Returns whether the queue is now empty, which the
/// sweep requires before it deletes the lock.
pub(crate) fn clear_queue(
    transaction: &Transaction<'_>,
    name: &[u8],
    waiting: u32,
) -> rusqlite::Result<bool> {
    if waiting == 0 {
        return Ok(true);
    }
    let Ok(name) = LockName::new(name) else { return Ok(false) };

    for _ in 0..CLEARED_AT_ONCE {
        let Some(stored) = first(transaction, &name)? else { return Ok(true) };
        let is_live = stored.place.is_some_and(|place| !place.is_expired(transaction.now.lease));
        if is_live {
            return Ok(false);
        }

        remove(transaction, stored.number)?;
        let mut decrement = transaction
            .sql
            .prepare_cached("UPDATE lock SET waiting = max(waiting - 1, 0) WHERE name = ?1")?;
        decrement.execute([name.as_bytes()])?;
    }
    Ok(false)
}

impl Stored {
    fn of(row: &SqlRow<'_>, transaction: &Transaction<'_>) -> rusqlite::Result<Self> {
        let number = row.get(column::NUMBER)?;
        let Some((place, bound)) = read(row, transaction.here, transaction.now) else {
            return Ok(Self { number, place: None, bound: None, listener: None });
        };

        let is_gone = bound.as_ref().is_some_and(|bound| bound.is_gone(transaction.here));
        let listener = place.listener;
        let place = if is_gone { None } else { Some(place) };
        Ok(Self { number, place, bound, listener })
    }
}

/// Decodes an entry, or returns `None` if it is from an earlier boot or unreadable.
fn read(
    row: &SqlRow<'_>,
    here: &Surroundings,
    now: StoreNow,
) -> Option<(QueueEntry, Option<Bound>)> {
    let boot = blob(row, column::BOOT_ID)?;
    if boot != here.boot.as_slice() {
        return None;
    }

    let time_namespace = integer(row, column::TIME_NAMESPACE)?;
    let same_clock = time_namespace == to_column(here.time_namespace);
    let seen = if same_clock {
        time(row, column::SEEN_US)?
    } else {
        let wall_seen = time(row, column::WALL_SEEN_US)?;
        let ago = now.wall.saturating_since(wall_seen);
        minus(now.lease, ago)
    };

    let mut bound = bound(row, column::PROCESSES, column::PID_NAMESPACE)?;
    if !same_clock {
        // Process start times are relative to the reader's time namespace.
        bound = None;
    }

    let live_us = unsigned(row, column::LIVE_US)?;
    let retain_ms = unsigned(row, column::RETAIN_MS)?;
    let claim_ms = unsigned(row, column::CLAIM_MS)?;
    let claim = Ttl::from_millis(claim_ms).ok()?;
    let encoded_mode = nullable_blob(row, column::MODE)?;
    let mode = mode(encoded_mode)?;

    let place = QueueEntry {
        token: token(row, column::TOKEN)?,
        is_set: flag(row, column::IS_SET)?,
        barging: flag(row, column::BARGING)?,
        listener: listener(row, column::LISTENER)?,
        seen,
        live: Duration::from_micros(live_us),
        claim,
        retain: Retain::new(Duration::from_millis(retain_ms)),
        metadata: metadata(row, column::METADATA)?,
        binding: bound.as_ref().map_or(Binding::Unbound, Bound::binding),
        floor: fencing_token(row, column::FLOOR)?,
        reserve: unsigned_32(row, column::RESERVE)?,
        mode,
    };
    Some((place, bound))
}

fn minus(time: StoreTime, span: Duration) -> StoreTime {
    let span = u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    StoreTime::from_micros(time.as_micros().saturating_sub(span))
}
