//! Tracks rows that another transaction has kept locked for too long, so that batches avoid them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use fencelock_core::{LockName, Moment};
use fencelock_store::rt;
use tokio_postgres::types::Type;

use super::session::{Failure, Session};

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(crate) struct StuckRows {
    /// The ID of the transaction that has locked each row. `None` if the row is not visible, because
    /// that transaction may be inserting it.
    lockers: BTreeMap<LockName, Option<String>>,
    checked_at: Moment,
}

impl StuckRows {
    pub(crate) fn contains(&self, name: &LockName) -> bool {
        self.lockers.contains_key(name)
    }

    pub(crate) fn is_check_due(&self) -> bool {
        !self.lockers.is_empty()
            && rt::monotonic_now().saturating_since(self.checked_at) >= CHECK_INTERVAL
    }

    /// Adds the `suspects` that are locked now, and forgets the rows whose transaction has ended. A
    /// busy row is always locked by some transaction, so waiting for it to be free would starve.
    pub(crate) async fn check(
        &mut self,
        session: &Session,
        suspects: &BTreeSet<LockName>,
    ) -> Result<(), Failure> {
        let before = std::mem::take(&mut self.lockers);
        let names: Vec<_> = before.keys().chain(suspects).map(LockName::as_bytes).collect();
        let parameters = [(&names as _, Type::BYTEA_ARRAY)];
        let query = session.client().query_typed(&session.settings.sql.lockers, &parameters);
        let mut visible = BTreeMap::new();
        for row in session.without_flush(query).await? {
            visible.insert(row.try_get::<_, Vec<u8>>("name")?, row.try_get("locker")?);
        }
        for name in suspects {
            match visible.get(name.as_bytes()) {
                Some(None) => {}
                locker => _ = self.lockers.insert(name.clone(), locker.cloned().flatten()),
            }
        }
        self.lockers.extend(before.into_iter().filter(|(name, locker)| {
            locker.is_some() && visible.get(name.as_bytes()) == Some(locker)
        }));
        self.checked_at = rt::monotonic_now();
        Ok(())
    }
}
