//! Sets do not block each other forever, nor the users of their free names for long.

use std::cell::Cell;

use fencelock::{Client, Wait, admin::Inspection};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::support::{LONG_TIMEOUT, TestStore, millis, take, until_async, waiting, within};

/// Drives `tasks` until `name` has `count` waiters.
async fn queue(tasks: impl Future, client: &Client, name: &str, count: u32) {
    let queued = until_async("the sets are queued", async || waiting(client, name).await == count);
    tokio::select! {
        _ = tasks => panic!("a set was granted a held name"),
        () = queued => {}
    }
}

async fn sets_queued_on_different_names_are_all_served(client: &Client) {
    let both = client.mutexes(["both:a", "both:b"]);
    let two = || Box::pin(join_all([(); 2].map(|()| both.run(|_| async {}))));
    let (mut early, mut late) = (two(), two());
    let second = take(client.mutex("both:b")).await;
    queue(&mut early, client, "both:b", 2).await;
    let first = within(client.mutex("both:a").lock()).await.unwrap();
    // Unpolled, the early sets stay in the other queue.
    queue(&mut late, client, "both:a", 2).await;
    tokio::join!(first.release(), second.release());
    let (early, late) = within(async { tokio::join!(early, late) }).await;
    assert!(early.iter().chain(&late).all(Result::is_ok));
}

async fn all_of_is_served_among_busy_sets(client: &Client) {
    let (is_served, transfers) = (Cell::new(false), Cell::new(0));
    // Two tasks on each pair keep all four names busy at every moment.
    let pairs = [["a", "b"], ["a", "b"], ["c", "d"], ["c", "d"]];
    let small = join_all(pairs.map(async |pair| {
        while !is_served.get() {
            client.mutexes(pair).run(|_| sleep(millis(40))).await.unwrap();
            transfers.set(transfers.get() + 1);
        }
    }));
    let large = async {
        until_async("the pairs are busy", async || transfers.get() > 4).await;
        let all = client
            .all_of(["a", "b", "c", "d"].map(|it| client.mutex(it).into()))
            .wait(LONG_TIMEOUT);
        let result = all.run(|_| async {}).await;
        is_served.set(true);
        result.unwrap();
    };
    tokio::join!(small, large);
}

async fn waiting_set_gives_its_free_name_back(client: &Client) {
    let first = take(client.mutex("free:a")).await;
    let _second = take(client.mutex("free:b")).await;
    // A reservation that only expired would outlast the test.
    let both = client.mutexes(["free:a", "free:b"]).ttl(LONG_TIMEOUT).claim(LONG_TIMEOUT);
    let mut set = Box::pin(both.lock());
    queue(&mut set, client, "free:a", 1).await;
    first.release().await;
    queue(&mut set, client, "free:b", 1).await;
    let free = client.mutex("free:a");
    tokio::select! {
        _ = set => panic!("the set was granted a held name"),
        guard = within(free.lock()) => drop(guard.unwrap()),
    }
}

async fn reservation_is_not_reported_as_a_hold(client: &Client) {
    let (first, mutex) = (take(client.mutex("kept:a")).await, client.mutex("kept:a"));
    let busy = async || {
        let error = mutex.try_lock().await.expect_err("the name is not free");
        error.holder().expect("the name is busy").clone()
    };
    let holder = busy().await;
    assert!(!holder.reserved && holder.since.is_some(), "{holder:?}");
    let both = client.mutexes(["kept:a", "kept:b"]).ttl(LONG_TIMEOUT).claim(LONG_TIMEOUT);
    let _set = both.enqueue().await.unwrap();
    first.release().await;
    let Inspection::Held(shown) = client.inspect("kept:a").await.unwrap() else { panic!("free") };
    for holder in [busy().await, shown] {
        assert!(holder.reserved && holder.since.is_none(), "{holder:?}");
    }
    let error = mutex.wait(Wait::Never).lock().await.unwrap_err().to_string();
    assert!(error.contains("reserved for a waiter") && !error.contains("held"), "{error}");
}

async fn sets_make_progress(store: TestStore) {
    let client = &store.tolerant_client();
    sets_queued_on_different_names_are_all_served(client).await;
    all_of_is_served_among_busy_sets(client).await;
    reservation_is_not_reported_as_a_hold(client).await;
    waiting_set_gives_its_free_name_back(client).await;
}

#[tokio::test]
async fn sets_make_progress_on_each_store() {
    join_all(TestStore::all().into_iter().map(sets_make_progress)).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn sets_make_progress_needs_postgres() {
    sets_make_progress(TestStore::postgres()).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn sets_make_progress_needs_pgbouncer() {
    sets_make_progress(TestStore::pgbouncer()).await;
}

#[tokio::test(start_paused = true)]
async fn set_behind_a_long_holder_hardly_delays_the_users_of_its_other_name() {
    let client = TestStore::memory().client();
    let _leader = client.mutex("b").lock().await.unwrap();
    let (both, other) = (client.mutexes(["a", "b"]), client.mutex("a").wait(millis(150)));
    let traffic = async {
        for _ in 0..3_000 {
            other.run(|_| sleep(millis(100))).await.unwrap();
        }
    };
    tokio::select! {
        () = traffic => {}
        _ = both.lock() => panic!("the set was granted a held name"),
    }
}

#[tokio::test(start_paused = true)]
async fn sets_behind_a_busy_name_hardly_delay_the_users_of_their_other_name() {
    for busy in ["a", "c"] {
        let client = TestStore::memory().client();
        let repeat = async |(mutex, hold): (fencelock::Mutex, u64)| {
            while mutex.run(|_| sleep(millis(hold))).await.is_ok() {}
        };
        let load = [vec![(client.mutex(busy), 300); 3], vec![(client.mutexes(["b", busy]), 10); 5]];
        let traffic = async {
            for _ in 0..300 {
                client.mutex("b").wait(millis(200)).run(|_| sleep(millis(50))).await.unwrap();
                sleep(millis(37)).await;
            }
        };
        tokio::select! {
            biased;
            () = traffic => {}
            _ = join_all(load.concat().into_iter().map(repeat)) => panic!("the load failed"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn set_whose_reservation_expired_gives_up_its_other_names() {
    let client = TestStore::memory().client();
    let (first, second) = (take(client.mutex("a")).await, take(client.mutex("b")).await);
    let both = client.mutexes(["a", "b"]);
    let mut set = Box::pin(both.lock());
    timeout(millis(5), &mut set).await.unwrap_err();
    first.release().await;
    timeout(millis(5), &mut set).await.unwrap_err();
    // The set does not run until `a` has expired and `b` is reserved for it.
    sleep(millis(4_000)).await;
    second.release().await;
    drop(timeout(millis(500), set).await.unwrap().unwrap());
}
