//! `TestStore::lose` makes a held lock lost at once.

use std::future::pending;

use fencelock::{LossReason, blocking, testing::TestStore};
use futures_util::FutureExt;
use tokio::{task::yield_now, time::sleep};

use crate::primitives::{NAME, Primitive, is_free, secs, timed};

#[tokio::test(start_paused = true)]
async fn every_primitive_is_invalid_and_free() {
    for primitive in Primitive::ALL {
        let store = TestStore::new();
        let (first, second) = (store.client(), store.client());
        let hold = primitive.hold(&first).await;
        assert!(store.lose(NAME), "{primitive:?}");
        assert!(!hold.is_valid(), "{primitive:?}");
        assert_eq!(hold.lost().now_or_never(), Some(LossReason::ExpiredAtStore), "{primitive:?}");
        assert!(is_free(&second).await, "{primitive:?}");
        assert!(!hold.release().await, "{primitive:?}");
        assert!(primitive.compete(&second, secs(0)).await.is_ok(), "{primitive:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn run_is_cancelled_and_the_waiter_keeps_the_lock() {
    let store = TestStore::new();
    let first = store.client();
    for rival in [first.clone(), store.client()] {
        let mutex = first.mutex(NAME);
        let holder = tokio::spawn(async move { mutex.run(|_| pending::<()>()).await });
        yield_now().await;
        let waiter = tokio::spawn(async move { rival.mutex(NAME).lock().await });
        sleep(secs(5)).await;
        store.lose(NAME);
        let ((cancelled, granted), took) = timed(async { (holder.await, waiter.await) }).await;
        assert!(cancelled.unwrap().unwrap_err().is_lost());
        assert_eq!(took, secs(0));
        sleep(secs(100)).await;
        assert_eq!(granted.unwrap().unwrap().release().await, fencelock::Released::Held);
    }
}

#[tokio::test(start_paused = true)]
async fn all_shared_holders_lose_and_other_names_do_not() {
    let store = TestStore::new();
    let clients = [store.client(), store.client()];
    let unrelated = clients[0].mutex("unrelated").lock().await.unwrap();
    let mut readers = Vec::new();
    for client in clients.iter().cycle().take(50) {
        readers.push(client.rwlock(NAME).read().await.unwrap());
    }
    store.lose(NAME);
    assert!(readers.iter().all(|reader| !reader.is_valid()));
    assert!(unrelated.is_valid());
}

#[tokio::test(start_paused = true)]
async fn lease_without_a_guard_is_freed() {
    let store = TestStore::new();
    let locks = store.client();
    assert!(!store.lose(NAME));
    let ticket = locks.mutex(NAME).lock().await.unwrap().detach().await.unwrap();
    assert!(store.lose(NAME));
    assert!(locks.adopt(ticket).await.unwrap_err().is_lost());
}

#[tokio::test(start_paused = true)]
async fn disconnected_holder_loses() {
    let store = TestStore::new();
    let locks = store.client();
    let guard = locks.mutex(NAME).lock().await.unwrap();
    store.disconnect(&locks);
    assert!(store.lose(NAME));
    assert!(!guard.is_valid());
}

#[test]
fn blocking_work_sees_the_loss() {
    let store = TestStore::new();
    let locks = blocking::Client::new(store.client()).unwrap();
    let result = locks.mutex(NAME).run(|held| {
        store.lose(NAME);
        assert!(!held.is_valid());
    });
    assert!(result.unwrap_err().is_lost());
}

#[test]
#[should_panic(expected = "cannot lose this lock")]
fn invalid_name_panics() {
    TestStore::new().lose("");
}
