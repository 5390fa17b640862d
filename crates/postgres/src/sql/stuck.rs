//! Tracks rows that another transaction has kept locked for too long, so that batches avoid them.
//!
//! A row is stuck once a statement has waited 400 ms for it. Requests for that row then wait, each
//! until its own deadline, while batches go on without them. The row is forgotten when the
//! transaction that locked it ends.
//!
//! See the test `a_stuck_row_does_not_fail_the_other_renewals_of_its_batch_needs_postgres`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fencelock_core::{LockName, Moment};
use fencelock_store::rt;
use futures_util::future::{try_join, try_join_all};
use tokio_postgres::{error::SqlState, types::Type};

use super::session::{Failure, Session};

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Each test of a row that is still being inserted logs an error on the server.
const INSERT_TEST_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(crate) struct StuckRows {
    blockers: BTreeMap<LockName, Blocker>,
    checked_at: Moment,
}

#[derive(Debug)]
enum Blocker {
    /// The ID of the transaction that has locked the row.
    Locker(String),
    /// A transaction is inserting the row, which is therefore not visible.
    Inserter { tested_at: Moment },
}

impl Blocker {
    fn is_locker(&self, transaction: &str) -> bool {
        matches!(self, Self::Locker(locker) if locker == transaction)
    }

    fn was_tested_recently(&self, now: Moment) -> bool {
        let Self::Inserter { tested_at } = self else { return false };
        now.saturating_since(*tested_at) < INSERT_TEST_INTERVAL
    }
}

/// What a check sees of a row.
enum RowState {
    Unlocked,
    /// The transaction with this ID has locked the row.
    LockedBy(String),
    /// The row does not exist, or its insert has not committed.
    Invisible,
}

impl StuckRows {
    pub(crate) fn contains(&self, name: &LockName) -> bool {
        self.blockers.contains_key(name)
    }

    pub(crate) fn is_check_due(&self) -> bool {
        !self.blockers.is_empty()
            && rt::monotonic_now().saturating_since(self.checked_at) >= CHECK_INTERVAL
    }

    /// Adds the `suspects` that are locked now, and forgets the rows whose transaction has ended. A
    /// busy row is always locked by some transaction, so waiting for it to be free would starve.
    pub(crate) async fn check(
        &mut self,
        session: &Session,
        suspects: &BTreeSet<LockName>,
    ) -> Result<(), Failure> {
        // On a slow route the result is already old when it arrives, so the next check is then due.
        self.checked_at = rt::monotonic_now();
        let before = std::mem::take(&mut self.blockers);
        let mut visible = visible_rows(session, before.keys().chain(suspects)).await?;
        let now = rt::monotonic_now();

        let known = before.into_iter().map(|(name, blocker)| (name, Some(blocker)));
        let suspected = suspects.iter().map(|name| (name.clone(), None));
        let mut untested = Vec::new();
        for (name, previous) in known.chain(suspected) {
            let state = visible.remove(name.as_bytes()).unwrap_or(RowState::Invisible);
            match state {
                RowState::Unlocked => {}
                RowState::LockedBy(locker) => {
                    let has_changed_hands =
                        previous.is_some_and(|blocker| !blocker.is_locker(&locker));
                    if !has_changed_hands {
                        self.blockers.insert(name, Blocker::Locker(locker));
                    }
                }
                RowState::Invisible => match previous {
                    Some(inserter) if inserter.was_tested_recently(now) => {
                        self.blockers.insert(name, inserter);
                    }
                    _ => untested.push(name),
                },
            }
        }

        self.add_inserters(session, untested, now).await
    }

    /// Adds those of the `untested` rows that another transaction is inserting.
    async fn add_inserters(
        &mut self,
        session: &Session,
        untested: Vec<LockName>,
        now: Moment,
    ) -> Result<(), Failure> {
        let tests = untested.iter().map(|name| is_being_inserted(session, name));
        let results = try_join_all(tests).await?;
        for (name, is_blocked) in untested.into_iter().zip(results) {
            if is_blocked {
                self.blockers.insert(name, Blocker::Inserter { tested_at: now });
            }
        }
        Ok(())
    }
}

/// Returns the visible rows among `names`, each with the transaction that has locked it, if any.
async fn visible_rows(
    session: &Session,
    names: impl Iterator<Item = &LockName>,
) -> Result<BTreeMap<Vec<u8>, RowState>, Failure> {
    let names: Vec<_> = names.map(LockName::as_bytes).collect();
    let parameters = [(&names as _, Type::BYTEA_ARRAY)];
    let query = session.client().query_typed(&session.settings.sql.lockers, &parameters);
    let rows = session.without_flush(query).await?;

    let mut visible = BTreeMap::new();
    for row in &rows {
        let name = row.try_get("name")?;
        let state = match row.try_get("locker")? {
            Some(locker) => RowState::LockedBy(locker),
            None => RowState::Unlocked,
        };
        visible.insert(name, state);
    }
    Ok(visible)
}

/// Tries to create the row, because only a conflicting insert can detect an uncommitted one.
async fn is_being_inserted(session: &Session, name: &LockName) -> Result<bool, Failure> {
    let client = session.client();
    let names = vec![name.as_bytes()];
    let parameters = [(&names as _, Type::BYTEA_ARRAY)];
    let insert = try_join(
        client.batch_execute("SET LOCAL lock_timeout = 1"),
        client.execute_typed(session.settings.sql.lock.text(), &parameters),
    );

    match session.without_flush(insert).await {
        Ok(_) => Ok(false),
        Err(failure) if failure.is(&SqlState::LOCK_NOT_AVAILABLE) => Ok(true),
        Err(failure) => Err(failure),
    }
}
