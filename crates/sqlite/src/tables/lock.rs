//! Loads and writes the row of a lock, together with its shares.
//!
//! Lock decisions belong in `operations`, which applies the core rules.

use fencelock_core::{Binding, ForeignKind, LockName, Record, RecordState, Token};
use rusqlite::{OptionalExtension as _, params};

use crate::{
    boot_identity::Surroundings,
    tables::{
        mode,
        row::{Bound, Slot, columns, kind_column, listener_column, state_column, to_column},
        share, sweep, tally,
        transaction::Transaction,
    },
};

/// How an operation changes a lease's process binding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Rebind<'r> {
    /// Keeps the binding.
    Keep,
    /// Uses the binding of a new grant.
    To(&'r Binding),
    /// Uses the binding from the waiter's queue entry, for a hand-off.
    As(Option<&'r Bound>),
}

impl Rebind<'_> {
    /// Returns the binding to store with `record`, which replaces the row `before`.
    fn resolve(self, record: &Record, before: &Slot, here: &Surroundings) -> Option<Bound> {
        if matches!(record.state, RecordState::Free | RecordState::Shared) {
            return None;
        }

        match self {
            Self::As(bound) => bound.cloned(),
            Self::To(binding) => Bound::new(binding, here),
            Self::Keep => match before {
                // A holder that stops renewing has chosen when its lease ends, and may then exit.
                Slot::Present(lock) if record.unattended && !lock.record.unattended => None,
                // Process IDs from another boot or time namespace are not valid here.
                Slot::Present(lock) if lock.written_here => lock.bound.clone(),
                _ => None,
            },
        }
    }
}

const SELECT: &str = concat!("SELECT ", columns!(), " FROM lock WHERE name = ?1");

const INSERT: &str = concat!(
    "INSERT INTO lock (",
    columns!(),
    ", name, sweep_at_us) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, \
     ?16, ?17, ?18, ?19, ?20, ?21)"
);

const UPDATE: &str = "UPDATE lock SET kind = ?1, held = ?2, token = ?3, fencing_token = ?4, \
     fence_by_token = ?5, end_us = ?6, wall_end_us = ?7, boot_id = ?8, time_namespace = ?9, \
     forget_at_us = ?10, metadata = ?11, processes = ?12, pid_namespace = ?13, first_fence = ?14, \
     listener = ?15, revoked = ?16, unattended = ?17, waiting = ?18, crowd = ?19 \
     WHERE name = ?20";

impl Transaction<'_> {
    /// Loads a name with all of its shares.
    pub(crate) fn load(&self, name: &LockName) -> rusqlite::Result<Slot> {
        let slot = self.load_row(name)?;
        self.complete(name, slot)
    }

    /// Loads a name without its shares.
    pub(crate) fn load_row(&self, name: &LockName) -> rusqlite::Result<Slot> {
        let mut select = self.sql.prepare_cached(SELECT)?;
        let slot = select
            .query_row([name.as_bytes()], |row| Ok(Slot::of(row, self.here, self.now)))
            .optional()?;
        Ok(slot.unwrap_or(Slot::Absent))
    }

    /// Adds all shares to a row.
    pub(crate) fn complete(&self, name: &LockName, mut slot: Slot) -> rusqlite::Result<Slot> {
        let Slot::Present(lock) = &mut slot else { return Ok(slot) };
        if lock.record.crowd.is_none() {
            return Ok(slot);
        }

        let Some(shares) = share::all(self, name)? else {
            return Ok(Slot::Foreign(ForeignKind::Unreadable));
        };
        lock.set_shares(shares, self.now);
        Ok(slot)
    }

    /// Writes a record that a rule has changed.
    pub(crate) fn save(
        &self,
        name: &LockName,
        before: &Slot,
        record: &Record,
        rebind: Rebind<'_>,
        waiting: u32,
        handed: &[(Token, Option<Bound>)],
    ) -> rusqlite::Result<()> {
        let loaded_shares = match before {
            Slot::Present(lock) if lock.record.crowd.is_some() => Some(lock.shares.as_slice()),
            _ => None,
        };
        if loaded_shares.is_none() && record.crowd.is_some() {
            // Remove shares orphaned by a deleted row or a version without shared locks.
            share::clear(self, name.as_bytes())?;
        }
        let known = loaded_shares.unwrap_or_default();

        // Delete before writing, so that a release succeeds on a full file.
        share::remove_missing(self, name, known, record.crowd.as_ref())?;
        self.save_row(name, before, record, rebind, waiting)?;
        share::save(self, name, known, handed, record.crowd.as_ref())?;

        if matches!(before, Slot::Absent) {
            self.made.set(self.made.get() + 1);
        }
        Ok(())
    }

    /// Writes a record without its shares.
    fn save_row(
        &self,
        name: &LockName,
        before: &Slot,
        record: &Record,
        rebind: Rebind<'_>,
        waiting: u32,
    ) -> rusqlite::Result<()> {
        let bound = rebind.resolve(record, before, self.here);

        // A free lock uses neither field. These values preserve the row's length, so that a release
        // overwrites it in place and needs no free space, even for a long row.
        let (first_fence, listener) = match (record.state, before) {
            (RecordState::Free, Slot::Present(before)) => {
                (record.fencing_token, before.record.listener)
            }
            _ => (record.first_fence, record.listener),
        };

        let unloaded = match before {
            Slot::Present(lock) => lock.unloaded,
            _ => None,
        };
        // The sweep reads only this row, so its expiry must cover every share.
        let end = match unloaded {
            Some(unloaded) => record.end.max(unloaded.end),
            None => record.end,
        };
        let crowd = record
            .crowd
            .as_ref()
            .map(|crowd| mode::crowd_column(crowd, tally::after_save(crowd, unloaded)));
        let left = end.saturating_since(self.now.lease);

        let values = params![
            kind_column(record.kind),
            state_column(record.state),
            record.token.as_ref().map(|token| token.as_bytes().as_slice()),
            record.fencing_token.map(|token| to_column(token.as_u64())),
            record.fence_by_token,
            to_column(end.as_micros()),
            to_column(self.now.wall.saturating_add(left).as_micros()),
            self.here.boot.as_slice(),
            to_column(self.here.time_namespace),
            to_column(record.forget_at.as_micros()),
            record.metadata.as_bytes(),
            bound.as_ref().map(|bound| bound.processes.as_slice()),
            bound.as_ref().and_then(|bound| bound.pid_namespace),
            first_fence.map(|token| to_column(token.as_u64())),
            listener.map(listener_column),
            record.revoked,
            record.unattended,
            waiting,
            crowd,
            name.as_bytes(),
            sweep::next_look(record.forget_at, self.now),
        ];

        let (sql, values) = if matches!(before, Slot::Absent) {
            (INSERT, values)
        } else {
            // An update omits `sweep_at_us`, so its index is not touched.
            let without_sweep_at = &values[..values.len() - 1];
            (UPDATE, without_sweep_at)
        };
        let mut statement = self.sql.prepare_cached(sql)?;
        statement.execute(values)?;
        Ok(())
    }

    /// Updates the queue length of a lock whose record is unchanged.
    pub(crate) fn count_waiting(&self, name: &LockName, waiting: u32) -> rusqlite::Result<()> {
        let mut update = self.sql.prepare_cached("UPDATE lock SET waiting = ?1 WHERE name = ?2")?;
        update.execute(params![waiting, name.as_bytes()]).map(|_| ())
    }
}
