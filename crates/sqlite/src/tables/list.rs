//! Lists held locks in name order, with pagination.
//!
//! The cursor is the last name examined. Each page examines a bounded number of rows, so it stays
//! fast when most locks are free.

use fencelock_core::{Cursor, InspectRequest, Inspection, ListRequest, LockName, Page, Rules};
use rusqlite::{Result, params};

use crate::tables::{
    row::{NAME, Slot, columns},
    transaction::Transaction,
};

/// The maximum number of rows scanned per page, which takes a few milliseconds.
const MAX_SCANNED_ROWS: usize = 10_000;

const SELECT: &str =
    concat!("SELECT ", columns!(), ", name FROM lock WHERE name > ?1 AND name >= ?2 ORDER BY name");

impl Transaction<'_> {
    pub(crate) fn list(&self, rules: Rules, request: &ListRequest) -> Result<Page> {
        let limit = request.limit.clamp(1, ListRequest::MAX_LIMIT);
        // Every name sorts after the empty string.
        let mut last = match &request.cursor {
            Some(cursor) => cursor.as_bytes().to_vec(),
            None => Vec::new(),
        };
        let mut locks = Vec::new();

        let mut select = self.sql.prepare_cached(SELECT)?;
        let mut rows = select.query(params![last, request.prefix])?;
        let mut scanned = 0;
        while let Some(row) = rows.next()? {
            let name = row.get_ref(NAME)?.as_blob()?;
            if !name.starts_with(&request.prefix) {
                break;
            }
            if scanned == MAX_SCANNED_ROWS {
                return Ok(Page::new(locks, Some(Cursor::new(last))));
            }
            scanned += 1;

            if let Ok(lock) = LockName::new(name) {
                let slot = self.complete(&lock, Slot::of(row, self.here, self.now))?;
                let seen = self.inspection(rules, &InspectRequest::new(lock.clone()), &slot);
                if !matches!(seen, Inspection::Free { .. }) {
                    if locks.len() == limit {
                        return Ok(Page::new(locks, Some(Cursor::new(last))));
                    }
                    locks.push((lock, seen));
                }
            }

            last.clear();
            last.extend_from_slice(name);
        }

        Ok(Page::new(locks, None))
    }
}
