//! A task that stops running, or whose lock was force-released, does not hold up other tasks.
//!
//! Each wait here is much shorter than the TTL and than the queue's heartbeat allows for.

use std::{cell::Cell, sync::mpsc, thread, time::Duration};

use fencelock::{
    Client,
    config::Renew,
    registry::{Registry, RegistrySettings},
    store::rt,
};

use crate::support::{LONG_TIMEOUT, TestStore, started, until, until_async, waiting};

const WAIT: Duration = Duration::from_secs(20);
const TTL: Duration = Duration::from_secs(600);
const CLAIM: Duration = Duration::from_secs(2);

#[tokio::test]
async fn blocked_runtime_at_the_head_delays_other_runtimes_by_one_claim() {
    // A wait of two claims ends before a second one could, and leaves a margin for a busy machine.
    let claim = 2 * CLAIM;
    for store in TestStore::with_queue() {
        let (client, holder) = (store.tolerant_client(), store.tolerant_client());
        let guard = holder.mutex("job").lock().await.unwrap();
        let mutex = client.mutex("job").ttl(TTL).claim(claim);
        let ((blocked, is_blocked), (resume, resumed)) = (mpsc::channel(), mpsc::channel::<()>());
        let stalled = mutex.clone();
        let worker = thread::spawn(move || {
            rt::block_on(async {
                for mutex in vec![stalled; 500] {
                    tokio::spawn(async move { mutex.run(|_| async {}).await });
                }
                until_async("the head waits", async || waiting(&client, "job").await == 1).await;
                blocked.send(()).unwrap();
                let _ = resumed.recv();
            });
        });
        is_blocked.recv().unwrap();
        guard.release().await;
        mutex.wait(2 * claim).run(|_| async {}).await.unwrap();
        drop(resume);
        worker.join().unwrap();
    }
}

#[tokio::test]
async fn unpolled_followers_are_skipped_and_served_when_polled_again() {
    for store in TestStore::with_queue() {
        let mutex = store.tolerant_client().mutex("job").ttl(TTL);
        let guard = mutex.lock().await.unwrap();
        let deadline = guard.deadline();
        let mut parked = Vec::new();
        for _ in 0..500 {
            parked.push(started(mutex.run(|_| async {})).await);
        }
        // The release passes the lease on only if fencing tokens are reserved. The request that
        // reserves them also renews the lease.
        until("fencing tokens are reserved", || guard.deadline() > deadline).await;
        guard.release().await;
        mutex.clone().wait(WAIT).run(|_| async {}).await.unwrap();
        for result in futures_util::future::join_all(parked).await {
            result.unwrap();
        }
    }
}

#[tokio::test]
async fn unpolled_requests_do_not_fill_the_window_or_a_local_queue() {
    let store = TestStore::redis("native");
    let client = store.tolerant_client();
    client.connect_now().await.unwrap();
    let mut parked = Vec::new();
    for index in 0..2_000 {
        let (mutex, lock) = (client.mutex(format!("job:{index}")), client.rwlock("shared"));
        let both = async move { tokio::join!(mutex.lock(), lock.read()) };
        parked.push(started(both).await);
    }
    client.mutex("free").wait(WAIT).run(|_| async {}).await.unwrap();
    client.rwlock("shared").wait(WAIT).read().await.unwrap().release().await;
}

#[tokio::test]
async fn force_released_guard_does_not_block_its_client() {
    for store in TestStore::with_queue() {
        for renewal in [Renew::Auto, Renew::Manual] {
            let mutex = store.tolerant_client().mutex("job").ttl(TTL).renewal(renewal);
            let _hung = mutex.lock().await.unwrap();
            let next = mutex.clone().wait(WAIT);
            let waiter = started(next.lock()).await;
            store.tolerant_client().danger().force_release("job").await.unwrap();
            waiter.await.unwrap().release().await;
        }
    }
}

#[tokio::test]
async fn registry_passes_a_force_released_guard_and_an_unpolled_head() {
    for store in [TestStore::redis("native"), TestStore::redis("plain"), TestStore::sqlite()] {
        let settings = RegistrySettings::default().expire_after(TTL);
        let lock = Registry::new(store.tolerant_client(), "orders", settings).obtain("42");
        let _hung = lock.lock().await.unwrap();
        let _parked = started(lock.lock_within(LONG_TIMEOUT)).await;
        store.tolerant_client().danger().force_release("orders:42").await.unwrap();
        let runs = (0..10).map(|_| lock.run_within(WAIT, |_| async {}));
        for result in futures_util::future::join_all(runs).await {
            result.unwrap();
        }
    }
}

#[tokio::test]
async fn error_states_the_age_of_a_holder_that_the_store_has_not_confirmed() {
    let store = TestStore::redis("native");
    let mutex = store.tolerant_client().mutex("job").ttl(TTL).renewal(Renew::Manual);
    let _hung = mutex.lock().await.unwrap();
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let error = mutex.clone().wait(Duration::from_millis(10)).lock().await.unwrap_err();
    assert!(error.to_string().contains("last confirmed"), "{error}");
}

#[tokio::test]
async fn stalled_waiters_are_withdrawn_from_the_store_and_served_later() {
    for store in TestStore::with_queue() {
        // One claim of this length would outlast the wait.
        let semaphore = |client: Client| client.semaphore("job", 1).ttl(TTL).claim(LONG_TIMEOUT);
        let (stalled, other) =
            (semaphore(store.tolerant_client()), semaphore(store.tolerant_client()));
        let permit = other.acquire().await.unwrap();
        let runs = Cell::new(0);
        let run = |_| stalled.run(|_| async { runs.set(runs.get() + 1) });
        let mut parked = futures_util::future::join_all((0..20).map(run));
        let observer = store.tolerant_client();
        let queued =
            until_async("the waiters are queued", async || waiting(&observer, "job").await == 16);
        assert!(rt::first(&mut parked, queued).await.is_none());
        permit.release().await;
        let permit = other.clone().wait(WAIT).acquire().await.unwrap();
        // A hand-off that arrived before the withdrawal must not be used now.
        let resumed = tokio::time::timeout(Duration::from_millis(500), &mut parked).await;
        assert!(resumed.is_err() && runs.get() == 0);
        permit.release().await;
        parked.await.into_iter().collect::<Result<(), _>>().unwrap();
    }
}

#[tokio::test]
async fn registry_error_states_the_whole_wait() {
    let lock = fencelock::connect("memory:").await.unwrap().registry("orders").obtain("42");
    let _guard = lock.lock().await.unwrap();
    let error = lock.lock_within(Duration::from_secs(1)).await.unwrap_err().to_string();
    let waited = error.split_once("within ").and_then(|(_, rest)| rest.split_once("s:"));
    assert!(waited.unwrap().0.parse::<f64>().is_ok_and(|seconds| seconds >= 1.0), "{error}");
}
