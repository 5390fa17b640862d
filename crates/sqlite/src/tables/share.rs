//! Converts between shares and rows, with the same expiry rules as `row`.
//!
//! Updates preserve the process binding that the share's holder wrote, because the updating process
//! may be in another PID namespace and unable to interpret it.

use std::collections::{HashMap, HashSet};

use fencelock_core::{Binding, LockName, Share, SharedHolders, StoreNow, StoreTime, Token};
use rusqlite::{Params, Row as SqlRow, params};

use crate::{
    boot_identity::Surroundings,
    tables::{
        row::{
            Bound, blob, bound, fencing_token, flag, integer, listener, listener_column, metadata,
            time, to_column, token, unsigned_32,
        },
        transaction::Transaction,
    },
};

/// The column order used by [`read`] and by the statement that writes a share.
macro_rules! columns {
    () => {
        "token, fencing_token, weight, end_us, wall_end_us, boot_id, time_namespace, listener, \
         revoked, unattended, metadata, processes, pid_namespace"
    };
}

/// The index of each column in `columns!`.
mod column {
    pub(super) const TOKEN: usize = 0;
    pub(super) const FENCING_TOKEN: usize = 1;
    pub(super) const WEIGHT: usize = 2;
    pub(super) const END_US: usize = 3;
    pub(super) const WALL_END_US: usize = 4;
    pub(super) const BOOT_ID: usize = 5;
    pub(super) const TIME_NAMESPACE: usize = 6;
    pub(super) const LISTENER: usize = 7;
    pub(super) const REVOKED: usize = 8;
    pub(super) const UNATTENDED: usize = 9;
    pub(super) const METADATA: usize = 10;
    pub(super) const PROCESSES: usize = 11;
    pub(super) const PID_NAMESPACE: usize = 12;
}

const ALL: &str = concat!("SELECT ", columns!(), " FROM share WHERE name = ?1 ORDER BY number");

const SAMPLE: &str = concat!(
    "SELECT ",
    columns!(),
    " FROM share WHERE number IN (\
     (SELECT number FROM share WHERE name = ?1 AND token = ?2), \
     (SELECT number FROM share WHERE name = ?1 AND token != ?2 ORDER BY end_us LIMIT 1), \
     (SELECT number FROM share WHERE name = ?1 AND token != ?2 ORDER BY end_us DESC LIMIT 1), \
     (SELECT number FROM share WHERE name = ?1 AND token != ?2 \
      ORDER BY fencing_token DESC, token DESC LIMIT 1))"
);
/// The most shares that [`sample`] returns.
pub(crate) const MAX_SAMPLE: u32 = 4;

/// These are not part of the layout. SQLite maintains them for versions that do not know them.
const INDEXES: [&str; 2] = [
    "CREATE INDEX IF NOT EXISTS share_end ON share (name, end_us)",
    "CREATE INDEX IF NOT EXISTS share_order ON share (name, fencing_token, token)",
];

/// An existing token keeps its `number`, which records the grant order.
const WRITE: &str = concat!(
    "INSERT INTO share (",
    columns!(),
    ", name) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14) \
     ON CONFLICT (name, token) DO UPDATE SET fencing_token = ?2, weight = ?3, end_us = ?4, \
     wall_end_us = ?5, boot_id = ?6, time_namespace = ?7, listener = ?8, revoked = ?9, \
     unattended = ?10, metadata = ?11, processes = ?12, pid_namespace = ?13"
);

/// Clears the binding of a row from another boot or time namespace. The update stamps the row with
/// this process's, in which those process IDs are not valid.
const UPDATE: &str = "\
UPDATE share SET fencing_token = ?1, weight = ?2, end_us = ?3, wall_end_us = ?4, \
     processes = CASE WHEN boot_id = ?5 AND time_namespace = ?6 THEN processes END, boot_id = ?5, \
     time_namespace = ?6, listener = ?7, revoked = ?8, unattended = ?9, metadata = ?10 \
     WHERE name = ?11 AND token = ?12";

/// Returns the shares of a name in grant order, or `None` if one is unreadable.
pub(crate) fn all(
    transaction: &Transaction<'_>,
    name: &LockName,
) -> rusqlite::Result<Option<Vec<Share>>> {
    select(transaction, ALL, [name.as_bytes()])
}

/// Like [`all`], but returns only the share of `token` and, among the others, the newest one and
/// those that expire first and last.
pub(crate) fn sample(
    transaction: &Transaction<'_>,
    name: &LockName,
    token: Token,
) -> rusqlite::Result<Option<Vec<Share>>> {
    select(transaction, SAMPLE, params![name.as_bytes(), token.as_bytes()])
}

/// Creates the indexes that keep [`sample`] from scanning, unless they exist.
pub(crate) fn create_indexes(transaction: &Transaction<'_>) -> rusqlite::Result<()> {
    for index in INDEXES {
        let mut create = transaction.sql.prepare_cached(index)?;
        create.execute([])?;
    }
    Ok(())
}

fn select(
    transaction: &Transaction<'_>,
    query: &str,
    values: impl Params,
) -> rusqlite::Result<Option<Vec<Share>>> {
    let mut select = transaction.sql.prepare_cached(query)?;

    // Check each process once: it may hold many shares, and a check costs more than a row.
    let mut gone: HashMap<Bound, bool> = HashMap::new();
    let mut is_gone = |bound: &Bound| {
        *gone.entry(bound.clone()).or_insert_with(|| bound.is_gone(transaction.here))
    };

    let mut rows = select.query(values)?;
    let mut shares = Vec::new();
    while let Some(row) = rows.next()? {
        let Some(share) = read(row, transaction.here, transaction.now, &mut is_gone) else {
            return Ok(None);
        };
        shares.push(share);
    }
    Ok(Some(shares))
}

/// Deletes the rows of the `known` shares that are no longer in `crowd`.
pub(crate) fn remove_missing(
    transaction: &Transaction<'_>,
    name: &LockName,
    known: &[Share],
    crowd: Option<&SharedHolders>,
) -> rusqlite::Result<()> {
    let kept: HashSet<_> =
        crowd.iter().flat_map(|crowd| &crowd.shares).map(|share| share.token).collect();
    for old in known {
        if !kept.contains(&old.token) {
            remove(transaction, name, old.token)?;
        }
    }
    Ok(())
}

/// Writes the shares that differ from `known`. `handed` has the bindings of the waiters that this
/// transaction admitted.
pub(crate) fn save(
    transaction: &Transaction<'_>,
    name: &LockName,
    known: &[Share],
    handed: &[(Token, Option<Bound>)],
    crowd: Option<&SharedHolders>,
) -> rusqlite::Result<()> {
    let Some(crowd) = crowd else { return Ok(()) };
    let known: HashMap<_, _> = known.iter().map(|share| (share.token, share)).collect();

    for share in &crowd.shares {
        let before = known.get(&share.token).copied();
        if before == Some(share) {
            continue;
        }

        // A holder that stops renewing has chosen when its share ends, and may then exit.
        if share.unattended && before.is_some_and(|old| !old.unattended) {
            write(transaction, name, share, None)?;
            continue;
        }
        if before.is_some_and(|old| old.binding == share.binding) {
            update(transaction, name, share)?;
            continue;
        }

        let bound = match handed.iter().rfind(|(token, _)| *token == share.token) {
            Some((_, bound)) if share.binding != Binding::Unbound => bound.clone(),
            _ => Bound::new(&share.binding, transaction.here),
        };
        write(transaction, name, share, bound.as_ref())?;
    }
    Ok(())
}

/// Removes all shares of a name.
pub(crate) fn clear(transaction: &Transaction<'_>, name: &[u8]) -> rusqlite::Result<()> {
    let mut delete = transaction.sql.prepare_cached("DELETE FROM share WHERE name = ?1")?;
    delete.execute([name]).map(|_| ())
}

fn remove(transaction: &Transaction<'_>, name: &LockName, token: Token) -> rusqlite::Result<()> {
    let mut delete =
        transaction.sql.prepare_cached("DELETE FROM share WHERE name = ?1 AND token = ?2")?;
    delete.execute(params![name.as_bytes(), token.as_bytes()]).map(|_| ())
}

/// Updates a share without rebinding it. A row from another boot or time namespace loses its
/// binding; see `UPDATE`.
fn update(transaction: &Transaction<'_>, name: &LockName, share: &Share) -> rusqlite::Result<()> {
    let now = transaction.now;
    let wall_end = now.wall.saturating_add(share.end.saturating_since(now.lease));

    let mut statement = transaction.sql.prepare_cached(UPDATE)?;
    statement.execute(params![
        share.fencing_token.map(|token| to_column(token.as_u64())),
        share.weight,
        to_column(share.end.as_micros()),
        to_column(wall_end.as_micros()),
        transaction.here.boot.as_slice(),
        to_column(transaction.here.time_namespace),
        share.listener.map(listener_column),
        share.revoked,
        share.unattended,
        share.metadata.as_bytes(),
        name.as_bytes(),
        share.token.as_bytes(),
    ])?;
    Ok(())
}

fn write(
    transaction: &Transaction<'_>,
    name: &LockName,
    share: &Share,
    bound: Option<&Bound>,
) -> rusqlite::Result<()> {
    let here = transaction.here;
    let now = transaction.now;
    let wall_end = now.wall.saturating_add(share.end.saturating_since(now.lease));

    let mut statement = transaction.sql.prepare_cached(WRITE)?;
    statement.execute(params![
        share.token.as_bytes(),
        share.fencing_token.map(|token| to_column(token.as_u64())),
        share.weight,
        to_column(share.end.as_micros()),
        to_column(wall_end.as_micros()),
        here.boot.as_slice(),
        to_column(here.time_namespace),
        share.listener.map(listener_column),
        share.revoked,
        share.unattended,
        share.metadata.as_bytes(),
        bound.map(|bound| bound.processes.as_slice()),
        bound.and_then(|bound| bound.pid_namespace),
        name.as_bytes(),
    ])?;
    Ok(())
}

fn read(
    row: &SqlRow<'_>,
    here: &Surroundings,
    now: StoreNow,
    is_gone: &mut impl FnMut(&Bound) -> bool,
) -> Option<Share> {
    let boot = blob(row, column::BOOT_ID)?;
    let written_here = if boot == here.boot.as_slice() {
        let time_namespace = integer(row, column::TIME_NAMESPACE)?;
        time_namespace == to_column(here.time_namespace)
    } else {
        false
    };

    let wall_end: StoreTime = time(row, column::WALL_END_US)?;
    let mut end = if written_here {
        time(row, column::END_US)?
    } else {
        now.lease.saturating_add(wall_end.saturating_since(now.wall))
    };

    let mut bound = bound(row, column::PROCESSES, column::PID_NAMESPACE)?;
    if !written_here {
        // Process IDs from another boot or time namespace are not valid here.
        bound = None;
    }
    if end > now.lease && bound.as_ref().is_some_and(is_gone) {
        end = now.lease;
    }

    Some(Share {
        token: token(row, column::TOKEN)?,
        fencing_token: fencing_token(row, column::FENCING_TOKEN)?,
        weight: unsigned_32(row, column::WEIGHT)?,
        end,
        listener: listener(row, column::LISTENER)?,
        revoked: flag(row, column::REVOKED)?,
        unattended: flag(row, column::UNATTENDED)?,
        metadata: metadata(row, column::METADATA)?,
        binding: bound.as_ref().map_or(Binding::Unbound, Bound::binding),
    })
}
