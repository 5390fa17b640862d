//! Commands wait for a primary's online replicas by default.

use std::thread::sleep;
use std::time::Duration;

use fencelock_testkit::{Proxy, Replicated, eventually};

use crate::support::{Fixture, LIMIT, PATIENT, finish};

#[test]
fn call_that_may_not_wait_reports_a_silent_replica_as_unavailable() {
    let servers = Replicated::without_sentinels(1);
    servers.replicas()[0].freeze();
    let fixture = Fixture::at(&format!("{}?{PATIENT}", servers.primary().url()));

    for flag in ["--no-wait", "--cron", "--wait=1s"] {
        let ended = fixture.run(["run", "job", flag, "--", "echo", "ran"]);

        assert_eq!((ended.code, ended.stdout.as_str()), (69, ""), "{flag}: {ended:?}");
    }
}

#[test]
fn run_and_elect_outlast_a_pause_of_the_replica() {
    let servers = Replicated::without_sentinels(1);
    let replica = servers.replicas()[0];
    replica.freeze();
    let fixture = Fixture::at(&servers.primary().url());

    let mut run = fixture.start(["run", "job", "--", "touch", "ran"]);
    let mut elect = fixture.start(["elect", "leader", "--", "touch", "led"]);
    sleep(Duration::from_secs(5));
    assert!(!fixture.path("ran").exists());
    assert!(!fixture.path("led").exists());

    replica.resume();
    for (process, file) in [(&mut run, "ran"), (&mut elect, "led")] {
        let ended = finish(process);

        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(fixture.path(file).exists());
    }
}

#[test]
fn new_cron_job_gets_its_lock_on_a_distant_primary() {
    let servers = Replicated::without_sentinels(1);
    let proxy = Proxy::start(servers.primary());
    proxy.delay_requests(Duration::from_millis(150));
    proxy.delay_replies(Duration::from_millis(150));

    let monitor = servers.primary().monitor();
    let fixture = Fixture::at(&proxy.url());

    let ended = fixture.run(["run", "job", "--cron", "--", "echo", "ran"]);

    assert_eq!((ended.code, ended.stdout.as_str()), (0, "ran\n"), "{ended:?}");
    let confirmations = monitor.take().iter().filter(|seen| seen.name() == "WAIT").count();
    assert_eq!(confirmations, 1);
}

#[test]
fn new_cron_job_gets_its_lock_on_a_distant_primary_with_a_required_replica() {
    let servers = Replicated::without_sentinels(1);
    let proxy = Proxy::start(servers.primary());
    proxy.delay_requests(Duration::from_millis(200));
    proxy.delay_replies(Duration::from_millis(200));
    let fixture = Fixture::at(&format!("{}?replicas=1", proxy.url()));

    let ended = fixture.run(["run", "job", "--cron", "--", "echo", "ran"]);

    assert_eq!((ended.code, ended.stdout.as_str()), (0, "ran\n"), "{ended:?}");
}

#[test]
fn run_keeps_its_wait_limit_if_the_replica_falls_silent_after_the_hand_off() {
    let servers = Replicated::without_sentinels(1);
    let replica = servers.replicas()[0];
    let proxy = Proxy::start(servers.primary());
    let holder = Fixture::at(&format!("{}?replicas=0", servers.primary().url()));
    let token = holder.acquire(&["job", "--ttl=1h"]);
    let fixture = Fixture::at(&format!("{}?{PATIENT}", proxy.url()));
    let mut waiter = fixture.start(["run", "job", "--wait=6s", "--", "echo", "ran"]);
    eventually(LIMIT, "the waiter has queued", || {
        holder.run(["show", "job", "--json"]).objects()[0]["queue"] == 1
    });

    proxy.target_commands(&["WAIT"]);
    proxy.hold_replies();
    holder.run(["release", "job", "--token", &token]);
    proxy.wait_for_held_replies(1);
    replica.freeze();
    proxy.release_replies();

    let ended = finish(&mut waiter);
    assert_eq!((ended.code, ended.stdout.as_str()), (69, ""), "{ended:?}");
}
