//! `TestStore::disconnect` and `reconnect` start and end an outage for one client.

use fencelock::{LossReason, testing::TestStore};
use tokio::time::sleep;

use crate::primitives::{NAME, Primitive, is_free, millis, secs, timed};

#[tokio::test(start_paused = true)]
async fn waiting_call_fails_at_its_limit_and_succeeds_after_reconnect() {
    let store = TestStore::new();
    let locks = store.client();
    let mutex = locks.mutex(NAME).wait(secs(20));
    mutex.lock().await.unwrap().release().await;
    store.disconnect(&locks);
    let (result, took) = timed(mutex.lock()).await;
    assert_eq!((result.unwrap_err().is_unavailable(), took), (true, secs(20)));
    store.reconnect(&locks);
    assert!(mutex.lock().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn short_outage_keeps_every_primitive() {
    for primitive in Primitive::ALL {
        let store = TestStore::new();
        let locks = store.client();
        let hold = primitive.hold(&locks).await;
        store.disconnect(&locks);
        sleep(secs(22)).await;
        store.reconnect(&locks);
        sleep(secs(100)).await;
        assert!(hold.release().await, "{primitive:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_loses_before_another_client_acquires() {
    let store = TestStore::new();
    let (first, second) = (store.client(), store.client());
    let guard = first.mutex(NAME).lock().await.unwrap();
    store.disconnect(&first);
    let rival = second.mutex(NAME);
    let (lost, (granted, took)) = tokio::join!(timed(guard.lost()), timed(rival.lock()));
    assert_eq!(lost, (LossReason::Expired, millis(29_701)));
    assert!(granted.is_ok());
    assert!((secs(30)..millis(30_010)).contains(&took), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn disconnected_waiter_gets_no_hand_off() {
    let store = TestStore::new();
    let (first, second) = (store.client(), store.client());
    let guard = first.mutex(NAME).lock().await.unwrap();
    let mutex = second.mutex(NAME);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    sleep(secs(1)).await;
    store.disconnect(&second);
    guard.release().await;
    sleep(secs(60)).await;
    assert!(!waiter.is_finished());
    store.reconnect(&second);
    assert!(waiter.await.unwrap().unwrap().is_valid());
}

#[tokio::test(start_paused = true)]
async fn dropped_guard_is_released_after_reconnect() {
    let store = TestStore::new();
    let (first, second) = (store.client(), store.client());
    let guard = first.mutex(NAME).lock().await.unwrap();
    store.disconnect(&first);
    drop(guard);
    sleep(secs(5)).await;
    assert!(!is_free(&second).await);
    store.reconnect(&first);
    sleep(secs(1)).await;
    assert!(is_free(&second).await);
}

#[tokio::test(start_paused = true)]
async fn close_gives_up_after_two_seconds() {
    let store = TestStore::new();
    let locks = store.client();
    let _guard = locks.mutex(NAME).lock().await.unwrap();
    store.disconnect(&locks);
    let (closed, took) = timed(locks.try_close()).await;
    assert_eq!((closed.unwrap_err().len(), took), (1, secs(2)));
}

#[test]
#[should_panic(expected = "must come from `client` on this `TestStore`")]
fn client_of_another_store_panics() {
    TestStore::new().disconnect(&TestStore::new().client());
}
