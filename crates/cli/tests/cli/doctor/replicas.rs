//! Checks what would happen in a failover.

use std::thread::sleep;
use std::time::Duration;

use fencelock_testkit::{RedisCluster, RedisServer, Replicated};

use super::{apply, assert_finds, assert_sound, at};
use crate::support::faults::redis;

fn service(replicas: usize) -> Replicated {
    Replicated::start_with(replicas, 3, true, |it| it.config("appendonly", "yes"))
}

#[test]
fn settings_that_undermine_a_sentinel_failover_are_found_and_fixed() {
    let service = service(1);
    let fixture = at(&format!("{}?replicas=1", service.url()));
    let [primary, replica] = service.servers() else { panic!("two servers") };
    for (server, fault, name, detail) in [
        (replica, "CONFIG SET replica-priority 0", "failover", "replica-priority 0"),
        (replica, "CONFIG SET replica-read-only no", "replication", "stops other clients"),
        (primary, "CONFIG SET replica-read-only no", "replication", "replica-read-only"),
        (replica, "CONFIG SET no-appendfsync-on-rewrite yes", "persistence", "suspends"),
        (replica, "ACL SETUSER default -hdel", "permissions", "hdel"),
    ] {
        redis(server, fault);
        apply(&assert_finds(&fixture, "warn", name, detail));
        assert_sound(&fixture);
    }
    replica.kill();
    assert_finds(&fixture, "warn", "failover", "no healthy replica");
}

#[test]
fn default_url_is_sound_unless_grants_cannot_wait_for_the_replica() {
    let service = service(1);
    let [primary, replica] = service.servers() else { panic!("two servers") };
    let fixture = at(&service.url());
    let report = fixture.run(["doctor"]).stdout;
    assert!(report.contains("every online replica (1 now)"), "{report}");
    assert_sound(&fixture);

    let opted_out = at(&format!("{}?replicas=0", service.url()));
    let fix = assert_finds(&opted_out, "warn", "acknowledgement", "can lose a held lock");
    assert_eq!(fix, "remove replicas=0 from the URL");

    for (server, status) in [(primary, "fail"), (replica, "warn")] {
        redis(server, "ACL SETUSER default -wait -pexpireat");
        apply(&assert_finds(&fixture, status, "permissions", "wait pexpireat"));
        assert_sound(&fixture);
    }
}

#[test]
fn silent_replica_warns_beside_another_and_fails_alone() {
    let service = Replicated::without_sentinels(2);
    let [primary, first, second] = service.servers() else { panic!("three servers") };
    let fixture = at(&primary.url());

    first.freeze();
    assert_finds(&fixture, "warn", "acknowledgement", "waits for its timeout");

    second.freeze();
    let fix = assert_finds(&fixture, "fail", "acknowledgement", "no replica answers");
    assert!(fix.contains("CLIENT KILL TYPE replica"), "{fix}");
}

#[test]
fn a_primary_without_masterauth_is_found_and_fixed() {
    let service = service(1);
    let [primary, replica] = service.servers() else { panic!("two servers") };
    redis(primary, "ACL SETUSER copier on >s3cret +@all");
    redis(replica, "CONFIG SET masteruser copier masterauth s3cret");
    let fixture = at(&format!("{}?replicas=1", service.url()));
    let detail = format!("{}: without masterauth", primary.addr());
    let fix = assert_finds(&fixture, "warn", "failover", &detail);
    assert!(fix.contains("masteruser copier"), "{fix}");
    apply(&format!("REPLICATION_PASSWORD=s3cret\n{fix}"));
    assert_sound(&fixture);
}

#[test]
fn user_missing_on_a_replica_is_reported() {
    let service = service(1);
    let [primary, replica] = service.servers() else { panic!("two servers") };
    redis(primary, "ACL SETUSER app on >s3cret ~* &* +@all");
    let fixture = at(&service.url().replace("://", "://app:s3cret@"));
    let fix = assert_finds(&fixture, "warn", "connection", &format!("replica {}", replica.addr()));
    assert!(fix.contains("create this user on that replica"), "{fix}");
}

#[test]
fn unpromotable_replica_warns_unless_all_must_acknowledge() {
    let service = service(2);
    redis(service.replicas()[0], "CONFIG SET replica-priority 0");
    let fixture = |replicas| at(&format!("{}?replicas={replicas}", service.url()));
    assert!(assert_finds(&fixture(1), "warn", "failover", "unequal").contains("replicas=2"));
    assert_sound(&fixture(2));
}

#[test]
fn a_sentinel_in_tilt_is_found_even_if_the_url_omits_it() {
    let service = service(1);
    let tilted = &service.sentinels()[2];
    redis(tilted, "SENTINEL DEBUG tilt-trigger 300 tilt-period 600000");
    tilted.freeze();
    sleep(Duration::from_millis(400));
    tilted.resume();
    for url in [service.url(), service.url().replace(&format!(",{}", tilted.addr()), "")] {
        assert_finds(&at(&url), "warn", "failover", &format!("{}: in TILT", tilted.addr()));
    }
}

#[test]
#[ignore = "slow"]
fn a_shard_that_cannot_fail_over_is_found_and_fixed_needs_extended() {
    let cluster = RedisCluster::builder().replicas(1).config("appendonly", "yes").start();
    let fixture = at(&cluster.url());
    let is_replica = |it: &&RedisServer| format!("{:?}", it.cli(&["ROLE"])).contains("slave");
    let replica = cluster.servers().iter().find(is_replica).unwrap();
    redis(replica, "CONFIG SET cluster-replica-no-failover yes");
    apply(&assert_finds(&fixture, "warn", "failover", &replica.addr()));
    assert_sound(&fixture);
}
