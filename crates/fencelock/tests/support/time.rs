//! Durations, runtimes, and ways to wait for a condition or poll a future.

use std::{
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use fencelock_testkit::{eventually, process::poll_interval};
use tokio::runtime::{Builder, Runtime};

/// The limit for anything that should happen promptly. It is shorter than the default TTL, so an
/// expiry cannot hide a missing release.
pub(crate) const TIMEOUT: Duration = secs(20);
/// The limit for work that is slow on a loaded machine.
pub(crate) const LONG_TIMEOUT: Duration = secs(60);

/// The TTL in a test that waits for a renewal or an expiry in real time. A renewal gets only a
/// sixth of the TTL, so a loaded machine can lose a shorter lease.
pub(crate) const SHORT_TTL: Duration = secs(3);

pub(crate) const fn millis(n: u64) -> Duration {
    Duration::from_millis(n)
}

pub(crate) const fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// Creates a single-threaded runtime.
pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Creates a runtime whose tasks run on one background thread.
pub(crate) fn background_runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// Waits until `done` returns `true`. Panics after [`TIMEOUT`].
pub(crate) async fn until(what: &str, mut done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {what}");
        tokio::time::sleep(poll_interval(start)).await;
    }
}

/// Works like [`until`], for a condition that sends requests.
pub(crate) async fn until_async(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !done().await {
            tokio::time::sleep(millis(5)).await;
        }
    };
    let result = tokio::time::timeout(TIMEOUT, poll).await;
    assert!(result.is_ok(), "timed out waiting until {what}");
}

/// Works like [`until`], but blocks the thread.
pub(crate) fn until_blocking(what: &str, done: impl Fn() -> bool) {
    eventually(TIMEOUT, what, done);
}

/// Awaits `future`. Panics after [`TIMEOUT`].
pub(crate) async fn within<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future).await.expect("the future completes in time")
}

/// Polls `future` once and returns its output if it is ready.
pub(crate) fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Polls `future` once, so that it takes its position, and returns it unfinished.
pub(crate) async fn started<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(
        fencelock::store::rt::once(future.as_mut()).await.is_none(),
        "the future completed on its first poll"
    );
    future
}
