//! Remembers recent rows, to predict which requests need no locking transaction.
//!
//! Everything here may be out of date. A wrong prediction costs a round trip.

use std::collections::HashMap;

use fencelock_core::{LockName, Token};

use super::rows::{Changes, Rows};

/// Everything is forgotten at this many names.
const MAX_NAMES: usize = 4_096;
const MAX_RECORD_BYTES: usize = 2_048;

#[derive(Default)]
pub(crate) struct KnownRows(HashMap<LockName, Known>);

enum Known {
    /// The record of a row without waiters.
    Quiet(Vec<u8>),
    /// The waiters without notifications.
    Polled(Vec<Token>),
}

impl KnownRows {
    /// Remembers `rows`, whose `changes` were written.
    pub(crate) fn update(&mut self, rows: &Rows, changes: &Changes) {
        if self.0.len() >= MAX_NAMES {
            self.0.clear();
        }

        let names = changes.names.iter().map(Vec::as_slice);
        let records: HashMap<_, _> = names.zip(&changes.records).collect();
        for (name, row) in &rows.loaded {
            let record = match records.get(name.as_bytes()) {
                Some(Some(changed)) => changed,
                _ => &row.record,
            };

            let has_stored_queue = !row.queue.is_empty() && !records.contains_key(name.as_bytes());
            let is_quiet = rows.table.waiting(name) == 0 && !has_stored_queue && !row.is_foreign;
            let known = if is_quiet && record.len() <= MAX_RECORD_BYTES {
                Known::Quiet(record.clone())
            } else {
                let polling = rows.table.wait_queue(name).filter(|entry| entry.listener.is_none());
                Known::Polled(polling.map(|entry| entry.token).collect())
            };
            self.0.insert(name.clone(), known);
        }
    }

    /// Returns the record that the row of `name` should have, which is empty for an unknown name.
    /// Returns `None` if the row had waiters, or a record that is large or foreign.
    pub(crate) fn predict(&self, name: &LockName) -> Option<&[u8]> {
        match self.0.get(name) {
            Some(Known::Quiet(record)) => Some(record),
            Some(Known::Polled(_)) => None,
            None => Some(&[]),
        }
    }

    /// Returns whether `token` was waiting for one of `names` without notifications.
    pub(crate) fn is_polling(&self, names: &[LockName], token: Token) -> bool {
        names.iter().any(|name| match self.0.get(name) {
            Some(Known::Polled(waiters)) => waiters.contains(&token),
            _ => false,
        })
    }
}
