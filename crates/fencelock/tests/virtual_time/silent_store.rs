//! A wait that ends while its store is silent reports an outage, and not a busy lock.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Error,
    testing::{Fault, FaultyStore, MemoryStore},
};
use tokio::time::sleep;

use crate::{
    busy_lock::BusyLock,
    primitives::{NAME, Primitive, millis, secs},
};

/// This ends before a waiter's first heartbeat.
const WAIT: Duration = secs(8);

/// Waits behind another client, while `fault` affects each request after the first second.
async fn error_of_wait(primitive: Primitive, fault: Fault) -> Error {
    let faulty = FaultyStore::new(MemoryStore::new());
    let client = Client::with_store(Arc::new(faulty.clone()));
    let other = Client::with_store(Arc::new(faulty.inner().new_client()));
    let _hold = primitive.hold(&other).await;

    let (result, ()) = tokio::join!(primitive.compete(&client, WAIT), async {
        sleep(secs(1)).await;
        faulty.inject_all(Some(fault));
    });
    result.err().expect("the lock is held")
}

#[tokio::test(start_paused = true)]
async fn silent_store_is_an_outage_for_every_primitive() {
    for primitive in Primitive::ALL {
        let error = error_of_wait(primitive, Fault::LostRequest).await;

        assert!(!error.is_wait_expired(), "{primitive:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_store_is_busy_for_every_primitive() {
    for primitive in Primitive::ALL {
        let error = error_of_wait(primitive, Fault::Pass).await;

        assert!(error.is_wait_expired(), "{primitive:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn silent_store_is_an_outage_behind_another_call_of_the_same_client() {
    let lock = BusyLock::new().await;
    let mutex = lock.client.mutex(NAME);
    let _first = tokio::spawn(async move { mutex.lock().await });
    sleep(millis(100)).await;

    lock.faulty.inject_all(Some(Fault::LostRequest));
    let error = lock.client.mutex(NAME).wait(secs(5)).lock().await.unwrap_err();

    assert!(!error.is_wait_expired(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn slow_store_is_busy() {
    let lock = BusyLock::new().await;
    let mutex = lock.client.mutex(NAME).wait(WAIT);
    let call = tokio::spawn(async move { mutex.lock().await });
    sleep(millis(100)).await;

    lock.faulty.inject_all(Some(Fault::HoldReply));
    while !call.is_finished() {
        sleep(millis(700)).await;
        lock.faulty.resume();
    }

    let error = call.await.unwrap().unwrap_err();
    assert!(error.is_wait_expired(), "{error}");
}
