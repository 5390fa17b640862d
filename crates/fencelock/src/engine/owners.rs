//! Wakes the waiters of a re-entrant mutex when their owner acquires it.
//!
//! Stores notify waiters when a lock is released. They send nothing when it is acquired, although
//! every waiter with the same owner may then enter.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use fencelock_core::{Inspection, LockName, Mode, Moment, Names, Owner};
use fencelock_store::rt::{self, IgnorePoison};

use super::{contested::Contested, context::Context, window::inspect};
use crate::lease::{LeaseCell, Mailbox};

type Waiters = HashMap<LockName, HashMap<Owner, Vec<Arc<Mailbox>>>>;

/// A client's waiters for re-entrant mutexes. Empty lists and maps are removed.
#[derive(Debug, Default)]
pub(crate) struct Owners {
    waiters: Arc<Mutex<Waiters>>,
    /// The owner that this client last acquired each name for, and its outermost hold.
    granted: Contested<(Owner, Weak<LeaseCell>)>,
}

impl Owners {
    /// Registers a waiter's mailbox. Returns `None` if the lock is not re-entrant.
    pub(crate) fn register(
        &self,
        names: &Names,
        mode: &Mode,
        mailbox: &Arc<Mailbox>,
    ) -> Option<Registration> {
        let Mode::Owned(owner) = mode else { return None };
        let name = names.first().clone();
        let owner = owner.clone();
        let mailbox = Arc::clone(mailbox);

        let mut waiters = self.waiters();
        let owners = waiters.entry(name.clone()).or_default();
        let mailboxes = owners.entry(owner.clone()).or_default();
        mailboxes.push(Arc::clone(&mailbox));

        let process = rt::process_id();
        Some(Registration { waiters: Arc::clone(&self.waiters), name, owner, mailbox, process })
    }

    /// Records a grant if it has an owner, and wakes that owner's waiters.
    pub(crate) fn granted(&self, cell: &Arc<LeaseCell>) {
        let names = &cell.info.names;
        let mode = &cell.info.mode;
        let Mode::Owned(owner) = mode else { return };

        if !self.is_nested(names, mode) {
            self.granted.note(names, Some((owner.clone(), Arc::downgrade(cell))));
        }
        self.wake(names.first(), owner);
    }

    /// Returns `true` if `mode` has an owner that probably holds the lock through this client.
    pub(crate) fn is_reentry(&self, names: &Names, mode: &Mode) -> bool {
        self.outermost(names, mode).is_some()
    }

    /// Returns `true` if `mode` has an owner whose outermost hold has not ended.
    pub(crate) fn is_nested(&self, names: &Names, mode: &Mode) -> bool {
        let outermost = self.outermost(names, mode).and_then(|cell| cell.upgrade());
        outermost.is_some_and(|cell| !cell.is_over())
    }

    fn outermost(&self, names: &Names, mode: &Mode) -> Option<Weak<LeaseCell>> {
        let Mode::Owned(owner) = mode else { return None };
        let (last_owner, cell) = self.granted.wanted(names)?;
        if last_owner == *owner { Some(cell) } else { None }
    }

    /// Makes every waiter of `owner` retry.
    pub(crate) fn wake(&self, name: &LockName, owner: &Owner) {
        let mailboxes = self.waiters().get(name).and_then(|owners| owners.get(owner).cloned());
        for mailbox in mailboxes.unwrap_or_default() {
            mailbox.request_retry();
        }
    }

    /// Holds the mutex, as another thread may at a fork.
    #[cfg(all(test, unix))]
    pub(crate) fn locked(&self) -> impl Sized {
        self.waiters()
    }

    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().ignore_poison()
    }
}

/// Looks up the holder after a lost attempt, and wakes this client's waiters with that owner.
///
/// A release wakes one waiter per client. If that waiter loses to another process, the winner may
/// share its owner with a waiter that was not woken. Sends nothing unless other owners are waiting.
pub(crate) async fn wake_winner(context: &Context, names: &Names, mode: &Mode, end: Moment) {
    let name = names.first();
    let is_other = |owner: &Owner| match mode {
        Mode::Owned(own) => own != owner,
        _ => true,
    };
    let others_wait =
        context.owners.waiters().get(name).is_some_and(|owners| owners.keys().any(is_other));
    if !others_wait {
        return;
    }

    let winner = context.clock.timeout_at(end, current_owner(context, names)).await.flatten();
    if let Some(owner) = winner
        && is_other(&owner)
    {
        context.owners.wake(name, &owner);
    }
}

/// Returns `true` if the store shows that `owner` holds the lock.
pub(crate) async fn is_held_by(context: &Context, names: &Names, owner: &Owner) -> bool {
    current_owner(context, names).await.as_ref() == Some(owner)
}

async fn current_owner(context: &Context, names: &Names) -> Option<Owner> {
    match inspect(context, names).await {
        Some(Inspection::Held(holder)) => holder.sharing.and_then(|sharing| sharing.owner),
        _ => None,
    }
}

/// Unregisters a waiter when dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    waiters: Arc<Mutex<Waiters>>,
    name: LockName,
    owner: Owner,
    mailbox: Arc<Mailbox>,
    process: u32,
}

impl Drop for Registration {
    fn drop(&mut self) {
        // In a forked child, a thread of the parent may have held the mutex.
        if self.process != rt::process_id() {
            return;
        }

        let mut waiters = self.waiters.lock().ignore_poison();
        let Some(owners) = waiters.get_mut(&self.name) else { return };
        let Some(mailboxes) = owners.get_mut(&self.owner) else { return };

        mailboxes.retain(|mailbox| !Arc::ptr_eq(mailbox, &self.mailbox));
        if mailboxes.is_empty() {
            owners.remove(&self.owner);
        }
        if owners.is_empty() {
            waiters.remove(&self.name);
        }
    }
}
