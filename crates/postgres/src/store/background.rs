//! Starts and stops the thread that runs a store's worker and listener.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    Failovers, Outcome, StoreError, StoreErrorKind,
    rt::{
        self, IgnorePoison,
        sync::{mpsc, watch},
    },
};
use futures_util::future::join;

use crate::{
    executor::{
        inbox::{self, Inbox},
        worker::Worker,
    },
    notifications::listener::{Command, Listener},
    sql::session::Settings,
};

/// How long `close` waits for the remaining releases. The thread continues afterwards.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The handle of a store's thread, which starts with the first request and ends after a drop.
pub(crate) struct Background {
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) failovers: Arc<Failovers>,
    thread: Mutex<Option<Thread>>,
    process: u32,
}

#[derive(Clone)]
pub(crate) struct Thread {
    pub(crate) listener: mpsc::UnboundedSender<Command>,
    /// The thread drops the sender when it ends.
    running: watch::Receiver<()>,
}

impl Background {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            inbox: Arc::new(Inbox::new(settings)),
            failovers: Arc::default(),
            thread: Mutex::default(),
            process: rt::process_id(),
        }
    }

    /// Checks that a request with the deadline `by` can be sent, and starts the thread if necessary.
    pub(crate) fn start(&self, by: Moment) -> Result<Thread, StoreError> {
        if self.is_forked() {
            let message = "the PostgreSQL store belongs to the parent process; connect again";
            return Err(StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, message));
        }

        let mut thread = self.thread.lock().ignore_poison();
        if self.inbox.is_closed() {
            return Err(inbox::closed());
        }
        if self.inbox.settings.clock.now() >= by {
            return Err(self.inbox.timed_out(Outcome::NotDone));
        }
        if let Some(running) = &*thread {
            return Ok(running.clone());
        }

        let started = self.spawn()?;
        *thread = Some(started.clone());
        Ok(started)
    }

    fn spawn(&self) -> Result<Thread, StoreError> {
        let inbox = Arc::clone(&self.inbox);
        let failovers = Arc::clone(&self.failovers);
        let (listener, commands) = mpsc::unbounded_channel();
        let (alive, running) = watch::channel(());

        let spawned = rt::spawn_thread("fencelock-postgres", move || {
            Box::pin(async move {
                let worker = Worker::new(Arc::clone(&inbox), failovers).run();
                join(worker, Listener::new(inbox).run(commands)).await;
                drop(alive);
            })
        });

        match spawned {
            Ok(_detached) => Ok(Thread { listener, running }),
            Err(error) => {
                Err(StoreError::unavailable("failed to start a thread").with_source(error))
            }
        }
    }

    pub(crate) fn must_reconnect(&self) -> bool {
        // In a forked child, a thread of the parent may have held the inbox's mutex.
        !self.is_forked() && self.inbox.must_reconnect()
    }

    /// Refuses further requests, and waits briefly for the connections to close.
    pub(crate) async fn close(&self) {
        if let Some(mut thread) = self.stop() {
            let _ended = rt::timeout(CLOSE_TIMEOUT, thread.running.changed()).await;
        }
    }

    fn stop(&self) -> Option<Thread> {
        if self.is_forked() {
            return None;
        }

        let thread = self.thread.lock().ignore_poison();
        self.inbox.close();
        if let Some(thread) = &*thread {
            let _ = thread.listener.send(Command::Close);
        }
        thread.clone()
    }

    fn is_forked(&self) -> bool {
        self.process != rt::process_id()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.is_forked() {
            // Dropping a channel would wake the parent's thread through a shared descriptor.
            std::mem::forget(self.thread.get_mut().map(Option::take));
        }
        self.stop();
    }
}
