//! Tests that a client reports another holder as busy again once it knows that it has no grant.

use std::sync::Arc;

use fencelock::{
    Client,
    admin::Inspection,
    testing::{Fault, FaultyStore, Operation},
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_testkit::{Proxy, RedisServer};

use super::own_grant::{DOWN, abandon_grant, end_outage, job, outcome};
use crate::{
    quorum::wakeups::hold,
    support::{
        Simulation, TIMEOUT, failure_of, millis, quorum_builder_at, quorum_servers, secs, until,
        until_async,
    },
};

async fn start_long_wait(sim: &Simulation) {
    let mutex = job(sim).wait(secs(60));
    tokio::spawn(async move { mutex.lock().await });
    sim.advance_until(secs(2), "the waiter listens", || sim.is_subscribed("job")).await;
}

async fn pass_two_seconds(sim: &Simulation) {
    let end = sim.clock.now().saturating_add(secs(2));
    sim.advance_until(secs(2), "the time has passed", || sim.clock.now() >= end).await;
}

#[tokio::test]
async fn short_wait_behind_a_long_one_is_busy_soon_after_the_outage() {
    let sim = Simulation::new();
    sim.hold_as_other("job");
    abandon_grant(&sim).await;
    sim.faulty.inject(Operation::Listen, Fault::Pass);
    start_long_wait(&sim).await;

    end_outage(&sim);
    let failed = sim.faulty.calls(Operation::Release);
    let is_released = || sim.faulty.calls(Operation::Release) > failed;
    sim.advance_until(secs(1), "the release is repeated", is_released).await;
    pass_two_seconds(&sim).await;
    let error = outcome(&sim, job(&sim).wait(millis(100))).await.unwrap_err();

    assert!(error.is_wait_expired(), "{error}");
}

#[tokio::test]
async fn waiter_without_a_doubt_does_not_ask_again() {
    let sim = Simulation::new();
    sim.hold_as_other("job");
    start_long_wait(&sim).await;
    let requests = sim.faulty.calls(Operation::Acquire);

    pass_two_seconds(&sim).await;

    assert_eq!(sim.faulty.calls(Operation::Acquire), requests);
}

/// At the usual interval of about 5 s, these requests would take longer than `until` allows.
#[tokio::test]
async fn hinted_waiter_keeps_asking_while_its_release_fails() {
    let server = RedisServer::start();
    server.cli(&["HSET", "job", "rival", "1"]);
    let builder = RedisStore::builder(server.url().parse().unwrap()).dialect(Dialect::Redisson);
    let store = FaultyStore::new(builder.build().unwrap());
    let mutex = Client::with_store(Arc::new(store.clone())).mutex("job").ttl(secs(60));

    store.inject(Operation::Acquire, Fault::LostRequest);
    for _ in 0..1_000 {
        store.inject(Operation::Release, DOWN);
    }
    failure_of(mutex.try_lock().await);
    until("the release fails", || store.calls(Operation::Release) > 2).await;
    let earlier = store.calls(Operation::Acquire);

    tokio::spawn(async move { mutex.wait(secs(60)).lock().await });

    until("the waiter asks", || store.calls(Operation::Acquire) >= earlier + 8).await;
}

/// Cancels a wait whose release the servers answer only after its backup has tried to connect.
async fn check_full_servers(servers: &[RedisServer], connect: fn(Vec<String>) -> Client) {
    let other = connect(servers.iter().map(RedisServer::url).collect());
    let _holder = other.mutex("job").ttl(secs(60)).lock().await.unwrap();

    let proxies: Vec<_> = servers.iter().map(Proxy::start).collect();
    let mutex = connect(proxies.iter().map(Proxy::url).collect()).mutex("job").ttl(secs(60));
    let waiting = mutex.clone();
    let waiter = tokio::spawn(async move { waiting.lock().await });
    for server in servers {
        let node = Client::builder(server.url()).request_timeout(TIMEOUT).build().unwrap();
        until_async("the call is queued", async || match node.inspect("job").await.unwrap() {
            Inspection::Held(holder) => holder.waiting > 0,
            _ => false,
        })
        .await;
    }

    for (server, proxy) in servers.iter().zip(&proxies) {
        server.cli(&["CONFIG", "SET", "maxclients", "1"]);
        proxy.hold_replies();
    }
    let connections = proxies[0].connections();
    waiter.abort();
    until("the backup connects", || proxies[0].connections() > connections).await;
    for proxy in &proxies {
        proxy.release_replies();
    }
    until("the backup is retried", || proxies[0].connections() > connections + 3).await;

    let error = mutex.try_lock().await.unwrap_err();

    assert!(error.is_busy(), "{error}");
}

#[tokio::test]
async fn own_release_ends_the_doubt_although_its_backup_cannot_connect() {
    let connect = |urls: Vec<String>| {
        Client::builder(urls[0].as_str()).request_timeout(TIMEOUT).build().unwrap()
    };

    check_full_servers(&[RedisServer::start()], connect).await;
}

#[tokio::test]
async fn own_release_ends_the_doubt_on_each_node_of_a_quorum() {
    let servers = quorum_servers(secs(60)).await;

    check_full_servers(&servers, |urls| quorum_builder_at(urls).build().unwrap()).await;
}

/// Each node answers the roll-back, and then fails its repeats, which only guard against a late vote.
#[tokio::test]
async fn answered_roll_back_ends_the_doubt_on_a_quorum() {
    let sim = Simulation::quorum_with_timeout(3, millis(200));
    hold(&sim).await;
    for node in &sim.nodes {
        node.inject(Operation::Acquire, Fault::LostRequest);
        node.inject(Operation::Release, Fault::Pass);
        for _ in 0..1_000 {
            node.inject(Operation::Release, DOWN);
        }
    }
    outcome(&sim, job(&sim).wait(secs(0))).await.unwrap_err();
    let have_failed = || sim.nodes.iter().all(|node| node.calls(Operation::Release) > 2);
    sim.advance_until(secs(2), "the repeats fail", have_failed).await;

    let error = outcome(&sim, job(&sim).wait(secs(0))).await.unwrap_err();

    assert!(error.is_wait_expired(), "{error}");
}
