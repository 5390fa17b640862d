//! A connected client's wait ends within 100 ms or four round trips of its limit.

use std::time::Duration;

use fencelock::{
    Client, Error,
    config::Renew,
    testing::{Fault, Operation},
};
use fencelock_testkit::{Postgres, Proxy, RedisCluster, RedisServer, Replicated};
use futures_util::future::join_all;
use tokio::time::{Instant, advance, sleep};

use super::distant::{connected, measure, quorum, route};
use crate::support::{LONG_TIMEOUT, TestStore, millis, secs, take};

/// Includes the rounding of Tokio's timers.
const OVERRUN: Duration = Duration::from_millis(102);

const DEFAULT_REQUEST_TIMEOUT: Duration = secs(1);

/// Returns how long after `limit` the call failed.
async fn overrun<T>(limit: Duration, call: impl Future<Output = Result<T, Error>>) -> Duration {
    let start = Instant::now();
    assert!(call.await.is_err());
    start.elapsed().saturating_sub(limit)
}

/// Waits with each primitive, twice at once, and returns the longest overrun.
async fn longest_overrun(client: &Client, limit: Duration, registry_keys: [&str; 2]) -> Duration {
    let mutex = |name: &str| client.mutex(name).wait(limit);
    let registry = client.registry("registry");
    let call = async |index: usize| match index / 2 {
        0 => mutex("mutex").lock().await.map(drop),
        1 => mutex("strict").strict_fifo().lock().await.map(drop),
        2 => mutex("chosen").chosen_token("mine".parse().unwrap()).lock().await.map(drop),
        3 => mutex("queued").enqueue().await.map(drop),
        4 => client.mutexes(["{a}1", "{a}2"]).wait(limit).lock().await.map(drop),
        5 => client.mutexes(["b", "c"]).wait(limit).across_slots().lock().await.map(drop),
        6 => {
            client.all_of([mutex("d").into(), mutex("e").into()]).wait(limit).lock().await.map(drop)
        }
        7 => client.rwlock("rw").wait(limit).read().await.map(drop),
        8 => client.semaphore("pool", 2).wait(limit).acquire().await.map(drop),
        9 => client.reentrant("own", "owner").wait(limit).lock().await.map(drop),
        10 => client.election("leader").wait(limit).campaign("me").await.map(drop),
        11 => client.latch("latch", 1).wait_limit(limit).wait().await,
        12 => client.barrier("barrier", 3).wait_limit(limit).wait().await.map(drop),
        _ => registry.obtain(registry_keys[index % 2]).lock_within(limit).await.map(drop),
    };
    join_all((0..28).map(|index| overrun(limit, call(index)))).await.into_iter().max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn every_primitive_gives_up_on_a_frozen_store_even_after_a_stall() {
    for limit in [2, 50, 500, 3_000].map(millis) {
        let ((store, single, _), (nodes, voting, _)) = (connected().await, quorum());
        for (nodes, client) in [(&[store][..], single), (&nodes, voting)] {
            let delay = |delay| nodes.iter().for_each(|node| route(node).delay = delay);
            measure(&client).await;
            delay(millis(900));
            let stalled = ["x", "y", "z"].map(|name| client.mutex(name));
            let _held = join_all(stalled.iter().map(|mutex| mutex.lock())).await;
            delay(secs(3_600));
            let overrun = longest_overrun(&client, limit, ["job", "job"]).await;
            assert!(overrun <= OVERRUN, "{overrun:?} after {limit:?} on {} nodes", nodes.len());
        }
    }
}

/// Returns a client of one frozen store and a client of a frozen quorum.
async fn frozen_clients() -> [Client; 2] {
    let (store, single, _) = connected().await;
    let (nodes, voting, _) = quorum();
    measure(&single).await;
    measure(&voting).await;

    for node in nodes.iter().chain([&store]) {
        route(node).delay = secs(3_600);
    }
    [single, voting]
}

/// Returns how long after `block` a caller failed that was second in a registry's queue.
async fn overrun_of_queued_caller(client: &Client, block: impl Future<Output = ()>) -> Duration {
    let lock = client.registry("registry").obtain("job");
    let call = async || {
        assert!(lock.lock_within(millis(20)).await.is_err());
        Instant::now()
    };
    let block = async {
        block.await;
        Instant::now()
    };

    let (_first, failed, resumed) = tokio::join!(biased; call(), call(), block);
    failed - resumed
}

#[tokio::test(start_paused = true)]
async fn caller_that_was_blocked_in_a_registrys_queue_gives_up_promptly() {
    for client in frozen_clients().await {
        let overrun = overrun_of_queued_caller(&client, advance(millis(500))).await;

        assert!(overrun <= OVERRUN, "{overrun:?} on {client:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn caller_that_is_blocked_after_spending_its_wait_gets_the_time_of_a_try() {
    for client in frozen_clients().await {
        let block = async {
            sleep(millis(40)).await;
            advance(millis(500)).await;
        };

        let overrun = overrun_of_queued_caller(&client, block).await;

        assert!(overrun > OVERRUN, "{overrun:?} on {client:?}");
        assert!(overrun <= 2 * DEFAULT_REQUEST_TIMEOUT, "{overrun:?} on {client:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_ends_while_a_hand_off_is_extended() {
    let (store, client, other) = connected().await;
    let held = take(other.mutex("job")).await;
    let mutex = client.mutex("job").renewal(Renew::Manual).wait(secs(1));
    let (overrun, _) = tokio::join!(overrun(secs(1), mutex.lock()), async {
        sleep(millis(900)).await;
        store.inject(Operation::Renew, Fault::HoldReply);
        held.release().await
    });
    assert!(overrun <= OVERRUN && store.calls(Operation::Renew) > 0, "{overrun:?}");
    drop(other.mutex("job").wait(secs(1)).lock().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn wait_ends_while_its_parts_are_released_or_joined() {
    for operation in [Operation::Release, Operation::RaiseFence] {
        let (store, client, other) = connected().await;
        route(&store).delay = millis(1);
        let _held =
            take(other.mutex(if operation == Operation::Release { "b" } else { "c" })).await;
        (0..9).for_each(|_| store.inject(operation, Fault::LostRequest));
        let set = client.mutexes(["a", "b"]).wait(millis(300)).across_slots();
        let overrun = overrun(millis(300), set.lock()).await;
        assert!(overrun <= OVERRUN && store.calls(operation) > 0, "{operation:?}: {overrun:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_wait_gets_every_part_from_a_distant_store() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(300);
    measure(&client).await;
    let parts = (0..10).map(|index| client.mutex(format!("part:{index}")).into());
    drop(client.all_of(parts).wait(millis(2)).lock().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn single_attempt_across_slots_gets_the_request_timeout_for_its_token() {
    let (store, client, _) = connected().await;
    route(&store).delay = millis(10);
    let set = client.mutexes(["a", "b"]).across_slots();
    let (attempt, ()) = tokio::join!(set.try_lock(), async {
        sleep(millis(15)).await;
        route(&store).delay = millis(500);
    });
    let _guard = attempt.expect("the set is free");
    assert!(store.calls(Operation::RaiseFence) > 0);
}

#[tokio::test]
async fn short_wait_allows_for_the_configured_acknowledgement() {
    let service = Replicated::without_sentinels(1);
    let client = patient(format!("{}?replicas=1&acknowledge_within=20s", service.primary().url()));
    measure(&client).await;
    let (mutex, replica) = (client.mutex("job").wait(millis(2)), service.replicas()[0]);
    replica.freeze();
    let (guard, ()) = tokio::join!(mutex.lock(), async {
        sleep(millis(500)).await;
        replica.resume();
    });
    drop(guard.unwrap());
}

/// The client's request timeout is so long that a busy machine cannot be mistaken for it.
async fn gives_up(client: &Client, limit: Duration) {
    // With one key, the second caller would spend its wait behind the first. A stall of this
    // machine would then give it a whole request timeout, so the tests above pause time for that case.
    let overrun = longest_overrun(client, limit, ["first", "second"]).await;

    assert!(overrun < LONG_TIMEOUT / 4, "{overrun:?} on {client:?}");
}

async fn gives_up_once_frozen(client: Client, freeze: impl FnOnce()) {
    measure(&client).await;
    freeze();
    gives_up(&client, millis(20)).await;
}

/// A busy machine has the same effect on the tests below.
#[tokio::test]
async fn blocked_caller_does_not_wait_for_a_long_request_timeout() {
    for store in [TestStore::redis("native"), TestStore::quorum().await] {
        let client = store.client_with_timeout(LONG_TIMEOUT);
        measure(&client).await;
        store.redis_servers().iter().for_each(RedisServer::freeze);

        // If a stall spent the wait of a registry's lock or a composite before its first attempt,
        // that call would be bounded like a try. A mutex is not, so it can have a short wait.
        let (limit, short_limit) = (secs(1), millis(20));
        let mutex = client.mutex("short").wait(short_limit);
        let short_wait = overrun(short_limit, mutex.lock());

        // This blocks as soon as every call has begun.
        let block = async { std::thread::sleep(limit * 2) };
        let ((), short_overrun, ()) =
            tokio::join!(biased; gives_up(&client, limit), short_wait, block);

        assert!(short_overrun < LONG_TIMEOUT / 4, "{short_overrun:?} on {client:?}");
    }
}

fn patient(url: String) -> Client {
    Client::builder(url).request_timeout(LONG_TIMEOUT).build().unwrap()
}

#[tokio::test]
#[ignore = "slow"]
async fn wait_ends_on_each_frozen_redis_needs_extended() {
    let dialects = ["native", "plain", "redisson"].map(TestStore::redis);
    for store in dialects.into_iter().chain([TestStore::quorum().await]) {
        let freeze = || store.redis_servers().iter().for_each(RedisServer::freeze);
        gives_up_once_frozen(store.client_with_timeout(LONG_TIMEOUT), freeze).await;
    }
    let cluster = RedisCluster::start();
    let freeze = || cluster.servers().iter().for_each(RedisServer::freeze);
    gives_up_once_frozen(patient(cluster.url()), freeze).await;
    let group = Replicated::start(1);
    gives_up_once_frozen(patient(group.url()), || group.primary().freeze()).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn wait_ends_on_a_frozen_server_needs_postgres() {
    let server = Postgres::start();
    gives_up_once_frozen(patient(server.url()), || server.freeze()).await;
    server.thaw();
}

/// Connecting now takes longer than any of the waits.
async fn short_waits_reconnect(client: Client, proxy: &Proxy) {
    measure(&client).await;
    proxy.delay_replies(millis(150));
    proxy.cut();
    let start = Instant::now();
    while let Err(error) = client.mutex("job").wait(millis(2)).lock().await {
        assert!(start.elapsed() < LONG_TIMEOUT, "{error}");
    }
}

#[tokio::test]
async fn short_waits_reconnect_over_a_longer_route() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    short_waits_reconnect(patient(proxy.url()), &proxy).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn short_waits_reconnect_over_a_longer_route_needs_postgres() {
    let server = Postgres::start();
    let proxy = Proxy::before_stream(server.port());
    let url = server.url().replace(&format!("127.0.0.1:{}", server.port()), &proxy.addr());
    short_waits_reconnect(patient(url), &proxy).await;
}
