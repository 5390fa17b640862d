//! Checks the addresses that a Sentinel or a Cluster announces.

mod preloaded;

use fencelock_testkit::{RedisCluster, RedisServer, Replicated, eventually, port::ReservedPort};
use serde_json::Value;

use super::{assert_finds, at};
use crate::support::faults::redis;
use crate::support::{Finished, LIMIT};

/// An uptime in seconds after which a server no longer counts as just restarted.
const SETTLED: u64 = 5;

fn doctor(url: &str) -> Finished {
    at(url).run(["doctor", "--json"])
}

/// Returns the checks whose detail contains `words`.
fn checks_with(ended: &Finished, words: &str) -> Vec<Value> {
    let mut checks = ended.objects();
    checks.retain(|check| check["detail"].as_str().is_some_and(|text| text.contains(words)));
    checks
}

#[track_caller]
fn assert_same_server(ended: &Finished) {
    assert_eq!(ended.code, 0, "{ended:?}");
    assert_eq!(checks_with(ended, "run ID"), Vec::<Value>::new());
}

/// Returns a field of the Sentinel's state of the primary.
fn monitored(sentinel: &RedisServer, field: &str) -> String {
    let state = format!("{:?}", sentinel.cli(&["SENTINEL", "MASTER", "fencelock"]));
    let quoted_words = state.split('"').skip(1).step_by(2);
    quoted_words.skip_while(|word| *word != field).nth(1).unwrap().to_owned()
}

fn wait_until_settled(server: &RedisServer) {
    eventually(LIMIT, "the server has run for some seconds", || {
        let info = format!("{:?}", server.cli(&["INFO", "server"]));
        let (_, rest) = info.split_once("uptime_in_seconds:").unwrap();
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        digits.parse::<u64>().unwrap() >= SETTLED
    });
}

/// Starts a primary, its replicas and one Sentinel, which starts no failover by itself.
fn service(replicas: usize) -> Replicated {
    let service = Replicated::start_with(replicas, 1, true, |server| server);
    let sentinel = &service.sentinels()[0];
    redis(sentinel, "SENTINEL SET fencelock down-after-milliseconds 600000");
    redis(sentinel, "SENTINEL SET fencelock failover-timeout 600000");

    eventually(LIMIT, "Sentinel knows the run ID", || !monitored(sentinel, "runid").is_empty());
    service
}

#[test]
#[ignore = "slow"]
fn restart_that_sentinel_has_not_noticed_is_not_another_server_needs_extended() {
    let service = service(0);
    let (primary, sentinel) = (service.primary(), &service.sentinels()[0]);
    redis(sentinel, "SENTINEL DEBUG info-period 600000");
    let former_id = monitored(sentinel, "runid");

    primary.kill();
    primary.restart();
    let at_once = doctor(&service.url());
    wait_until_settled(primary);
    let later = doctor(&service.url());

    assert_eq!(monitored(sentinel, "runid"), former_id, "Sentinel has not asked again");
    assert_same_server(&at_once);
    assert_same_server(&later);
}

#[test]
#[ignore = "slow"]
fn promoted_replica_is_not_another_server_while_the_failover_lasts_needs_extended() {
    let service = service(2);
    let sentinel = &service.sentinels()[0];
    let [_, promoted, stubborn] = service.servers() else { panic!("three servers") };
    // The failover lasts until every replica follows the new primary.
    redis(sentinel, "SENTINEL DEBUG slave-reconf-timeout 600000");
    redis(stubborn, "ACL SETUSER default -slaveof -replicaof");
    redis(stubborn, "CONFIG SET replica-priority 0");
    // Sentinel promotes no replica whose last `INFO` is more than three periods old.
    redis(sentinel, "SENTINEL DEBUG info-period 1000");
    wait_until_settled(promoted);

    eventually(LIMIT, "Sentinel accepts the failover", || {
        sentinel.try_cli(&["SENTINEL", "FAILOVER", "fencelock"]).is_ok()
    });
    eventually(LIMIT, "the promotion", || service.primary().port() == promoted.port());
    let ended = doctor(&service.url());

    assert_eq!(monitored(sentinel, "failover-state"), "reconf_slaves");
    assert!(!checks_with(&ended, &format!(":{}", promoted.port())).is_empty(), "{ended:?}");
    assert_eq!(checks_with(&ended, "run ID"), Vec::<Value>::new());
}

#[test]
fn user_who_may_not_read_a_run_id_gets_no_finding_about_it() {
    let service = service(0);
    let (primary, sentinel) = (service.primary(), &service.sentinels()[0]);
    redis(primary, "ACL SETUSER app on >p ~* &* +@all -info");
    redis(sentinel, "ACL SETUSER app on >p -@all +sentinel|get-master-addr-by-name");

    let without_info = doctor(&service.url().replace("://", "://app:p@"));
    let without_master = doctor(&format!("{}?sentinel_user=app&sentinel_pass=p", service.url()));

    assert_same_server(&without_info);
    assert_same_server(&without_master);
}

#[test]
fn unreachable_node_is_blamed_on_the_url_only_if_the_url_has_its_address() {
    let mapped = ReservedPort::random();
    let cluster = RedisCluster::builder().primaries(1).start();
    redis(&cluster.servers()[0], &format!("CONFIG SET cluster-announce-port {}", mapped.port()));
    let listing_both =
        format!("{},127.0.0.1:{}", cluster.url().trim_end_matches('/'), mapped.port());

    let announced = assert_finds(
        &at(&cluster.url()),
        "fail",
        "connection",
        "the Cluster announced this address",
    );
    let written = assert_finds(&at(&listing_both), "fail", "connection", "check the address");

    assert!(announced.contains("cluster-announce-ip"), "{announced}");
    assert!(!announced.contains("URL"), "{announced}");
    assert!(written.starts_with("correct the URL or start the server"), "{written}");
}
