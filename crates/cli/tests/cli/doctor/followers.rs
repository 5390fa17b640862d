//! Checks of what follows a primary: slow replicas, masked ones, and tools that copy the data.

use std::thread::sleep;
use std::time::Duration;

use fencelock_testkit::{Proxy, RedisCluster, RedisServer, Replicated};

use super::tool::Tool;
use super::{assert_finds, assert_sound, at, durable};
use crate::support::faults::redis;

const SLOW: &str = "for a slow replica";
const MASKED: &str = "masks its replica";

/// Starts a primary with one nearby replica, which is online.
fn pair(sentinels: usize) -> Replicated {
    Replicated::start_with(1, sentinels, true, |it| it.config("appendonly", "yes"))
}

/// Starts a replica that is 80 ms away from `primary`, and returns it with its link.
fn distant_replica(primary: &RedisServer) -> (RedisServer, Proxy) {
    let link = Proxy::before_stream(primary.port());
    link.delay_requests(Duration::from_millis(80));

    let replica = durable().config("replicaof", &format!("127.0.0.1 {}", link.port())).start();
    (replica, link)
}

#[test]
fn tool_that_slows_grants_is_found_and_both_remedies_work() {
    for sentinels in [0, 3] {
        let service = pair(sentinels);
        let url = if sentinels == 0 { service.primary().url() } else { service.url() };
        let tool = Tool::slow(service.primary());

        let fix = assert_finds(&at(&url), "warn", "replication", SLOW);

        assert!(fix.contains("set replicas=1 in the URL"), "{fix}");
        assert_sound(&at(&format!("{url}?replicas=1")));

        assert!(fix.contains("stop the tool at 127.0.0.1"), "{fix}");
        drop(tool);
        assert_sound(&at(&url));
    }
}

#[test]
fn slow_shard_is_named_without_advice_that_a_cluster_refuses() {
    let cluster = RedisCluster::builder().replicas(1).config("appendonly", "yes").start();
    let primary = &cluster.servers()[0];
    let fixture = at(&cluster.url());
    let tool = Tool::slow(primary);

    let detail = format!("{}: each grant waits", primary.addr());
    let fix = assert_finds(&fixture, "warn", "replication", &detail);

    assert_eq!(fix, "stop the tool at 127.0.0.1 once it has copied the data");
    drop(tool);
    assert_sound(&fixture);
}

#[test]
fn distant_replica_beside_a_nearby_one_is_found_unless_grants_skip_it() {
    let service = pair(0);
    let url = service.primary().url();
    let _distant = distant_replica(service.primary());

    for query in ["", "?replicas=2&acknowledge_within=1s"] {
        let fix = assert_finds(&at(&format!("{url}{query}")), "warn", "replication", "1 of 2 conf");

        assert!(fix.contains("set replicas=1 in the URL"), "{fix}");
    }
    assert_sound(&at(&format!("{url}?replicas=1")));
}

#[test]
fn only_replica_is_found_while_it_is_distant() {
    let primary = durable().config("repl-diskless-sync-delay", "0").start();
    let (_replica, link) = distant_replica(&primary);
    let fixture = at(&primary.url());

    let fix = assert_finds(&fixture, "warn", "replication", SLOW);

    assert_eq!(fix, "move the slow replica closer to the primary, or reduce its load");
    link.delay_requests(Duration::ZERO);
    assert_sound(&fixture);
}

#[test]
fn healthy_pair_is_sound_near_the_client_and_far_from_it() {
    let service = pair(0);
    let proxy = Proxy::start(service.primary());
    let fixture = at(&proxy.url());
    assert_sound(&fixture);

    proxy.delay_requests(Duration::from_millis(40));
    proxy.delay_replies(Duration::from_millis(40));

    assert_sound(&fixture);
}

#[test]
fn masked_replica_is_found_until_the_url_requires_it() {
    let primary = durable().start();
    let _replica = Tool::masked_replica(&primary);
    let url = primary.url();

    for query in ["", "?replicas=0"] {
        let fix = assert_finds(&at(&format!("{url}{query}")), "warn", "acknowledgement", MASKED);

        assert!(fix.starts_with("set replicas=1 in the URL"), "{fix}");
    }
    assert_sound(&at(&format!("{url}?replicas=1")));
}

#[test]
fn masked_replica_of_a_cluster_is_found() {
    let cluster = RedisCluster::start();
    let _replica = Tool::masked_replica(&cluster.servers()[0]);

    let fix = assert_finds(&at(&cluster.url()), "warn", "acknowledgement", MASKED);

    assert!(fix.starts_with("use fencing tokens"), "{fix}");
}

#[test]
fn tool_is_not_taken_for_a_replica() {
    for start_tool in [Tool::mute, Tool::slow] {
        let primary = durable().start();
        let _tool = start_tool(&primary);
        redis(&primary, "SET first write");
        let fixture = at(&primary.url());

        let report = fixture.run(["doctor"]).stdout;

        assert!(report.contains("no replicas"), "{report}");
        assert_sound(&fixture);
    }
}

#[test]
fn tool_that_never_answered_is_not_a_silent_replica() {
    let service = pair(0);
    let _tool = Tool::mute(service.primary());

    // A replica that has not reported for this long is silent.
    sleep(Duration::from_secs(4));

    assert_sound(&at(&service.primary().url()));
}
