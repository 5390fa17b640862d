//! Watches the shutdown condition of a blocking `lead_until`.

use std::{
    future::poll_fn,
    panic,
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    task::Poll,
    thread,
    time::Duration,
};

use fencelock_store::{fork, rt};

use crate::{
    lease::LeaseCell,
    types::{Error, ErrorKind},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until `shutdown` returns `true`. Every poll calls it, so the result is never stale.
pub(super) async fn requested(mut shutdown: impl FnMut() -> bool) {
    loop {
        let check = poll_fn(|_| if shutdown() { Poll::Ready(()) } else { Poll::Pending });
        if rt::timeout(CHECK_INTERVAL, check).await.is_some() {
            return;
        }
    }
}

/// Runs `term` while another thread revokes `cell` once `shutdown` returns `true`. Also returns
/// whether that happened.
pub(super) fn watching<T>(
    mut shutdown: impl FnMut() -> bool + Send,
    cell: &LeaseCell,
    term: impl FnOnce() -> T,
) -> Result<(T, bool), Error> {
    thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();

        let starting = fork::delay();
        let thread_main = move || {
            drop(starting);
            let was_requested = watch(&mut shutdown, cell, &ended);
            fork::delay_until_thread_ends();
            was_requested
        };

        let builder = thread::Builder::new().name("fencelock-shutdown".to_owned());
        let watcher = builder.spawn_scoped(scope, thread_main).map_err(|error| {
            let what = format!("failed to start the thread that watches for a shutdown: {error}");
            Error::new(ErrorKind::Internal, what)
        })?;

        let output = term();
        drop(running);

        match watcher.join() {
            Ok(was_requested) => Ok((output, was_requested)),
            Err(payload) => panic::resume_unwind(payload),
        }
    })
}

/// Revokes `cell` once `shutdown` returns `true`. Returns `false` if the term ends first.
fn watch(shutdown: &mut impl FnMut() -> bool, cell: &LeaseCell, ended: &Receiver<()>) -> bool {
    while ended.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if shutdown() {
            cell.set_revoked();
            return true;
        }
    }
    false
}
