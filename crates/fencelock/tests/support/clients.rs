//! Shorthands for common calls on a client of any store.

use std::time::Duration;

use fencelock::{Attempt, Client, Guard, LockName, Mutex, admin::Inspection};

use crate::support::millis;

pub(crate) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a valid name")
}

/// Creates a client with the default settings.
pub(crate) fn client_at(url: impl AsRef<str>) -> Client {
    Client::builder(url).build().expect("a valid URL")
}

/// Acquires a lock that must be free.
pub(crate) async fn take(mutex: Mutex) -> Guard {
    match mutex.try_lock().await.expect("the store replies") {
        Attempt::Granted(guard) => guard,
        Attempt::Busy(busy) => panic!("expected a free lock: {busy:?}"),
    }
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
