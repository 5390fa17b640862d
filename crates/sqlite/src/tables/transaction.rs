//! The state of one transaction, which runs at a single store time.

use std::cell::{Cell, RefCell};

use fencelock_core::{Delivery, StoreNow};
use rusqlite::Connection;

use crate::{
    boot_identity::Surroundings,
    wakeups::{
        outbox::{Notification, Outbox},
        wake_folder::WakeFolder,
    },
};

/// An open transaction.
pub(crate) struct Transaction<'c> {
    pub(crate) sql: &'c Connection,
    pub(crate) here: &'c Surroundings,
    pub(crate) now: StoreNow,
    /// Whether the file has a size limit.
    pub(crate) is_capped: bool,
    /// The number of lock rows inserted.
    pub(crate) made: Cell<usize>,
    /// The folder of wakeup sockets for this database.
    pub(crate) folder: &'c WakeFolder,
    /// The notifications to send after the commit.
    pub(crate) outbox: RefCell<Outbox>,
}

impl Transaction<'_> {
    /// Queues a notification for delivery after the commit.
    pub(crate) fn notify(&self, notification: Notification) -> Delivery {
        self.outbox.borrow_mut().push(self.folder, notification)
    }
}
