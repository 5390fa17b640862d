//! Tests forced failovers that do not proceed while the primary stays healthy.

use std::time::Duration;

use fencelock_core::{InspectRequest, Moment, Renewed, Token};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store, rt};
use fencelock_testkit::{RedisServer, Replicated, eventually};

use crate::support::{name, renew, store_at, take, token, within};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts one replica and a Sentinel that never gives up on it, and takes the lock `k`.
async fn holding() -> (Replicated, RedisStore, Token) {
    let service = Replicated::start_with(1, 1, true, |server| server);
    for setting in ["down-after-milliseconds", "failover-timeout"] {
        service.sentinels()[0].cli(&["SENTINEL", "SET", "fencelock", setting, "600000"]);
    }
    // A forced failover rejects a replica whose last report is three of these periods old. It polls
    // only once a second, so a failover that TILT mode has delayed needs the default.
    service.sentinels()[0].cli(&["SENTINEL", "DEBUG", "info-period", "10000"]);

    let (store, holder) = (store_at(&service.url(), Dialect::Native), token());
    let _ = take(&store, "k", holder).await;
    (service, store, holder)
}

fn await_report(sentinel: &RedisServer, query: &[&str], text: &str) {
    eventually(PATIENCE, text, || format!("{:?}", sentinel.cli(query)).contains(text));
}

async fn fail_over_until_the_promotion(service: &Replicated, store: &RedisStore) {
    let sentinel = &service.sentinels()[0];
    sentinel.cli(&["SENTINEL", "FAILOVER", "fencelock"]);
    await_report(sentinel, &["SENTINEL", "MASTER", "fencelock"], "wait_promotion");
    let failovers = store.failovers().expect("Redis reports failovers");
    rt::timeout(PATIENCE, failovers.after(Moment::START)).await.expect("the client disconnects");
}

#[tokio::test]
async fn sentinel_in_tilt_mode_leaves_the_primary_in_use_until_it_acts() {
    let (service, store, holder) = holding().await;
    let (sentinel, old) = (&service.sentinels()[0], service.primary().port());
    // Every timer tick now counts as a clock jump.
    sentinel.cli(&["SENTINEL", "DEBUG", "tilt-trigger", "1"]);
    await_report(sentinel, &["INFO", "sentinel"], "sentinel_tilt:1");
    sentinel.cli(&["SENTINEL", "FAILOVER", "fencelock"]);
    // Another URL gets its own watcher, as a new process would.
    let newcomer = store_at(&format!("{}?replicas=0", service.url()), Dialect::Native);
    let _ = take(&newcomer, "new", token()).await;
    assert!(matches!(renew(&store, "k", holder).await, Ok(Renewed::Extended { .. })));
    let failovers = store.failovers().expect("Redis reports failovers");
    assert_eq!(failovers.latest(), Moment::START);
    sentinel.cli(&["SENTINEL", "DEBUG", "tilt-trigger", "600000", "tilt-period", "1"]);
    service.await_failover_from(old);
    rt::timeout(PATIENCE, failovers.after(Moment::START)).await.expect("the client follows");
}

#[tokio::test]
async fn frozen_replica_blocks_requests_and_is_named_in_the_error() {
    let (service, store, holder) = holding().await;
    let replica = &service.servers()[1];
    replica.freeze();
    fail_over_until_the_promotion(&service, &store).await;
    let request = InspectRequest::new(name("k"));
    let error = store.inspect(&request, within(&store, 1_000)).await.expect_err("no primary");
    let text = error.to_string();
    assert!(text.contains(&format!("{} has not been promoted", replica.addr())), "{text}");
    assert!(text.contains("failover-timeout") && !text.contains("reached"), "{text}");
    replica.resume();
    renew(&store, "k", holder).await.map(drop).expect("the promoted replica replies");
}

#[tokio::test]
async fn refused_promotion_returns_to_the_primary() {
    let (service, store, _) = holding().await;
    service.servers()[1].cli(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    fail_over_until_the_promotion(&service, &store).await;
    let request = InspectRequest::new(name("k"));
    store.inspect(&request, within(&store, 60_000)).await.map(drop).expect("the old primary");
    await_report(&service.sentinels()[0], &["SENTINEL", "MASTER", "fencelock"], "wait_promotion");
}
