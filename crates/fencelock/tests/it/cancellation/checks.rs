//! Checks that a cancelled operation on a real store left nothing behind.
//!
//! The timeout is far below the one-minute TTL and the ten-second heartbeat, so neither can hide a
//! missing cleanup.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use fencelock::{Client, Released, admin::Inspection};
use tokio::sync::Notify;

pub(crate) const TTL: Duration = Duration::from_secs(60);
pub(crate) const SOON: Duration = Duration::from_secs(5);
/// A future that is not woken within this time is assumed to be blocked on another client.
pub(crate) const QUIET: Duration = Duration::from_millis(25);
pub(crate) const MAX_POLLS: usize = 14;

/// A waker that signals a `Notify`.
pub(crate) struct Woken(pub(crate) Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

pub(crate) type Subject<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Polls a future a limited number of times, waiting for a wakeup or [`QUIET`] in between, then
/// drops it. Returns `true` if it completed.
pub(crate) async fn poll_then_drop(
    mut subject: Subject<'_>,
    polls: usize,
    mut before: impl AsyncFnMut(usize),
) -> bool {
    let woken = Arc::new(Woken(Notify::new()));
    let waker = Waker::from(Arc::clone(&woken));
    for poll in 0..polls {
        before(poll).await;
        if subject.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Ready(()) {
            return true;
        }
        let _quiet = tokio::time::timeout(QUIET, woken.0.notified()).await;
    }
    false
}

pub(crate) async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(SOON, future)
        .await
        .unwrap_or_else(|_| panic!("timed out after {SOON:?}: {what}"))
}

/// Waits until a held lock has `count` waiters.
pub(crate) async fn until_waiting(client: &Client, name: &str, count: u32, what: &str) {
    let waiting = async {
        loop {
            match client.inspect(name).await.expect("the store replies") {
                Inspection::Held(holder) if holder.waiting == count => return,
                _ => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    };
    soon(&format!("{count} waiters are queued: {what}"), waiting).await;
}

/// Asserts that `other` can acquire `names` promptly and that `own` is drained.
pub(crate) async fn assert_free(own: &Client, other: &Client, names: &[&str], what: &str) {
    for name in names {
        let mutex = other.mutex(*name).ttl(TTL);
        let guard = soon(&format!("the lock is free: {what}"), mutex.lock()).await.unwrap();
        until_waiting(other, name, 0, what).await;
        assert_eq!(guard.release().await, Released::Held, "{what}");
    }
    until_drained(own, what).await;
}

/// Waits until `client` has no leases, waiters or pending releases.
pub(crate) async fn until_drained(client: &Client, what: &str) {
    let is_done = || {
        let shown = format!("{client:?}");
        ["leases: 0", "pending: 0", "queues: 0", "routes: 0"]
            .iter()
            .all(|none| shown.contains(none))
    };
    let done = async {
        while !is_done() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    soon(&format!("the client is drained: {what}: {client:?}"), done).await;
}
