//! Tests that a child can use a new client, although it was forked while other threads were busy.

use std::{
    sync::{
        Barrier,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use fencelock::{Client, Released};
use fencelock_testkit::{
    Authority, Postgres, RedisCluster, RedisServer, Replicated, in_own_process,
};

use super::child::fork;
use crate::support::{LONG_TIMEOUT, TestStore, client_at, runtime, secs, unless_busy};

const FORKS: usize = 100;
const BUSY_THREADS: usize = 3;

fn connect(url: &str) -> Client {
    Client::builder(url).request_timeout(secs(10)).connect_timeout(LONG_TIMEOUT).build().unwrap()
}

/// Contends for a lock until `stop` is set. New clients keep starting threads and connections.
fn contend(new_client: &impl Fn() -> Client, started: &Barrier, stop: &AtomicBool) {
    let runtime = runtime();
    started.wait();
    while !stop.load(Ordering::Relaxed) {
        let client = new_client();
        runtime.block_on(async {
            for _ in 0..10 {
                client.mutex("contended").lock().await.unwrap().release().await;
            }
            client.close().await;
        });
    }
}

/// Stops the busy threads even if an assertion fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// `is_shared` says whether separate clients use the same locks.
fn fork_under_load(new_client: impl Fn() -> Client + Sync, is_shared: bool) {
    let (parent, client) = (runtime(), new_client());
    let guard = parent.block_on(client.mutex("held").lock()).unwrap();
    let mut inherited = Some((client, guard));
    let (started, stop) = (Barrier::new(BUSY_THREADS + 1), AtomicBool::new(false));
    thread::scope(|scope| {
        for _ in 0..BUSY_THREADS {
            scope.spawn(|| contend(&new_client, &started, &stop));
        }
        let _stop = Stop(&stop);
        started.wait();
        for number in 0..FORKS {
            let child = fork(|| {
                let (runtime, client) = (runtime(), new_client());
                let own = runtime.block_on(client.mutex("child").lock()).unwrap();
                drop(inherited.take());
                let attempt = unless_busy(runtime.block_on(client.mutex("held").try_lock()));
                assert_eq!(attempt.is_none(), is_shared);
                if number % 2 == 0 {
                    assert_eq!(runtime.block_on(own.release()), Released::Held);
                } else {
                    // This leaves the release to the exit hook.
                    drop(own);
                    std::mem::forget(client);
                }
            });
            child.join();
        }
    });
    let (_client, guard) = inherited.unwrap();
    assert!(guard.is_valid());
    assert_eq!(parent.block_on(guard.release()), Released::Held);
}

fn fork_at(url: &str) {
    fork_under_load(|| connect(url), true);
}

#[test]
#[ignore = "slow"]
fn memory_needs_extended() {
    in_own_process(|| fork_under_load(|| client_at("memory:"), false));
}

#[test]
#[ignore = "slow"]
fn sqlite_needs_extended() {
    in_own_process(|| fork_at(&TestStore::sqlite().url()));
}

#[test]
fn redis_by_host_name() {
    in_own_process(|| fork_at(&RedisServer::start().url().replace("127.0.0.1", "localhost")));
}

#[test]
#[ignore = "slow"]
fn redis_with_tls_needs_extended() {
    in_own_process(|| {
        let authority = Authority::new();
        let server = RedisServer::builder().tls(&authority.issue(), None).start();
        fork_at(&format!("{}?ca={}", server.tls_url(), authority.file().display()));
    });
}

#[test]
#[ignore = "slow"]
fn sentinel_needs_extended() {
    in_own_process(|| fork_at(&Replicated::start(1).url()));
}

#[test]
#[ignore = "slow"]
fn cluster_needs_extended() {
    in_own_process(|| fork_at(&RedisCluster::start().url()));
}

#[test]
#[ignore = "slow"]
fn quorum_needs_extended() {
    in_own_process(|| {
        let store = runtime().block_on(TestStore::quorum());
        fork_under_load(|| store.tolerant_client(), true);
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_needs_extended_needs_postgres() {
    in_own_process(|| fork_at(&Postgres::start().url()));
}
