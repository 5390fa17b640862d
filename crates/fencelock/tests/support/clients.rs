//! Shorthands for common calls on a client of any store.

use std::time::Duration;

use fencelock::{
    Client, Error, ErrorKind, Guard, LockName, Mutex, admin::Inspection, config::ClientBuilder,
};

use crate::support::{TIMEOUT, millis, until_async};

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a valid name")
}

/// Creates a client with the default settings.
pub(crate) fn client_at(url: impl AsRef<str>) -> Client {
    Client::builder(url).build().expect("a valid URL")
}

/// Prepares a client whose requests do not time out on a loaded machine.
pub(crate) fn tolerant_builder(url: impl AsRef<str>) -> ClientBuilder {
    Client::builder(url).request_timeout(TIMEOUT).connect_timeout(TIMEOUT)
}

/// Connects within [`TIMEOUT`], however short the client's request timeout is.
///
/// Use it before injecting a fault, so that a slow set-up cannot fail a test of that timeout.
pub(crate) async fn until_connected(client: &Client) {
    until_async("the client connects", async || client.connect_now().await.is_ok()).await;
}

/// Works like [`until_connected`], and also loads the scripts that acquire and release a mutex.
pub(crate) async fn connect_and_load_scripts(client: &Client) {
    until_connected(client).await;

    let mutex = client.mutex("loads the scripts").wait(TIMEOUT);
    let _ = mutex.lock().await.expect("the store replies").release().await;
}

/// Acquires a lock that must be free.
pub(crate) async fn take(mutex: Mutex) -> Guard {
    mutex.try_lock().await.expect("the lock is free")
}

/// Returns the guard of a single attempt, or `None` if the lock was busy. Panics on a failure.
#[track_caller]
pub(crate) fn unless_busy<G>(attempt: Result<G, Error>) -> Option<G> {
    match attempt {
        Ok(guard) => Some(guard),
        Err(error) if error.kind() == ErrorKind::Busy => None,
        Err(error) => panic!("the attempt failed: {error:?}"),
    }
}

/// Returns the error of a call that must fail. Panics if the lock was granted or busy.
#[track_caller]
pub(crate) fn failure_of<G>(attempt: Result<G, Error>) -> Error {
    let Err(error) = attempt else { panic!("the lock was granted") };
    assert!(!error.is_busy(), "{error}");
    error
}

pub(crate) async fn is_free(client: &Client, name: &str) -> bool {
    matches!(client.inspect(name).await, Ok(Inspection::Free { .. }))
}

/// Waits until `name` is free. Panics after `limit`.
pub(crate) async fn until_free(client: &Client, name: &str, limit: Duration) {
    let end = std::time::Instant::now() + limit;
    while !is_free(client, name).await {
        assert!(std::time::Instant::now() < end, "`{name}` is still held after {limit:?}");
        tokio::time::sleep(millis(2)).await;
    }
}

/// Returns the length of the store's queue for a held name.
pub(crate) async fn waiting(client: &Client, name: &str) -> u32 {
    match client.inspect(name).await.unwrap() {
        Inspection::Held(holder) => holder.waiting,
        other => panic!("`{name}` is not held: {other:?}"),
    }
}
