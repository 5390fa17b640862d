//! Tests release notifications through python-redis-lock's signal list.
//!
//! Raw commands stand in for the library. `testing/interop` tests the real one.

use std::{
    thread::JoinHandle,
    time::{Duration, Instant},
};

use fencelock_core::{AcquireRequest, Acquired, Released, Wakeup};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::{RedisCluster, RedisServer, eventually};
use redis::Value;

use crate::support::{
    Subscriber, granted, queued_request, register_waiter, release, send_acquire, soon, store_at,
};

/// Generous even on an overloaded machine.
const LIMIT: Duration = Duration::from_secs(30);

fn store(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::PythonRedisLock)
}

fn turn(request: &AcquireRequest) -> Wakeup {
    Wakeup::Turn(request.token)
}

fn peer_acquire(server: &RedisServer, name: &str) {
    server.cli(&["SET", &format!("lock:{name}"), "theirs", "PX", "60000"]);
}

/// Releases a lock atomically, as python-redis-lock does.
fn peer_release(server: &RedisServer, name: &str) {
    let steps = "redis.call('LPUSH', KEYS[2], '1') redis.call('PEXPIRE', KEYS[2], 1000) \
                 redis.call('DEL', KEYS[1])";
    let (key, list) = (format!("lock:{name}"), format!("lock-signal:{name}"));
    server.cli(&["EVAL", steps, "2", &key, &list]);
}

/// Returns the IDs of the connections that are blocked in `command`.
fn blocking(server: &RedisServer, command: &str) -> Vec<String> {
    let clients: String =
        redis::cmd("CLIENT").arg("LIST").query(&mut server.connect()).expect("a list");
    let word = format!("cmd={command}");
    let blocked = clients.lines().filter(|line| line.split(' ').any(|part| part == word));
    let id =
        |line: &str| line.split(' ').find_map(|part| part.strip_prefix("id=").map(str::to_owned));
    blocked.filter_map(id).collect()
}

fn until_blocking(server: &RedisServer, command: &str, count: usize) {
    eventually(LIMIT, command, || blocking(server, command).len() == count);
}

/// Polls as a client does while notifications are suspended.
async fn until_queued(store: &RedisStore, waiter: &AcquireRequest) {
    let start = Instant::now();
    loop {
        match send_acquire(store, waiter).await {
            Acquired::Queued(_) => return,
            Acquired::Busy(_) => assert!(start.elapsed() < LIMIT, "notifications did not resume"),
            other => panic!("{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits without a timeout, as python-redis-lock does.
fn peer_wait(server: &RedisServer, name: &str) -> JoinHandle<Value> {
    let mut connection = server.connect();
    let list = format!("lock-signal:{name}");
    std::thread::spawn(move || {
        redis::cmd("BLPOP").arg(list).arg(0).query(&mut connection).expect("a signal")
    })
}

fn exists(server: &RedisServer, key: &str) -> bool {
    server.cli(&["EXISTS", key]) == Value::Int(1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_waiter_is_notified_and_the_used_signal_is_removed() {
    let server = RedisServer::start();
    let store = store(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    for name in ["a", "b"] {
        peer_acquire(&server, name);
    }
    let first = register_waiter(&store, "a", subscription.listener).await;
    let second = register_waiter(&store, "a", subscription.listener).await;
    let other = register_waiter(&store, "b", subscription.listener).await;
    until_blocking(&server, "blmove", 2);
    peer_release(&server, "a");
    subscriber.until("a turn", |sink| sink.received().contains(&turn(&first))).await;
    let _ = granted(store.acquire(&first, soon(&store)).await);
    // The store discards the signal after the grant, without waiting for it to expire.
    eventually(LIMIT, "the signal is gone", || !exists(&server, "lock-signal:a"));
    assert!(!subscriber.received().contains(&turn(&other)));
    assert_eq!(release(&store, "a", first.token).await.expect("a reply"), Released::Held);
    subscriber
        .until("the second waiter's turn", |sink| sink.received().contains(&turn(&second)))
        .await;
    peer_release(&server, "b");
    subscriber.until("the other lock's turn", |sink| sink.received().contains(&turn(&other))).await;
}

/// Waking our waiter must not consume the signal that the peer awaits without a timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_is_notified_in_either_blocking_order() {
    for ours_first in [true, false] {
        let server = RedisServer::start();
        let store = store(&server);
        let (subscriber, subscription) = Subscriber::listen(&store).await;
        peer_acquire(&server, "a");
        let (ours, theirs) = if ours_first {
            let ours = register_waiter(&store, "a", subscription.listener).await;
            until_blocking(&server, "blmove", 1);
            (ours, peer_wait(&server, "a"))
        } else {
            let theirs = peer_wait(&server, "a");
            until_blocking(&server, "blpop", 1);
            (register_waiter(&store, "a", subscription.listener).await, theirs)
        };
        until_blocking(&server, "blmove", 1);
        until_blocking(&server, "blpop", 1);
        peer_release(&server, "a");
        if ours_first {
            subscriber.until("our turn", |sink| sink.received().contains(&turn(&ours))).await;
        }
        let _ = theirs.join().expect("the peer was notified");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_waiter_consumes_no_signal() {
    let server = RedisServer::start();
    let store = store(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let gone = register_waiter(&store, "a", subscription.listener).await;
    until_blocking(&server, "blmove", 1);
    let _ = release(&store, "a", gone.token).await.expect("a reply");
    peer_release(&server, "a");
    let _ = peer_wait(&server, "a").join().expect("the signal is still there");
    assert!(subscriber.received().is_empty(), "{:?}", subscriber.received());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn notifications_resume_after_a_broken_connection() {
    let server = RedisServer::start();
    let store = store(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let waiters = [
        register_waiter(&store, "a", subscription.listener).await,
        register_waiter(&store, "a", subscription.listener).await,
    ];
    until_blocking(&server, "blmove", 1);
    let id = blocking(&server, "blmove").pop().expect("one");
    server.cli(&["CLIENT", "KILL", "ID", &id]);
    // Either `BLMOVE` is resent on a new connection, or the waiters are notified to retry.
    eventually(LIMIT, "the store blocks again or notifies all waiters", || {
        blocking(&server, "blmove").iter().any(|other| *other != id)
            || waiters.iter().all(|waiter| subscriber.received().contains(&turn(waiter)))
    });
    for waiter in &waiters {
        until_queued(&store, waiter).await;
    }
    until_blocking(&server, "blmove", 1);
    let before = subscriber.received().len();
    peer_release(&server, "a");
    subscriber.until("a turn", |sink| sink.received().len() > before).await;
}

/// The server logs each denial, so a single entry shows that the command was not retried.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_blmove_falls_back_to_busy() {
    let rules = "on >p ~* +@all -blmove";
    let server = RedisServer::builder().acl_user("app", rules).start();
    let store = store_at(&server.url_as("app", "p"), Dialect::PythonRedisLock);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let waiter = register_waiter(&store, "a", subscription.listener).await;
    subscriber
        .until("the waiter is notified to retry", |sink| sink.received().contains(&turn(&waiter)))
        .await;
    for _ in 0..3 {
        let answer = store.acquire(&waiter, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    }
    let Value::Array(log) = server.cli(&["ACL", "LOG"]) else { panic!("a list") };
    assert_eq!(log.len(), 1, "{log:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_server_is_not_dialled_for_every_retry() {
    let server = RedisServer::start();
    let store = store(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let _ = send_acquire(&store, &queued_request("a", None)).await;
    let mut admin = server.connect();
    let mut allow_clients = |limit: u32| {
        redis::cmd("CONFIG").arg("SET").arg("maxclients").arg(limit).exec(&mut admin).expect("OK");
    };
    allow_clients(1);
    let start = Instant::now();
    let waiter = register_waiter(&store, "a", subscription.listener).await;
    for _ in 0..3 {
        subscriber.until("the connection fails", |sink| !sink.take().is_empty()).await;
        until_queued(&store, &waiter).await;
    }
    assert!(start.elapsed() >= Duration::from_secs(3), "{:?}", start.elapsed());
    subscriber.until("the connection fails", |sink| !sink.take().is_empty()).await;
    allow_clients(100);
    until_queued(&store, &waiter).await;
    until_blocking(&server, "blmove", 1);
    peer_release(&server, "a");
    subscriber.until("a turn", |sink| sink.received().contains(&turn(&waiter))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_connections_are_limited_and_end_on_close() {
    const MAX_LISTS: usize = 16;
    let server = RedisServer::start();
    let store = store(&server);
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    for number in 0..=MAX_LISTS {
        let name = format!("n{number}");
        peer_acquire(&server, &name);
        let request = queued_request(&name, Some(subscription.listener));
        let answer = store.acquire(&request, soon(&store)).await.expect("a reply").answer;
        match answer {
            Acquired::Queued(_) => assert!(number < MAX_LISTS),
            Acquired::Busy(_) => assert_eq!(number, MAX_LISTS),
            other => panic!("{other:?}"),
        }
    }
    until_blocking(&server, "blmove", MAX_LISTS);
    store.close().await;
    until_blocking(&server, "blmove", 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_blocks_on_the_node_of_each_list() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::PythonRedisLock);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    for name in ["{a}1", "{b}2", "{c}3"] {
        let server = &cluster.servers()[cluster.primary(cluster.slot(name.as_bytes()))];
        peer_acquire(server, name);
        let waiter = register_waiter(&store, name, subscription.listener).await;
        eventually(LIMIT, "the store blocks", || !blocking(server, "blmove").is_empty());
        peer_release(server, name);
        subscriber.until("a turn", |sink| sink.received().contains(&turn(&waiter))).await;
    }
}
