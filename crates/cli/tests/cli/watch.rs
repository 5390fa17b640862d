//! `watch` follows one lock.

use fencelock_testkit::{Proxy, RedisServer, eventually};
use serde_json::json;

use crate::support::{Fixture, LIMIT, objects};

#[test]
fn each_change_of_holder_or_queue_is_one_line() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        let watch = fixture.start(["watch", "job", "--json", "--interval", "10ms"]);
        let lines =
            |count| eventually(LIMIT, "a line", || watch.stdout().matches('\n').count() >= count);
        lines(1);
        let token = fixture.acquire(&["job", "--ttl", "10m"]);
        lines(2);
        assert_eq!(fixture.run(["renew", "job", "--ttl", "20m", "--token", &token]).code, 0);
        let _waiter = fixture.start(["acquire", "job"]);
        lines(3);
        assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
        lines(4);
        let events = objects(&watch.stdout());
        let states: Vec<_> = events[..4].iter().map(|it| [&it["state"], &it["queue"]]).collect();
        assert_eq!(json!(states), json!([["free", 0], ["held", 0], ["held", 1], ["held", 0]]));
        assert!(events[3]["fencing_token"].as_u64() > events[2]["fencing_token"].as_u64());
    }
}

#[test]
fn an_outage_is_fatal_only_at_start_up() {
    let server = RedisServer::start();
    let (fixture, proxy) = (Fixture::at(&server.url()), Proxy::start(&server));
    let command = ["watch", "job", "--store", &proxy.url()];
    let mut watch = fixture.start(command);
    watch.wait_for_stdout(LIMIT, " free");
    proxy.blackhole();
    watch.wait_for_stdout(LIMIT, " unknown");
    assert_eq!(fixture.run(command).code, 69);
    fixture.acquire(&["job", "--ttl", "10m"]);
    proxy.heal();
    watch.wait_for_stdout(LIMIT, " held by process");
}

#[test]
fn an_invalid_interval_is_refused() {
    for interval in ["1ms", "soon", "-1s"] {
        Fixture::new()
            .run(["watch", "job", "--interval", interval])
            .assert_refused(64, &["--interval"]);
    }
}
