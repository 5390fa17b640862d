//! Deletes rows whose retention has ended.
//!
//! An index on the deletion time would have to be updated by every write. Instead, clients examine
//! random pages at a rate that follows their own writes, several times faster than they add rows.

use fencelock_store::rt;
use tokio_postgres::types::Type;

use super::session::{Failure, Session};

/// The credit for a transaction and for a new row, and the cost of examining a page of about 25 rows.
const PER_TRANSACTION: u32 = 1;
const PER_NEW_ROW: u32 = 8;
const PER_PAGE: u32 = 16;
/// The credit that starts a sweep.
const THRESHOLD: u32 = 16 * PER_PAGE;

#[derive(Debug)]
pub(crate) struct Sweeper {
    credit: u32,
}

impl Sweeper {
    /// Starts with random credit, so that short-lived processes also do their share.
    pub(crate) fn new() -> Self {
        Self { credit: rt::chance() % THRESHOLD }
    }

    /// Records a transaction that may have written.
    pub(crate) fn record(&mut self, new_rows: usize) {
        let for_rows = u32::try_from(new_rows).unwrap_or(u32::MAX).saturating_mul(PER_NEW_ROW);
        self.credit = self.credit.saturating_add(for_rows).saturating_add(PER_TRANSACTION);
    }

    /// Returns the number of pages to examine now, if a sweep is due.
    pub(crate) fn take_due(&mut self) -> Option<u32> {
        if self.credit < THRESHOLD {
            return None;
        }

        let pages = self.credit / PER_PAGE;
        self.credit = 0;
        Some(pages)
    }
}

pub(crate) async fn run(session: &Session, pages: u32) -> Result<(), Failure> {
    let sql = &session.settings.sql;
    let pages = i64::from(pages);
    let now = session.settings.manual_time();
    let parameters =
        [(&pages as _, Type::INT8), (&now as _, Type::TIMESTAMPTZ), (&sql.table as _, Type::TEXT)];

    session.without_flush(session.client().execute_typed(&sql.sweep, &parameters)).await?;
    Ok(())
}
