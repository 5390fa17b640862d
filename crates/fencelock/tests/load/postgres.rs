//! Contention on PostgreSQL keeps its order, logs no errors and needs few connections.

use std::cell::{Cell, RefCell};

use fencelock::Client;
use fencelock_testkit::Proxy;
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::support::{LONG_TIMEOUT, TestStore, millis, until_async, waiting};

const CLIENTS: u32 = 6;
const ROUNDS: u32 = 4;
const NAMES: usize = 100;
const WAITERS: usize = 4_000;

async fn until_queued(client: &Client, count: u32) {
    until_async("the clients are queued", async || waiting(client, "job").await == count).await;
}

/// Queues the clients in order. Each holds the lock until the others have queued again.
async fn contend(store: TestStore) {
    let (gate, grants, is_held) = (store.tolerant_client(), RefCell::new(vec![]), Cell::new(false));
    let take_turns = async |id: u32| {
        let client = store.tolerant_client();
        let mutex = client.mutex("job").ttl(LONG_TIMEOUT).claim(LONG_TIMEOUT / 2).strict_fifo();
        until_queued(&client, id - 1).await;
        for round in 1..=ROUNDS {
            let guard = mutex.lock().await.unwrap();
            assert!(!is_held.replace(true), "two holders");
            grants.borrow_mut().push((id, guard.fencing_token().unwrap()));
            until_queued(&client, if round == ROUNDS { CLIENTS - id } else { CLIENTS - 1 }).await;
            is_held.set(false);
            guard.release().await;
        }
    };
    let guard = gate.mutex("job").lock().await.unwrap();
    let open = async {
        until_queued(&gate, CLIENTS).await;
        guard.release().await;
    };
    tokio::join!(open, join_all((1..=CLIENTS).map(take_turns)));

    let (order, fencing_tokens): (Vec<_>, Vec<_>) = grants.take().into_iter().unzip();
    assert_eq!(order, (0..ROUNDS).flat_map(|_| 1..=CLIENTS).collect::<Vec<_>>());
    assert!(fencing_tokens.is_sorted_by(|a, b| a < b), "{fencing_tokens:?}");
    let log = store.postgres_server().unwrap().log();
    assert!(!["ERROR", "FATAL", "WARNING"].iter().any(|it| log.contains(it)), "{log}");
}

async fn wait_in_thousands(store: TestStore) {
    let (holder, names) = (store.tolerant_client(), (0..NAMES).map(|it| format!("job:{it}")));
    let mut guards = Vec::new();
    for name in names.clone() {
        guards.push(holder.mutex(name).lock().await.unwrap());
    }
    let port = match &store {
        TestStore::PgBouncer(pooler, _) => pooler.port(),
        _ => store.postgres_server().unwrap().port(),
    };
    let proxy = Proxy::before_stream(port);
    let url = format!("postgres://postgres@{}/postgres", proxy.addr());
    let client = Client::builder(url).request_timeout(LONG_TIMEOUT).build().unwrap();
    let mut tasks = JoinSet::new();
    for name in names.clone().cycle().take(WAITERS) {
        let mutex = client.mutex(name);
        tasks.spawn(async move { mutex.run(|_| async {}).await.unwrap() });
    }
    for name in names {
        until_async("the name has a waiter", async || waiting(&holder, &name).await > 0).await;
    }
    let mut most = proxy.live_connections();
    drop(guards);
    let watch = async {
        while !tasks.is_empty() {
            tokio::time::sleep(millis(5)).await;
            most = most.max(proxy.live_connections());
            std::iter::from_fn(|| tasks.try_join_next()).for_each(Result::unwrap);
        }
    };
    tokio::time::timeout(LONG_TIMEOUT, watch).await.expect("every task gets its lock");
    assert!((1..=3).contains(&most), "{most} connections");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn clients_take_turns_without_logged_errors_needs_postgres() {
    contend(TestStore::postgres()).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn clients_take_turns_without_logged_errors_needs_pgbouncer() {
    contend(TestStore::pgbouncer()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn thousands_of_waiters_use_at_most_three_connections_needs_postgres() {
    wait_in_thousands(TestStore::postgres()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PgBouncer"]
async fn thousands_of_waiters_use_at_most_three_connections_needs_pgbouncer() {
    wait_in_thousands(TestStore::pgbouncer()).await;
}
