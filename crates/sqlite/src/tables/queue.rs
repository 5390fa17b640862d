//! Reads and updates wait queues within a transaction.
//!
//! Each call runs one or two indexed statements and never loads a whole queue. No statement runs if
//! the lock's row records zero waiters. The rules cannot handle SQLite errors, so an error is saved
//! and rolls back the transaction after the rule returns.
//!
//! Notifications are collected as [`Notification`]s and sent after the commit. Listeners are checked
//! beforehand, so a dead waiter does not delay the next one.

use fencelock_core::{Delivery, ListenerId, LockName, QueueEntry, QueueStorage, Token, Wakeup};
use rusqlite::Result;

use crate::{
    tables::{queue_entry, row::Bound, transaction::Transaction},
    wakeups::outbox::Notification,
};

/// How many dead waiters one transaction removes before it treats the queue as empty. Checking one
/// waiter's processes takes about 10 us.
const MAX_GONE: u32 = 1_000;

/// The wait queues of one transaction.
pub(crate) struct WaitQueues<'t, 'c> {
    transaction: &'t Transaction<'c>,
    queues: Vec<WaitQueue<'t>>,
    gone: u32,
    failed: Option<rusqlite::Error>,
}

/// The wait queue of one name.
struct WaitQueue<'t> {
    name: &'t LockName,
    waiting: u32,
    /// The token and binding of the head entry, as last read.
    head: Option<(Token, Option<Bound>)>,
    /// The tokens and bindings of all entries, if the whole queue was read.
    seen: Vec<(Token, Option<Bound>)>,
    /// The last token looked up, with its row number and position if it is queued.
    found: Option<(Token, Option<(i64, u32)>)>,
    /// The tokens that were handed a lease in this transaction, with their bindings.
    handed: Vec<(Token, Option<Bound>)>,
}

impl<'t, 'c> WaitQueues<'t, 'c> {
    /// Takes each name with the length of its queue.
    pub(crate) fn new(
        transaction: &'t Transaction<'c>,
        names: impl Iterator<Item = (&'t LockName, u32)>,
    ) -> Self {
        let queue = |(name, waiting)| WaitQueue {
            name,
            waiting,
            head: None,
            seen: Vec::new(),
            found: None,
            handed: Vec::new(),
        };
        Self { transaction, queues: names.map(queue).collect(), gone: 0, failed: None }
    }

    /// Returns the saved SQLite error, if any.
    pub(crate) fn check(&mut self) -> Result<()> {
        match self.failed.take() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Returns the current number of waiters.
    pub(crate) fn waiting(&self, index: usize) -> u32 {
        self.queues[index].waiting
    }

    /// Returns the binding of the lease handed to this token, or `None` if there was no hand-off.
    pub(crate) fn handed(&self, index: usize, to: Option<Token>) -> Option<Option<&Bound>> {
        let handed = &self.queues[index].handed;
        let (_, bound) = handed.iter().rfind(|(token, _)| Some(*token) == to)?;
        Some(bound.as_ref())
    }

    /// Returns all hand-offs of this transaction for one name.
    pub(crate) fn all_handed(&self, index: usize) -> &[(Token, Option<Bound>)] {
        &self.queues[index].handed
    }

    /// Runs `step`. From the first error on, returns `otherwise` instead.
    fn tried<T>(&mut self, otherwise: T, step: impl FnOnce(&mut Self) -> Result<T>) -> T {
        if self.failed.is_some() {
            return otherwise;
        }

        match step(self) {
            Ok(answer) => answer,
            Err(error) => {
                self.failed = Some(error);
                otherwise
            }
        }
    }

    fn read_first(&mut self, index: usize) -> Result<Option<QueueEntry>> {
        let queue = &mut self.queues[index];
        while queue.waiting > 0 {
            let Some(stored) = queue_entry::first(self.transaction, queue.name)? else {
                // Another process deleted the entries.
                queue.waiting = 0;
                break;
            };
            if let Some(place) = stored.place {
                queue.head = Some((place.token, stored.bound));
                return Ok(Some(place));
            }

            if self.gone == MAX_GONE {
                break;
            }
            self.gone += 1;

            if let Some(listener) = stored.listener {
                // This also removes its socket, unless other waiters share it.
                let _ = self.transaction.folder.probe(listener);
            }
            queue_entry::remove(self.transaction, stored.number)?;
            queue.found = None;
            queue.waiting -= 1;
        }
        Ok(None)
    }

    fn read_all(&mut self, index: usize) -> Result<Vec<QueueEntry>> {
        let queue = &mut self.queues[index];
        let mut all = Vec::new();
        let mut seen = Vec::new();
        for stored in queue_entry::all(self.transaction, queue.name)? {
            if let Some(place) = stored.place {
                seen.push((place.token, stored.bound));
                all.push(place);
            }
        }

        queue.seen = seen;
        Ok(all)
    }

    fn find(&mut self, index: usize, token: Token) -> Result<bool> {
        let queue = &mut self.queues[index];
        queue.found = Some((token, None));
        let Some(stored) = queue_entry::find(self.transaction, queue.name, token)? else {
            return Ok(false);
        };

        let position = queue_entry::position(self.transaction, queue.name, stored.number)?;
        queue.found = Some((token, Some((stored.number, position))));
        // An entry that looks dead counts as absent, but `write` reuses its row and position.
        Ok(stored.place.is_some())
    }

    /// Returns the row number and position of a token's entry, and uses up the last lookup.
    fn locate(&mut self, index: usize, token: Token) -> Result<Option<(i64, u32)>> {
        let last_lookup = self.queues[index].found.take();
        if let Some((looked_up, location)) = last_lookup
            && looked_up == token
        {
            return Ok(location);
        }
        if self.queues[index].waiting == 0 {
            return Ok(None);
        }

        // `find` leaves the location in `found`.
        self.find(index, token)?;
        let lookup = self.queues[index].found.take();
        Ok(lookup.and_then(|(_, location)| location))
    }

    fn write(&mut self, index: usize, place: &QueueEntry) -> Result<u32> {
        let known = self.locate(index, place.token)?;

        let queue = &mut self.queues[index];
        if let Some((number, position)) = known {
            queue_entry::write(self.transaction, queue.name, Some(number), place)?;
            return Ok(position);
        }

        if queue.waiting == 0 {
            queue_entry::clear(self.transaction, queue.name)?;
        }
        queue_entry::write(self.transaction, queue.name, None, place)?;
        queue.waiting = queue.waiting.saturating_add(1);
        Ok(queue.waiting)
    }
}

impl QueueStorage for WaitQueues<'_, '_> {
    fn len(&mut self, index: usize) -> u32 {
        self.queues[index].waiting
    }

    fn first(&mut self, index: usize) -> Option<QueueEntry> {
        if self.queues[index].waiting == 0 {
            return None;
        }
        self.tried(None, |queues| queues.read_first(index))
    }

    fn all(&mut self, index: usize) -> Vec<QueueEntry> {
        if self.queues[index].waiting == 0 {
            return Vec::new();
        }
        self.tried(Vec::new(), |queues| queues.read_all(index))
    }

    fn has(&mut self, index: usize, token: Token) -> bool {
        if self.queues[index].waiting == 0 {
            return false;
        }
        self.tried(false, |queues| queues.find(index, token))
    }

    fn put(&mut self, index: usize, place: QueueEntry) -> u32 {
        self.tried(1, |queues| queues.write(index, &place))
    }

    fn remove(&mut self, index: usize, token: Token) -> bool {
        if self.queues[index].waiting == 0 {
            return false;
        }

        self.tried(false, |queues| {
            let queue = &mut queues.queues[index];
            let was_there = queue_entry::remove_token(queues.transaction, queue.name, token)?;
            queue.found = None;
            if was_there {
                queue.waiting -= 1;
            }
            Ok(was_there)
        })
    }

    fn offer(&mut self, index: usize, place: &QueueEntry, wakeup: Wakeup) -> Delivery {
        let queue = &mut self.queues[index];
        if let Some(listener) = place.listener {
            let delivery = self.transaction.notify(Notification { listener, wakeup });
            if delivery == Delivery::Nobody {
                return Delivery::Nobody;
            }
        }

        let mut known = queue.seen.iter().chain(&queue.head);
        if let Some(waiter) = known.find(|(token, _)| *token == place.token) {
            queue.handed.push(waiter.clone());
        }

        // A waiter without a listener polls.
        Delivery::Perhaps
    }

    fn tell(&mut self, listener: ListenerId, wakeup: Wakeup) {
        let _ = self.transaction.notify(Notification { listener, wakeup });
    }
}
