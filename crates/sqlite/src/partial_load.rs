//! Loads only the shares that an operation depends on.
//!
//! A full load decodes every share and checks every holder's process, with the file locked. To renew
//! a read lock or permit, or to take or release one while no client waits, the rules need only the
//! caller's share and one other live share, which shows that the name stays shared.
//!
//! Rows that are not loaded stay unchanged, and count towards the limit even if they have expired.
//! If they could change the reply, the name is loaded in full.

use fencelock_core::{Crowd, Kind, LockName, Mode, Token};
use rusqlite::{OptionalExtension as _, Result, params};

use crate::{
    row::{LockRow, Slot},
    share,
    transaction::Transaction,
};

/// The operation for which a name is loaded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose<'r> {
    Acquire(&'r Mode),
    Renew,
    Release,
}

const ANY_OTHER: &str = "SELECT token FROM share WHERE name = ?1 AND token != ?2 LIMIT 1";

/// SQLite takes the bare column from the row with the maximum. That share expires last, so it
/// determines how long the record is retained.
const LAST_IF_ROOM: &str = "SELECT token, max(wall_end_us) FROM share WHERE name = ?1 \
     GROUP BY name HAVING count(*) < ?2 AND total(weight) + ?3 <= ?4";

impl Transaction<'_> {
    /// Loads a name for one operation by `token`.
    pub(crate) fn load_for(
        &self,
        name: &LockName,
        token: Token,
        purpose: Purpose<'_>,
    ) -> Result<Slot> {
        let mut slot = self.load_row(name)?;
        if let Slot::Present(lock) = &mut slot
            && let Some(other) = self.other_holder(name, lock, token, purpose)?
            && let Some(shares) = share::pair(self, name, [token, other])?
            && shares.iter().all(|share| share.end > self.now.lease)
        {
            lock.unloaded_end = Some(lock.record.end);
            lock.set_shares(shares, self.now);
            return Ok(slot);
        }
        self.complete(name, slot)
    }

    /// Picks the holder that represents the others. Returns `None` if a full load is needed.
    fn other_holder(
        &self,
        name: &LockName,
        lock: &LockRow,
        token: Token,
        purpose: Purpose<'_>,
    ) -> Result<Option<Token>> {
        let (kind, name) = (lock.record.kind, name.as_bytes());
        let Some(crowd) = &lock.record.crowd else { return Ok(None) };
        // The steps of a latch share an expiry, and re-entrant holds share a fencing token.
        if !matches!(kind, Kind::Lock | Kind::Semaphore) || crowd.owner.is_some() {
            return Ok(None);
        }
        let read = |row: &rusqlite::Row<'_>| Ok(row.get(0).ok().map(Token::from_bytes));
        let other = match (purpose, lock.waiting) {
            (Purpose::Renew, _) | (Purpose::Release, 0) => {
                self.sql.prepare_cached(ANY_OTHER)?.query_row(params![name, token.as_bytes()], read)
            }
            (Purpose::Acquire(mode @ (Mode::Shared | Mode::Permits { .. })), 0) => {
                let max_shares = u32::try_from(Crowd::MAX_SHARES).unwrap_or(0);
                let limit = crowd.limit.unwrap_or(u32::MAX);
                let values = params![name, max_shares, mode.weight(), limit];
                self.sql.prepare_cached(LAST_IF_ROOM)?.query_row(values, read)
            }
            _ => return Ok(None),
        };
        Ok(other.optional()?.flatten())
    }
}
