//! Every task of a burst completes, at a fixed number of requests each.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use fencelock::{Client, Error};
use tokio::task::JoinSet;

use crate::support::{LONG_TIMEOUT, TestStore};

const PERMITS: u32 = 20;
const OWNERS: u64 = 100;
/// The shortest interval at which a queued waiter renews its entry.
const HEARTBEAT: Duration = Duration::from_millis(8_750);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Work {
    Names,
    Mutex,
    StrictFifo,
    Reentrant,
    Readers,
    Permits,
}

async fn task(client: Client, work: Work, index: u64, inside: Arc<AtomicU64>) -> Result<(), Error> {
    let name = format!("{work:?}");
    let hold = async |limit: u64| {
        assert!(inside.fetch_add(1, SeqCst) < limit, "too many holders");
        tokio::task::yield_now().await;
        inside.fetch_sub(1, SeqCst);
    };
    match work {
        Work::Names => client.mutex(format!("{name}:{index}")).run(|_| hold(u64::MAX)).await,
        Work::Mutex => client.mutex(name).run(|_| hold(1)).await,
        Work::StrictFifo => client.mutex(name).strict_fifo().run(|_| hold(1)).await,
        Work::Reentrant => {
            let owner = (index % OWNERS).to_string();
            client.reentrant(name, owner).run(|_| hold(u64::MAX)).await
        }
        Work::Permits => client.semaphore(name, PERMITS).run(|_| hold(PERMITS.into())).await,
        Work::Readers => {
            let guard = client.rwlock(name).read().await?;
            hold(u64::MAX).await;
            guard.release().await;
            Ok(())
        }
    }
}

/// Starts `tasks` at once on two clients, and checks that each costs at most `requests_per_task`.
async fn burst(store: &TestStore, work: Work, tasks: u64, requests_per_task: u64) {
    let clients = [store.tolerant_client(), store.tolerant_client()];
    let bystander = clients[0].mutex("bystander").ttl(Duration::from_secs(6));
    // A dialect for permits has no mutexes.
    let bystander = match store {
        TestStore::Redis(_, "redisson-permits") => None,
        _ => Some(bystander.lock().await.unwrap()),
    };
    let (before, inside) = (store.requests(), Arc::default());
    let start = Instant::now();
    let all: JoinSet<_> = (0..tasks)
        .zip(clients.iter().cycle())
        .map(|(index, client)| task(client.clone(), work, index, Arc::clone(&inside)))
        .collect();
    let results =
        tokio::time::timeout(2 * LONG_TIMEOUT, all.join_all()).await.expect("the burst ends");
    results.into_iter().collect::<Result<(), _>>().unwrap();

    // Only with `strict_fifo` do most tasks wait at the store. Their heartbeats follow from the
    // duration of the burst, so there are none unless the machine is slow.
    let rounds = u64::try_from(start.elapsed().as_millis() / HEARTBEAT.as_millis()).unwrap();
    let mean_queue = if work == Work::StrictFifo { tasks / 2 } else { 0 };
    let heartbeats = rounds * mean_queue;

    let requests = store.requests() - before;
    assert!(
        requests <= tasks * requests_per_task + heartbeats,
        "{work:?}: {requests} requests for {tasks} tasks, with {heartbeats} allowed for heartbeats"
    );
    if let Some(bystander) = bystander {
        assert!(bystander.is_valid(), "{work:?}: {bystander:?}");
        bystander.release().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_with_a_queue_complete_every_kind() {
    for store in TestStore::with_queue() {
        burst(&store, Work::Names, 5_000, 2).await;
        burst(&store, Work::Mutex, 5_000, 1).await;
        burst(&store, Work::StrictFifo, 2_500, 6).await;
        burst(&store, Work::Readers, 2_000, 3).await;
        burst(&store, Work::Permits, 2_000, 4).await;
        burst(&store, Work::Reentrant, 1_000, 8).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn every_kind_completes_needs_postgres() {
    let store = TestStore::postgres();
    burst(&store, Work::Names, 5_000, 1).await;
    burst(&store, Work::Mutex, 5_000, 1).await;
    burst(&store, Work::StrictFifo, 500, 6).await;
    burst(&store, Work::Readers, 2_000, 3).await;
    burst(&store, Work::Permits, 1_000, 4).await;
    burst(&store, Work::Reentrant, 300, 8).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PgBouncer"]
async fn every_kind_completes_needs_pgbouncer() {
    let store = TestStore::pgbouncer();
    burst(&store, Work::Names, 5_000, 1).await;
    burst(&store, Work::Readers, 2_000, 3).await;
    // Each hand-off waits for a poll.
    burst(&store, Work::Mutex, 500, 4).await;
    burst(&store, Work::Permits, 300, 40).await;
    burst(&store, Work::StrictFifo, 40, 40).await;
    burst(&store, Work::Reentrant, 40, 40).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_completes_every_kind() {
    let store = TestStore::quorum().await;
    burst(&store, Work::Names, 3_000, 4).await;
    // A lost ballot costs three scripts, and a few waiters of each client compete.
    burst(&store, Work::Mutex, 300, 60).await;
    burst(&store, Work::Reentrant, 300, 60).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_dialects_complete() {
    for (dialect, work) in [
        ("plain", Work::Mutex),
        ("redisson", Work::Reentrant),
        ("redisson-rw", Work::Readers),
        ("redisson-permits", Work::Permits),
    ] {
        // Each release may make all 32 waiters at the store retry.
        burst(&TestStore::redis(dialect), work, 500, 40).await;
    }
}
