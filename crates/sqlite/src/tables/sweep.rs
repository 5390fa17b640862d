//! Deletes rows past their retention time, a few at a time, during other write transactions.
//!
//! `sweep_at_us` is the time of a row's next check, not its expiry. It is set on creation and at
//! each check. Operations on an existing lock therefore never update the index, and a row that is
//! used once is still deleted promptly.

use std::time::Duration;

use fencelock_core::{StoreNow, StoreTime};
use fencelock_store::rt;
use rusqlite::params;

use crate::tables::{
    queue_entry,
    row::{NAME, Slot, columns, to_column},
    share,
    transaction::Transaction,
};

/// Rows checked per new name. More than one, so that sweeping outpaces insertion.
const ROWS_EACH: usize = 4;
/// A grant that inserts no row sweeps with a probability of one in this many.
const ONE_GRANT_IN: u32 = 16;
/// The maximum interval between checks of a row, since its retention may have been shortened.
const LOOK_AGAIN: Duration = Duration::from_secs(600);
/// The minimum interval, so that a row that cannot be removed is not checked constantly.
const LOOK_AGAIN_SOONEST: Duration = Duration::from_secs(1);

/// Returns when a sweep should next check a row.
pub(crate) fn next_look(forget_at: StoreTime, now: StoreNow) -> i64 {
    let left = forget_at.saturating_since(now.wall);
    let span = left.clamp(LOOK_AGAIN_SOONEST, LOOK_AGAIN);
    to_column(now.wall.saturating_add(span).as_micros())
}

/// Sweeps a few rows that are due.
pub(crate) fn after_grant(transaction: &Transaction<'_>) -> rusqlite::Result<()> {
    // If no row was inserted, sweep only occasionally, to remove older rows.
    let made = transaction.made.get();
    if made == 0 && !rt::chance().is_multiple_of(ONE_GRANT_IN) {
        return Ok(());
    }

    let limit = made.max(1).saturating_mul(ROWS_EACH);
    for (name, slot) in due(transaction, limit)? {
        sweep_row(transaction, &name, &slot)?;
    }
    Ok(())
}

/// Deletes a row that is due, or schedules its next check.
fn sweep_row(transaction: &Transaction<'_>, name: &[u8], slot: &Slot) -> rusqlite::Result<()> {
    let Slot::Present(lock) = slot else {
        // Foreign rows are never deleted.
        return postpone(transaction, name, StoreTime::from_micros(u64::MAX));
    };
    if !lock.record.is_forgotten(transaction.now) {
        return postpone(transaction, name, lock.record.forget_at);
    }

    // Never delete a lock that has waiters.
    let is_queue_empty = queue_entry::clear_queue(transaction, name, lock.waiting)?;
    if !is_queue_empty {
        return postpone(transaction, name, lock.record.forget_at);
    }

    let mut delete = transaction.sql.prepare_cached("DELETE FROM lock WHERE name = ?1")?;
    delete.execute([name])?;
    if lock.record.crowd.is_some() {
        share::clear(transaction, name)?;
    }
    Ok(())
}

fn postpone(
    transaction: &Transaction<'_>,
    name: &[u8],
    forget_at: StoreTime,
) -> rusqlite::Result<()> {
    let mut update =
        transaction.sql.prepare_cached("UPDATE lock SET sweep_at_us = ?1 WHERE name = ?2")?;
    update.execute(params![next_look(forget_at, transaction.now), name])?;
    Ok(())
}

fn due(transaction: &Transaction<'_>, limit: usize) -> rusqlite::Result<Vec<(Vec<u8>, Slot)>> {
    let mut select = transaction.sql.prepare_cached(concat!(
        "SELECT ",
        columns!(),
        ", name FROM lock WHERE sweep_at_us < ?1 ORDER BY sweep_at_us LIMIT ?2"
    ))?;
    let wall = to_column(transaction.now.wall.as_micros());
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);

    let rows = select.query_map([wall, limit], |row| {
        let name = row.get(NAME)?;
        let slot = Slot::of(row, transaction.here, transaction.now);
        Ok((name, slot))
    })?;
    rows.collect()
}
