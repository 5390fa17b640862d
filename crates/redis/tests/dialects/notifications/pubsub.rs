//! Tests release notifications from other libraries, using the Spring dialect.
//!
//! Raw commands stand in for the libraries. `testing/interop` tests the real ones.

use fencelock_core::{AcquireRequest, Acquired, Released, Wakeup};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store as _;
use fencelock_testkit::{RedisCluster, RedisServer};
use redis::Value;

use crate::support::{
    Subscriber, acquire, granted, queued_request, register_waiter, release, soon, token,
};

fn store(url: &str) -> RedisStore {
    let builder = RedisStore::builder(url.parse().expect("a URL")).dialect(Dialect::Spring);
    builder.prefix("reg").build().expect("the settings are valid")
}

fn peer_acquire(server: &RedisServer, name: &str) {
    server.cli(&["SET", &format!("reg:{name}"), "theirs", "PX", "60000"]);
}

/// Publishes a release notification, and returns the number of subscribers.
fn publish_release(server: &RedisServer, channel: &str, name: &str) -> i64 {
    match server.cli(&["PUBLISH", channel, &format!("reg:{name}")]) {
        Value::Int(received) => received,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn both_channel_styles_notify_only_the_first_waiter_of_the_name() {
    let server = RedisServer::start();
    let store = store(&server.url());
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    for name in ["a", "b"] {
        peer_acquire(&server, name);
    }
    let first = register_waiter(&store, "a", subscription.listener).await;
    let second = register_waiter(&store, "a", subscription.listener).await;
    let other = register_waiter(&store, "b", subscription.listener).await;
    assert_eq!(publish_release(&server, "reg-channel", "c"), 1);
    assert_eq!(publish_release(&server, "reg-channel:reg:c", "c"), 0);
    assert_eq!(publish_release(&server, "reg-channel:reg:a", "a"), 1);
    assert_eq!(publish_release(&server, "reg-channel", "a"), 1);
    assert_eq!(publish_release(&server, "reg-channel", "b"), 1);
    subscriber.until("three turns", |sink| sink.received().len() == 3).await;
    let turn = |request: &AcquireRequest| Wakeup::Turn(request.token);
    assert_eq!(subscriber.received(), [turn(&first), turn(&first), turn(&other)]);
    // The grant removes the first waiter, so its release notifies the second.
    server.cli(&["DEL", "reg:a"]);
    let _ = granted(store.acquire(&first, soon(&store)).await);
    assert_eq!(release(&store, "a", first.token).await.expect("a reply"), Released::Held);
    subscriber
        .until("the second waiter's turn", |sink| sink.received().contains(&turn(&second)))
        .await;
}

#[tokio::test]
async fn cancelled_and_unsubscribed_waiters_are_not_notified() {
    let server = RedisServer::start();
    let store = store(&server.url());
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    let gone = register_waiter(&store, "a", subscription.listener).await;
    let stays = register_waiter(&store, "a", subscription.listener).await;
    let _ = release(&store, "a", gone.token).await.expect("a reply");
    let unsubscribed =
        store.acquire(&queued_request("a", None), soon(&store)).await.expect("a reply");
    assert!(matches!(unsubscribed.answer, Acquired::Busy(_)), "{unsubscribed:?}");
    assert!(matches!(
        acquire(&store, "a", token()).await.expect("a reply").answer,
        Acquired::Busy(_)
    ));
    let (late, another) = Subscriber::listen(&store).await;
    let behind = register_waiter(&store, "a", another.listener).await;
    assert_ne!(publish_release(&server, "reg-channel:reg:a", "a"), 0);
    subscriber.until("a turn", |sink| !sink.received().is_empty()).await;
    assert_eq!(subscriber.received(), [Wakeup::Turn(stays.token)]);
    drop(subscription);
    assert_eq!(
        publish_release(&server, "reg-channel:reg:a", "a"),
        1,
        "the other listener uses the channel"
    );
    late.until("its turn", |sink| !sink.received().is_empty()).await;
    assert_eq!(late.received(), [Wakeup::Turn(behind.token)]);
}

#[tokio::test]
async fn broken_connection_is_reported_once_and_resubscribing_works() {
    let server = RedisServer::start();
    let store = store(&server.url());
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    for name in ["a", "b"] {
        peer_acquire(&server, name);
        let _ = register_waiter(&store, name, subscription.listener).await;
    }
    server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    subscriber.until("the subscription breaks", |sink| sink.breaks() == 1).await;
    let (again, subscription) = Subscriber::listen(&store).await;
    let waiter = register_waiter(&store, "a", subscription.listener).await;
    assert_eq!(publish_release(&server, "reg-channel:reg:a", "a"), 1);
    again.until("its turn", |sink| !sink.received().is_empty()).await;
    assert_eq!(again.received(), [Wakeup::Turn(waiter.token)]);
    assert_eq!((subscriber.breaks(), again.breaks()), (1, 0));
}

#[tokio::test]
async fn unused_channels_are_limited() {
    let server = RedisServer::start();
    let store = store(&server.url());
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    for number in 0..200 {
        let name = format!("n{number}");
        peer_acquire(&server, &name);
        let waiter = register_waiter(&store, &name, subscription.listener).await;
        let _ = release(&store, &name, waiter.token).await.expect("a reply");
    }
    let Value::Array(channels) = server.cli(&["PUBSUB", "CHANNELS", "reg-channel*"]) else {
        panic!("a list");
    };
    assert!((1..=66).contains(&channels.len()), "{}", channels.len());
}

/// The server logs each denial, so a single entry shows that the command was not retried.
#[tokio::test]
async fn denied_channels_fall_back_to_busy() {
    let rules = "on >p resetchannels ~reg:* +@all";
    let server = RedisServer::builder().acl_user("app", rules).start();
    let store = store(&server.url_as("app", "p"));
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    peer_acquire(&server, "a");
    server.cli(&["ACL", "LOG", "RESET"]);
    for _ in 0..3 {
        let request = queued_request("a", Some(subscription.listener));
        let answer = store.acquire(&request, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Busy(_)), "{answer:?}");
    }
    let log = format!("{:?}", server.cli(&["ACL", "LOG"]));
    assert_eq!(log.matches("'channel'").count() + log.matches("\"channel\"").count(), 1, "{log}");
    server.cli(&["DEL", "reg:a"]);
    let mine = token();
    let _ = granted(acquire(&store, "a", mine).await);
    assert_eq!(release(&store, "a", mine).await.expect("a reply"), Released::Held);
    assert!(subscriber.received().is_empty());
}

#[tokio::test]
async fn cluster_delivers_notifications_from_every_node() {
    let cluster = RedisCluster::start();
    let store = store(&cluster.url());
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let names = ["a", "b", "c", "d"];
    let mut waiting = Vec::new();
    for name in names {
        let holder = token();
        let _ = granted(acquire(&store, name, holder).await);
        waiting.push((name, holder, register_waiter(&store, name, subscription.listener).await));
    }
    for (name, holder, waiter) in waiting {
        assert_eq!(release(&store, name, holder).await.expect("a reply"), Released::Held);
        let turn = Wakeup::Turn(waiter.token);
        subscriber.until("its turn", |sink| sink.received().contains(&turn)).await;
    }
    for server in cluster.servers() {
        let receivers = server.cli(&["PUBLISH", "reg-channel", "reg:a"]);
        assert!(matches!(receivers, Value::Int(_)), "{receivers:?}");
    }
}
