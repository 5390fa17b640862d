//! Tests release notifications through python-redis-lock's signal list.
//!
//! Raw commands stand in for the library. `testing/interop` tests the real one.

use std::thread::JoinHandle;

use crate::support::{Subscriber, granted, queued_request, release, soon, store_at};
use fencelock_core::{AcquireRequest, Acquired, ListenerId, Released, Wakeup};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::{RedisCluster, RedisServer, eventually};
use redis::Value;

/// Longer than anything takes on a busy machine.
const LIMIT: std::time::Duration = std::time::Duration::from_secs(30);

fn store(server: &RedisServer) -> RedisStore {
    store_at(&server.url(), Dialect::PythonRedisLock)
}

/// Requests a busy lock and registers for its release notification.
async fn register_waiter(store: &RedisStore, at: &str, listener: ListenerId) -> AcquireRequest {
    let request = queued_request(at, Some(listener));
    let answer = store.acquire(&request, soon(store)).await.expect("it answers").answer;
    assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
    request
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

/// Connections that block by a command.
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

/// Waits without a timeout, as python-redis-lock does.
fn peer_wait(server: &RedisServer, name: &str) -> JoinHandle<Value> {
    let mut connection = server.connect();
    let list = format!("lock-signal:{name}");
    std::thread::spawn(move || {
        redis::cmd("BLPOP").arg(list).arg(0).query(&mut connection).expect("it is told")
    })
}

fn exists(server: &RedisServer, key: &str) -> bool {
    server.cli(&["EXISTS", key]) == Value::Int(1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_who_waits_is_told_and_the_signal_is_taken_away_when_it_is_spent() {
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
    // Long before it would end by itself: it is asked at once, and its ttl is not moved.
    eventually(LIMIT, "the signal is gone", || !exists(&server, "lock-signal:a"));
    assert!(!subscriber.received().contains(&turn(&other)));
    assert_eq!(release(&store, "a", first.token).await.expect("it answers"), Released::Held);
    subscriber.until("the second's turn", |sink| sink.received().contains(&turn(&second))).await;
    peer_release(&server, "b");
    subscriber.until("the other's turn", |sink| sink.received().contains(&turn(&other))).await;
}

/// Goal: what wakes one of ours is not missing for one of theirs, who may wait without a limit. Method: both
/// block, in either order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_of_theirs_is_told_as_well_whoever_blocked_first() {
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
        let _ = theirs.join().expect("it was told");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_gave_up_takes_no_signal_along() {
    let server = RedisServer::start();
    let store = store(&server);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let gone = register_waiter(&store, "a", subscription.listener).await;
    until_blocking(&server, "blmove", 1);
    let _ = release(&store, "a", gone.token).await.expect("it answers");
    peer_release(&server, "a");
    let _ = peer_wait(&server, "a").join().expect("the signal is still there");
    assert!(subscriber.received().is_empty(), "{:?}", subscriber.received());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_breaks_tells_everybody_and_who_asks_hears_again() {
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
    // The question goes out again on a fresh connection, or they are told to ask.
    eventually(LIMIT, "it blocks again, or all are told", || {
        blocking(&server, "blmove").iter().any(|other| *other != id)
            || waiters.iter().all(|waiter| subscriber.received().contains(&turn(waiter)))
    });
    for waiter in &waiters {
        let answer = store.acquire(waiter, soon(&store)).await.expect("it answers").answer;
        assert!(matches!(answer, Acquired::Queued(_)), "{answer:?}");
    }
    until_blocking(&server, "blmove", 1);
    let before = subscriber.received().len();
    peer_release(&server, "a");
    subscriber.until("a turn", |sink| sink.received().len() > before).await;
}

/// Method: the server notes each refusal, so one says that nobody tried again and again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_right_to_block_a_busy_name_is_busy() {
    let rules = "on >p ~* +@all -blmove";
    let server = RedisServer::builder().acl_user("app", rules).start();
    let store = store_at(&server.url_as("app", "p"), Dialect::PythonRedisLock);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let waiter = register_waiter(&store, "a", subscription.listener).await;
    subscriber.until("it is told to ask", |sink| sink.received().contains(&turn(&waiter))).await;
    for _ in 0..3 {
        let answer = store.acquire(&waiter, soon(&store)).await.expect("it answers").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    }
    let Value::Array(log) = server.cli(&["ACL", "LOG"]) else { panic!("a list") };
    assert_eq!(log.len(), 1, "{log:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_many_lists_are_blocked_on_and_no_more_and_none_after_the_end() {
    const MAX_LISTS: usize = 16;
    let server = RedisServer::start();
    let store = store(&server);
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    for number in 0..=MAX_LISTS {
        let name = format!("n{number}");
        peer_acquire(&server, &name);
        let request = queued_request(&name, Some(subscription.listener));
        let answer = store.acquire(&request, soon(&store)).await.expect("it answers").answer;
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
async fn on_a_cluster_each_list_is_blocked_on_where_it_is() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::PythonRedisLock);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    for name in ["{a}1", "{b}2", "{c}3"] {
        let server = &cluster.servers()[cluster.primary(cluster.slot(name.as_bytes()))];
        peer_acquire(server, name);
        let waiter = register_waiter(&store, name, subscription.listener).await;
        eventually(LIMIT, "it blocks", || !blocking(server, "blmove").is_empty());
        peer_release(server, name);
        subscriber.until("a turn", |sink| sink.received().contains(&turn(&waiter))).await;
    }
}
