//! A granted lock, kept as a suspended call of `Mutex::run` or `Semaphore::run_many`.
//!
//! To the library, the Python code is scoped work in a long synchronous step. It therefore keeps a
//! lost lock until that code has finished, and reports a loss that only the release reveals.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock},
    task::Poll,
    time::Duration,
};

use fencelock::{
    Error, Held, LossReason, Semaphore,
    sync::{LeaseState, PermitHeld},
};

use crate::{
    nesting::{Key, Owner},
    process::{Local, Process, locked},
};

/// Polling this to completion releases the lock. Dropping it does so in the background.
pub(crate) type Run = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

pub(crate) enum Request {
    Mutex(fencelock::Mutex),
    Permits(Semaphore, u32),
}

impl Request {
    pub(crate) async fn acquire(self) -> Result<Unclaimed, Error> {
        let granted = Arc::new(OnceLock::new());
        let slot = Arc::clone(&granted);
        // The work ends at its second poll.
        let work = move |view: View| {
            let mut view = Some(view);
            poll_fn(move |_| match view.take() {
                Some(view) => {
                    slot.get_or_init(|| view);
                    Poll::Pending
                }
                None => Poll::Ready(()),
            })
        };
        let mut run: Run = match self {
            Self::Mutex(mutex) => {
                Box::pin(async move { mutex.run(|held| work(View::Mutex(held))).await })
            }
            Self::Permits(semaphore, permits) => Box::pin(async move {
                semaphore.run_many(permits, |held| work(View::Permits(held))).await
            }),
        };
        let view = poll_fn(|cx| match run.as_mut().poll(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => granted.get().map_or(Poll::Pending, |view| Poll::Ready(Ok(view.clone()))),
        });
        Ok(Unclaimed { view: view.await?, run: Some(run) })
    }
}

/// A grant that has not reached Python. If its caller is cancelled now, no work was done, so
/// `min_hold` must not keep the lock.
pub(crate) struct Unclaimed {
    view: View,
    run: Option<Run>,
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        match &self.view {
            _ if self.run.is_none() => {}
            View::Mutex(held) => held.waive_min_hold(),
            View::Permits(held) => held.waive_min_hold(),
        }
    }
}

/// The state of a grant.
#[derive(Clone)]
pub(crate) enum View {
    Mutex(Held),
    Permits(PermitHeld),
}

impl View {
    pub(crate) async fn lost(self) -> LossReason {
        match self {
            Self::Mutex(held) => held.lost().await,
            Self::Permits(held) => held.lost().await,
        }
    }
}

pub(crate) struct Lease {
    pub(crate) key: Key,
    pub(crate) fencing_token: Option<u64>,
    /// Set when a `with` block takes the lease.
    pub(crate) owner: OnceLock<Owner>,
    view: Local<View>,
    run: Local<Mutex<Holding>>,
}

pub(crate) enum Holding {
    Held(Run),
    /// `close` released the lock, which the holder has yet to learn.
    Closed,
    Released,
}

impl Lease {
    pub(crate) fn new(process: &'static Process, key: Key, mut grant: Unclaimed) -> Self {
        let fencing_token = match &grant.view {
            View::Mutex(held) => held.fencing_token().map(u64::from),
            View::Permits(_) => None,
        };
        let view = Local::new(process, grant.view.clone());
        let run = Mutex::new(grant.run.take().map_or(Holding::Released, Holding::Held));
        Self { key, fencing_token, owner: OnceLock::new(), view, run: Local::new(process, run) }
    }

    /// Returns the view, or `None` in a forked child.
    pub(crate) fn view(&self) -> Option<&View> {
        self.view.get()
    }

    /// Returns `true` until the holder releases the lease, even if it is lost.
    pub(crate) fn is_active(&self) -> bool {
        self.run.get().is_some_and(|run| matches!(*locked(run), Holding::Held(_)))
    }

    /// Returns why the lease is not valid, or `None` if it is.
    pub(crate) fn loss(&self) -> Option<LossReason> {
        let state = match self.view() {
            None => return Some(LossReason::Forked),
            Some(View::Mutex(held)) => held.state(),
            Some(View::Permits(held)) => held.state(),
        };
        match state {
            LeaseState::Lost(reason) => Some(reason),
            LeaseState::Held | LeaseState::Suspect if self.is_active() => None,
            _ => Some(LossReason::Released),
        }
    }

    pub(crate) fn validity_left(&self) -> Duration {
        match self.view().filter(|_| self.is_active()) {
            None => Duration::ZERO,
            Some(View::Mutex(held)) => held.validity_left(),
            Some(View::Permits(held)) => held.validity_left(),
        }
    }

    /// Ends the lease for its holder, and returns what it held. A forked child holds nothing.
    pub(crate) fn release(&self) -> Holding {
        let release = |run| mem::replace(&mut *locked(run), Holding::Released);
        self.run.get().map_or(Holding::Released, release)
    }

    /// Takes the lease from its holder, unless a `with` block is using it.
    pub(crate) fn close(&self) -> Option<Run> {
        let mut holding = locked(self.run.get().filter(|_| self.owner.get().is_none())?);
        match mem::replace(&mut *holding, Holding::Closed) {
            Holding::Held(run) => Some(run),
            other => {
                *holding = other;
                None
            }
        }
    }
}
