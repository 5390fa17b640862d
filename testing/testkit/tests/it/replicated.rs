//! Tests start-up, failover and the return of the old primary.

use fencelock_testkit::{Replicated, eventually};
use std::time::Duration;

#[test]
fn replica_has_confirmed_a_write_when_the_service_has_started() {
    let service = Replicated::without_sentinels(1);

    let info = format!("{:?}", service.primary().cli(&["INFO", "replication"]));

    assert!(info.contains("state=online"), "{info}");
    assert!(!info.contains(",offset=0,"), "{info}");
}

#[test]
fn killed_primary_is_replaced_and_rejoins() {
    let service = Replicated::start(2);
    let old = service.primary().port();
    service.primary().cli(&["SET", "k", "v"]);
    service.primary().await_replication(2);
    service.primary().kill();
    service.await_failover_from(old);
    let new = service.primary();
    assert_ne!(new.port(), old);
    let value: String = redis::from_redis_value(new.cli(&["GET", "k"])).expect("a string");
    assert_eq!(value, "v");
    let old = service.servers().iter().find(|server| server.port() == old).expect("it is ours");
    old.restart();
    service.settle();
    assert_eq!(service.replicas().len(), 2);
}

#[test]
fn frozen_primary_is_replaced_and_demoted() {
    let service = Replicated::start(1);
    let old = service.primary();
    old.freeze();
    service.await_failover_from(old.port());
    old.resume();
    eventually(Duration::from_secs(20), "the old primary becomes a replica", || {
        // The sentinels also close the connections to it.
        format!("{:?}", old.try_cli(&["ROLE"])).contains("slave")
    });
}
