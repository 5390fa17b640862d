//! Tests the life cycle of a mutex on every real store.

use std::time::Instant;

use fencelock::{Client, ErrorKind, Released, config::Renew};

use crate::support::{
    SHORT_TTL, TIMEOUT, TestStore, background_runtime, is_free, millis, take, until_free, within,
};

#[tokio::test]
async fn lock_is_renewed_past_its_ttl_and_released() {
    let stores = TestStore::all_variants();
    let each = stores.iter().map(async |store| {
        let client = &store.tolerant_client();
        let what = client.store_display();
        let name = "job";
        // This TTL is long enough for a loaded machine.
        let guard = take(client.mutex(name).ttl(millis(2_000))).await;
        let started = Instant::now();
        while started.elapsed() < millis(4_500) {
            let seen = guard.deadline();
            within(guard.deadline_changed(seen)).await;
            assert!(guard.is_valid(), "{what}: {guard:?}");
        }
        let error = client.mutex(name).try_lock().await.unwrap_err();
        assert!(error.is_busy(), "{what}: {error}");
        assert_eq!(guard.fencing_token().is_some(), client.capabilities().fencing, "{what}");
        assert_eq!(guard.release().await, Released::Held, "{what}");
        assert!(is_free(client, name).await, "{what}");
    });
    futures_util::future::join_all(each).await;
}

#[tokio::test]
async fn sets_tickets_runs_and_drops_work() {
    for store in TestStore::all_variants() {
        let client = &store.tolerant_client();
        let what = client.store_display();
        if client.capabilities().max_names > 1 {
            let set = client.mutexes(["a", "b"]).lock().await.unwrap();
            assert!(!is_free(client, "b").await, "{what}");
            assert_eq!(set.release().await, Released::Held, "{what}");
        }
        let sum = client.mutex("job").run(|held| async move { held.is_valid() }).await.unwrap();
        assert!(sum && is_free(client, "job").await, "{what}");

        drop(take(client.mutex("job").ttl(millis(30_000))).await);
        until_free(client, "job", TIMEOUT).await;

        let guard = take(client.mutex("job").ttl(millis(30_000))).await;
        let token = guard.token();
        let ticket = guard.detach().await.unwrap();
        assert_eq!(ticket.token() != token, client.capabilities().binding, "{what}: unbound");
        let lease = client.lease(ticket.names().clone(), ticket.token());
        assert!(lease.renew(millis(60_000)).await.unwrap() > millis(59_000), "{what}");
        match client.adopt(ticket.clone()).await {
            Ok(guard) => assert_eq!(guard.release().await, Released::Held, "{what}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Unsupported, "{what}: {error}");
                assert_eq!(lease.release().await.unwrap(), Released::Held, "{what}");
            }
        }
        assert!(is_free(client, "job").await, "{what}");
        client.clone().close().await;
        assert!(client.inspect("job").await.unwrap_err().is_closed(), "{what}");
    }
}

#[test]
fn guard_outlives_its_runtime() {
    let stores = TestStore::all_variants();

    std::thread::scope(|scope| {
        for store in &stores {
            let client = store.tolerant_client();
            scope.spawn(move || assert_guard_outlives_its_runtime(&client));
        }
    });
}

fn assert_guard_outlives_its_runtime(client: &Client) {
    let first = background_runtime();
    let guard = first.block_on(take(client.mutex("job").ttl(SHORT_TTL)));
    first.shutdown_timeout(millis(100));

    background_runtime().block_on(async {
        for _ in 0..3 {
            within(guard.deadline_changed(guard.deadline())).await;
            assert!(guard.is_valid(), "{}", client.store_display());
        }
        assert_eq!(guard.release().await, Released::Held, "{}", client.store_display());
    });

    let guard = background_runtime().block_on(take(client.mutex("job").ttl(millis(30_000))));
    drop(guard);
    background_runtime().block_on(until_free(client, "job", TIMEOUT));
}

#[tokio::test]
async fn late_release_does_not_free_the_next_holders_lock() {
    let stores = TestStore::all_variants();
    let each = stores.iter().map(async |store| {
        let client = &store.tolerant_client();
        let what = client.store_display();
        let late = client.mutex("job").ttl(SHORT_TTL).renewal(Renew::Manual);
        let late = late.lock().await.unwrap();

        within(late.lost()).await;
        let next = within(client.mutex("job").lock()).await.unwrap();

        assert_ne!(late.release().await, Released::Held, "{what}");
        assert!(next.is_valid());
        assert_eq!(next.release().await, Released::Held, "{what}");
    });

    futures_util::future::join_all(each).await;
}
