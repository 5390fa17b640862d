//! Tests a quorum of five independent Redis servers.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use fencelock::{
    Client, ErrorKind, Guard, Released,
    admin::{IfUsed, Initialised, Inspection},
};
use fencelock_core::{AcquireRequest, Acquired, InspectRequest};
use fencelock_quorum::QuorumStore;
use fencelock_redis::RedisStore;
use fencelock_store::{Store, rt};
use fencelock_testkit::{Proxy, RedisServer};

use crate::support::{
    TIMEOUT, connect_and_load_scripts, millis, name, quorum_builder, quorum_builder_at, secs, take,
    tolerant_builder, until_async, until_connected, within,
};

/// The TTL of a lease that must be renewed. It also limits a new client's first ballot, which
/// takes several round trips to each server.
const TTL: Duration = secs(9);

struct Fixture {
    servers: Vec<RedisServer>,
    client: Client,
}

impl Fixture {
    async fn start() -> Self {
        let servers = servers(5).await;
        let client = connect(&servers);
        Self { servers, client }
    }

    fn kill(&self, servers: impl IntoIterator<Item = usize>) {
        for server in servers {
            self.servers[server].kill();
        }
    }
}

/// Starts servers that are initialised, and can therefore grant locks at once.
async fn servers(count: usize) -> Vec<RedisServer> {
    let servers: Vec<_> = (0..count).map(|_| RedisServer::start()).collect();
    for server in &servers {
        let new = tolerant_builder(server.url())
            .initialise(Duration::from_secs(60), IfUsed::Refuse)
            .await;
        assert!(matches!(new, Ok(Initialised::Written { .. })), "{new:?}");
    }
    servers
}

fn connect(servers: &[RedisServer]) -> Client {
    quorum_builder(servers).build().expect("valid URLs")
}

/// Returns a client with the default timeouts, once it has connected.
async fn with_default_timeouts(urls: &[String]) -> Client {
    let client = fencelock::connect_quorum(urls).await.expect("valid URLs");
    until_connected(&client).await;
    client
}

/// Returns a quorum store, once each of its nodes has connected.
async fn connected_store(urls: &[String], node_timeout: Duration) -> QuorumStore {
    let mut nodes: Vec<Arc<dyn Store>> = Vec::new();
    for url in urls {
        let url = url.parse().expect("a valid URL");
        let node = RedisStore::builder(url).build().expect("valid settings");
        let by = node.clock().now().saturating_add(TIMEOUT);
        let request = InspectRequest::new(name("job"));
        let _free = node.inspect(&request, by).await.expect("the server replies");
        nodes.push(Arc::new(node));
    }

    QuorumStore::builder(nodes).node_timeout(node_timeout).build().expect("valid settings")
}

#[tokio::test]
async fn lock_survives_two_of_five_servers_dying() {
    let fixture = Fixture::start().await;
    let (client, other) = (&fixture.client, connect(&fixture.servers));

    fixture.kill([0]);
    let guard = within(take(client.mutex("job").ttl(TTL))).await;
    let fence = guard.fencing_token().expect("the nodes have fencing tokens");
    fixture.kill([3]);

    // Outlast the TTL, so that the keeper must renew on the three remaining servers.
    let end = Instant::now() + TTL;
    while Instant::now() < end {
        let seen = guard.deadline();
        within(guard.deadline_changed(seen)).await;
        assert!(guard.is_valid(), "{guard:?}");
    }

    let error = within(other.mutex("job").try_lock()).await.unwrap_err();
    assert!(error.is_busy(), "a majority replies: {error}");

    // An idle connection is checked before its next use, which must not take the release's two
    // seconds. The renewals have their own connections.
    assert!(within(client.is_locked("job")).await.expect("a majority replies"));
    assert_eq!(within(guard.release()).await, Released::Held);

    let next = within(take(other.mutex("job").ttl(TTL))).await;
    assert!(next.fencing_token() > Some(fence));
    assert_eq!(within(next.release()).await, Released::Held);
}

#[tokio::test]
async fn lost_majority_is_reported_promptly_and_names_each_server() {
    let fixture = Fixture::start().await;
    let urls: Vec<_> = fixture.servers.iter().map(RedisServer::url).collect();
    let client = with_default_timeouts(&urls).await;
    let guard = within(take(fixture.client.mutex("job").ttl(TTL))).await;
    fixture.kill([0, 2]);
    // A server that accepts requests but never replies is the worst case.
    fixture.servers[4].freeze();
    // This TTL outlasts the test, so that an expiry cannot pass for a release.
    let other = client.mutex("other").ttl(secs(60));
    let started = Instant::now();
    let error = within(other.try_lock()).await.expect_err("only two servers are left");
    assert!(started.elapsed() < millis(3_000), "a request times out after one second");
    assert_eq!(error.kind(), ErrorKind::NoQuorum, "{error}");
    let text = error.to_string();
    for server in &fixture.servers {
        assert!(text.contains(&server.addr()), "{} is missing: {text}", server.addr());
    }
    // The holder is notified of its loss.
    within(guard.lost()).await;
    assert!(!guard.is_valid());
    fixture.servers[4].resume();
    // The failed attempt leaves nothing on the remaining servers.
    let end = Instant::now() + TIMEOUT;
    for server in [1, 3, 4] {
        let one = tolerant_builder(fixture.servers[server].url()).build().expect("a valid URL");
        while !matches!(one.inspect("other").await, Ok(Inspection::Free { .. })) {
            assert!(Instant::now() < end, "the lock was not freed in time");
            tokio::time::sleep(millis(5)).await;
        }
    }
}

/// Each contender needs both nodes, so one that gets only one of them must release it.
#[tokio::test]
async fn two_contenders_on_two_nodes_never_hang() {
    let servers = servers(2).await;
    let rounds = |client: Client| async move {
        for _ in 0..20 {
            let guard =
                client.mutex("job").wait(TIMEOUT).lock().await.expect("the lock is granted");
            assert_eq!(guard.release().await, Released::Held);
        }
    };
    let (first, second) = (connect(&servers), connect(&servers));
    let both = async { tokio::join!(tokio::spawn(rounds(first)), tokio::spawn(rounds(second))) };
    let (first, second) = within(both).await;
    first.expect("the task does not panic");
    second.expect("the task does not panic");
}

/// One server discards all traffic. Its timeout is so long that waiting for it would use up half of
/// the lease. See Redisson #1175 and #1292.
#[tokio::test]
async fn silent_server_does_not_delay_a_majority() {
    let servers = servers(5).await;
    let proxy = Proxy::start(&servers[0]);
    let mut urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    urls[0] = proxy.url();
    let client = quorum_builder_at(urls).build().expect("valid URLs");
    within(client.connect_now()).await.expect("all nodes reply");
    proxy.blackhole();
    let mutex = client.mutex("job").ttl(Duration::from_secs(60));
    let guard = within(mutex.lock()).await.expect("four servers are left");
    let left = guard.validity_left();
    assert!(left > millis(54_000), "the silent server used up part of the lease: {left:?}");
    assert_eq!(within(guard.release()).await, Released::Held);
    // The unanswered request leaves nothing on that server.
    proxy.heal();
    let behind = tolerant_builder(servers[0].url()).build().expect("a valid URL");
    let end = Instant::now() + TIMEOUT;
    while !matches!(behind.inspect("job").await, Ok(Inspection::Free { .. })) {
        assert!(Instant::now() < end, "the lock was not freed in time");
        tokio::time::sleep(millis(5)).await;
    }
}

/// One server's reply is lost and another holder has two servers, so the lock is busy. The unseen
/// grant must be released within a second. See Redisson #1606.
///
/// This uses the store, because `try_lock` repeats a split vote. A second timeout closes the
/// connection, and no new one can deliver a release while the proxy drops replies.
#[tokio::test]
async fn failed_ballot_releases_a_grant_whose_reply_was_lost() {
    let servers = servers(5).await;
    let proxy = Proxy::start(&servers[2]);
    let mut urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    urls[2] = proxy.url();
    // The ballot waits this long for the lost reply.
    let quorum = connected_store(&urls, secs(5)).await;

    let mut held = Vec::new();
    for server in &servers[..2] {
        let one = tolerant_builder(server.url()).build().expect("a valid URL");
        held.push(within(take(one.mutex("job").ttl(Duration::from_secs(30)))).await);
    }

    proxy.drop_replies();
    let ttl = secs(60).try_into().expect("a valid TTL");
    let request = AcquireRequest::new(name("job"), rt::fresh_token(), ttl);
    let by = quorum.clock().now().saturating_add(TIMEOUT);
    let attempt = quorum.acquire(&request, by).await.expect("four servers reply").answer;
    assert!(matches!(attempt, Acquired::Busy(_)), "{attempt:?}");

    let behind = tolerant_builder(servers[2].url()).build().expect("a valid URL");
    let end = Instant::now() + millis(1_000);
    while !matches!(behind.inspect("job").await, Ok(Inspection::Free { .. })) {
        assert!(Instant::now() < end, "the lock was not freed within a second");
        tokio::time::sleep(millis(5)).await;
    }
    assert!(held.iter().all(Guard::is_valid), "the other holder's leases are intact");
}

/// `try_lock` repeats a split vote, so the server behind the broken link can have an unseen grant
/// of any ballot.
#[tokio::test]
#[ignore = "slow"]
async fn busy_try_leaves_no_grant_once_a_link_has_healed_needs_extended() {
    let servers = servers(5).await;
    let proxy = Proxy::start(&servers[2]);
    let mut urls: Vec<_> = servers.iter().map(RedisServer::url).collect();
    urls[2] = proxy.url();
    let builder = quorum_builder_at(urls).node_timeout(secs(4)).request_timeout(secs(8));
    let client = builder.build().expect("valid settings");
    connect_and_load_scripts(&client).await;

    let mut held = Vec::new();
    for server in &servers[..2] {
        let one = tolerant_builder(server.url()).build().expect("a valid URL");
        held.push(within(take(one.mutex("job").ttl(secs(30)))).await);
    }

    // This TTL outlasts the test, so that an expiry cannot pass for a release.
    let mutex = client.mutex("job").ttl(secs(60));
    proxy.drop_replies();
    let error = mutex.try_lock().await.unwrap_err();
    assert!(error.is_busy(), "four servers reply: {error}");

    // The server has a grant at this point in most runs, but not in all.
    proxy.heal();

    let behind = tolerant_builder(servers[2].url()).build().expect("a valid URL");
    let is_free = async || matches!(behind.inspect("job").await, Ok(Inspection::Free { .. }));
    until_async("the unseen grant is released", is_free).await;
    assert!(held.iter().all(Guard::is_valid), "the other holder's leases are intact");
}

/// A server that restarts without persistence has its existing leases restored, but cannot grant
/// new ones during its quarantine.
#[tokio::test]
async fn restarted_server_is_healed_but_quarantined() {
    let fixture = Fixture::start().await;
    let client = &fixture.client;
    within(client.connect_now()).await.expect("all nodes reply");
    let guard = within(take(client.mutex("job").ttl(TTL))).await;
    fixture.servers[0].kill();
    fixture.servers[0].restart();
    let one = tolerant_builder(fixture.servers[0].url()).build().expect("a valid URL");
    let end = Instant::now() + TIMEOUT;
    loop {
        if let Ok(Inspection::Held(holder)) = one.inspect("job").await {
            assert_eq!(holder.fencing_token, guard.fencing_token());
            break;
        }
        assert!(Instant::now() < end, "the server was not healed in time");
        assert!(guard.is_valid(), "{guard:?}");
        tokio::time::sleep(millis(5)).await;
    }
    fixture.kill([1, 2]);
    assert!(guard.is_valid(), "three servers are left, including the healed one");
    let error =
        within(client.mutex("new").try_lock()).await.expect_err("only two servers may grant");
    assert_eq!(error.kind(), ErrorKind::NoQuorum, "{error}");
    assert!(error.to_string().contains("can grant locks in"), "{error}");
    assert!(!error.to_string().contains("init --store"), "{error}");
    assert_eq!(within(guard.release()).await, Released::Held);
}

/// Counts the servers that have a subscriber.
fn subscribed_servers(servers: &[RedisServer]) -> usize {
    let is_one = |server: &&RedisServer| {
        format!("{:?}", server.cli(&["CLIENT", "LIST"])).contains(" sub=1 ")
    };
    servers.iter().filter(is_one).count()
}

/// Counts the queue entries on all servers.
async fn queue_entries(servers: &[RedisServer]) -> u32 {
    let mut queue_entries = 0;
    for server in servers {
        let one = tolerant_builder(server.url()).build().expect("a valid URL");
        if let Inspection::Held(holder) = one.inspect("job").await.expect("the store replies") {
            queue_entries += holder.waiting;
        }
    }
    queue_entries
}

/// Kills the subscriptions on one server, then on all, and then around the release. A majority of
/// subscriptions is enough, because the waiter skips a server that is slow.
#[tokio::test]
async fn waiter_is_served_after_its_subscriptions_were_killed() {
    let servers = servers(3).await;
    let (holder, waiter) = (connect(&servers), connect(&servers));
    let ttl = Duration::from_secs(60);
    let guard = within(take(holder.mutex("job").ttl(ttl))).await;
    let mutex = waiter.mutex("job").ttl(ttl);
    let waiting = tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") });
    let kill = |server: &RedisServer| drop(server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]));
    until_async("the waiter subscribes", async || subscribed_servers(&servers) >= 2).await;
    kill(&servers[1]);
    until_async("the waiter resubscribes", async || subscribed_servers(&servers) >= 2).await;
    servers.iter().for_each(kill);
    until_async("the waiter resubscribes again", async || subscribed_servers(&servers) >= 2).await;
    servers.iter().for_each(kill);
    assert_eq!(within(guard.release()).await, Released::Held);
    servers.iter().for_each(kill);
    let guard = within(waiting).await.expect("the task does not panic");
    assert_eq!(within(guard.release()).await, Released::Held);
}

#[tokio::test]
async fn waiter_is_notified_after_a_server_dies_and_leaves_no_entry() {
    let servers = servers(3).await;
    let (holder, waiter) = (connect(&servers), connect(&servers));
    let ttl = Duration::from_secs(60);
    let guard = within(take(holder.mutex("job").ttl(ttl))).await;
    let mutex = waiter.mutex("job").ttl(ttl);
    let waiting = tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") });
    until_async("the waiter is queued on a majority", async || {
        within(queue_entries(&servers)).await >= 2
    })
    .await;
    servers[0].kill();
    let left = &servers[1..];
    until_async("the waiter is subscribed on the remaining servers", async || {
        subscribed_servers(left) == 2
    })
    .await;
    assert_eq!(within(guard.release()).await, Released::Held);
    let guard = within(waiting).await.expect("the task does not panic");
    until_async("the queue entries are removed", async || within(queue_entries(left)).await == 0)
        .await;
    assert_eq!(within(guard.release()).await, Released::Held);
}
