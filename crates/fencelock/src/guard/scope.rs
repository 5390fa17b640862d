//! Scoped work: runs a future under a lock, cancels it on loss and releases the lock afterwards.
//!
//! A loss, including one caused by `close`, does not release the lock while the work exists. The
//! work must therefore be dropped before its guard.

use std::{
    future::{Future, poll_fn},
    task::Poll,
    time::Duration,
};

use fencelock_core::{LockName, LossReason, Mode, Names};
use fencelock_store::rt;

use super::{Guard, Held, check_released, interruption::Interruption, release};
use crate::{
    engine::Context,
    types::{Error, ErrorKind},
};

rt::task_local! {
    /// The locks held by enclosing `run` calls.
    static HELD_HERE: Vec<ScopedLock>;
}

/// A lock held by an enclosing `run`.
#[derive(Clone)]
pub(crate) struct ScopedLock {
    pub(super) held: Held,
    pub(super) hold_after_cancel: Duration,
}

impl ScopedLock {
    fn conflicts(&self, context: &Context, mode: &Mode, intent: Intent) -> bool {
        let is_same_store = self.held.context.identity == context.identity;
        is_same_store && conflicts(&self.held.cell.info.mode, mode, intent)
    }

    fn includes(&self, name: &LockName) -> bool {
        self.held.names().as_slice().binary_search(name).is_ok()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Intent {
    Waiting,
    Once,
}

/// Rejects an exclusive wait for names that this task holds.
pub(crate) fn check_nesting(context: &Context, names: &Names) -> Result<(), Error> {
    check(context, names, &Mode::Exclusive, Intent::Waiting)
}

/// Rejects a wait that could deadlock with a lock that this task holds.
pub(crate) fn check_waiting(context: &Context, names: &Names, mode: &Mode) -> Result<(), Error> {
    check(context, names, mode, Intent::Waiting)
}

/// Rejects an attempt that cannot succeed because this task holds the lock.
pub(crate) fn check_trying(context: &Context, names: &Names, mode: &Mode) -> Result<(), Error> {
    check(context, names, mode, Intent::Once)
}

fn check(context: &Context, names: &Names, mode: &Mode, intent: Intent) -> Result<(), Error> {
    let checked = HELD_HERE.try_with(|enclosing| {
        for held in enclosing {
            if !held.conflicts(context, mode, intent) {
                continue;
            }

            if let Some(name) = names.iter().find(|name| held.includes(name)) {
                let what = format!("`{name}` is already held by an enclosing `run`");
                let error = Error::new(ErrorKind::AlreadyHeld, what);
                return Err(error.with_lock(names, &context.display));
            }
        }
        Ok(())
    });

    // Outside any `run`, the task-local is not set.
    checked.unwrap_or(Ok(()))
}

/// Returns `true` if a held lock blocks a nested request. A nested reader could wait behind a
/// writer that waits for the outer reader, and nested permits can deadlock likewise. A single
/// attempt cannot deadlock, and the store rejects other kinds of lock.
fn conflicts(held: &Mode, requested: &Mode, intent: Intent) -> bool {
    match (held, requested) {
        (held, requested) if held.kind() != requested.kind() => false,
        (Mode::Owned(held), Mode::Owned(requested)) => held != requested,
        (Mode::Shared, Mode::Shared) | (Mode::Permits { .. }, Mode::Permits { .. }) => {
            intent == Intent::Waiting
        }
        _ => true,
    }
}

/// Runs work under a guard.
pub(crate) async fn run<F, Fut, T>(guard: Guard, work: F) -> Result<T, Error>
where
    F: FnOnce(Held) -> Fut,
    Fut: Future<Output = T>,
{
    let held = guard.held();
    let work = || work(held.clone());
    let here = vec![guard.begin_work()];

    match scoped(here, work, || held.loss(), held.lost()).await {
        Ok(output) => finish(guard, output).await,
        // Dropping the guard releases any remaining lease in the background.
        Err(reason) => Err(guard.loss_error(reason)),
    }
}

impl Guard {
    /// Keeps what remains of a lost lease until this guard is released or dropped, as scoped work
    /// does, for a caller that stops its work itself. Check validity after this call.
    #[doc(hidden)]
    pub fn defer_release_on_loss(&self) {
        self.cell.work.begin();
    }
}

/// Releases the lock after scoped work, failing if it was lost.
pub(crate) async fn finish<T>(guard: Guard, output: T) -> Result<T, Error> {
    // The lease may have expired during the last poll of the work.
    guard.check_live()?;

    let age = guard.age();
    let held = guard.held();
    let error =
        |reason| Error::lost(reason, Some(age)).with_lock(held.names(), &held.context.display);

    let released = release::release(guard).await;
    check_released(released, std::slice::from_ref(&held), error).await?;
    Ok(output)
}

/// Runs `work` with `here` recorded as held, until it finishes or the lock is lost.
///
/// The order of the steps is a contract, which [`Mutex::run`](crate::Mutex::run) documents.
pub(crate) async fn scoped<Fut: Future>(
    here: Vec<ScopedLock>,
    work: impl FnOnce() -> Fut,
    state: impl Fn() -> Option<LossReason>,
    lost: impl Future<Output = LossReason>,
) -> Result<Fut::Output, LossReason> {
    let enclosing = around(&here);
    // This is dropped after the work, and before the caller's guard.
    let mut interruption = Interruption { locks: here, is_suspended: false };

    // Create the future inside the scope too. It is dropped before any release.
    let scoped = HELD_HERE.scope(enclosing, async { work().await });
    rt::pin!(scoped);
    rt::pin!(lost);

    poll_fn(|cx| {
        // Check the clock first: after a process pause, the work must not run even if the loss
        // timer is late.
        if let Some(reason) = state() {
            return Poll::Ready(Err(reason));
        }
        if let Poll::Ready(reason) = lost.as_mut().poll(cx) {
            return Poll::Ready(Err(reason));
        }

        // A panic skips the second assignment.
        interruption.is_suspended = false;
        let poll = scoped.as_mut().poll(cx);
        interruption.is_suspended = poll.is_pending();
        poll.map(Ok)
    })
    .await
}

/// Works like [`scoped`] for blocking work, which cannot be cancelled on loss.
#[cfg(feature = "blocking")]
pub(crate) fn scoped_blocking<T>(here: &[ScopedLock], work: impl FnOnce() -> T) -> T {
    HELD_HERE.sync_scope(around(here), work)
}

/// Appends `here` to the locks of the enclosing scopes.
fn around(here: &[ScopedLock]) -> Vec<ScopedLock> {
    let mut around = HELD_HERE.try_with(Clone::clone).unwrap_or_default();
    around.extend_from_slice(here);
    around
}
