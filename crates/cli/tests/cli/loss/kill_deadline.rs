//! A command that ignores TERM is dead before its lease ends.
//!
//! The unit tests of `runner::lease` check the exact schedule on a manual clock.

use std::thread;
use std::time::{Duration, Instant};

use fencelock_testkit::process::{cont, stop_between_transactions};
use fencelock_testkit::{Process, RedisServer};

use crate::support::{Fixture, LIMIT, finish, last_seen_alive};

/// Leaves 400 ms between KILL and the end of validity, which is enough on a busy machine.
const LEASE: Duration = Duration::from_secs(20);
const IGNORES_TERM: &str = "trap '' TERM; sleep 60 & echo $$; wait";

/// The cases run concurrently, because each one waits for a whole lease.
#[test]
fn command_is_dead_before_the_lease_ends() {
    let cases: [(&str, fn()); 5] = [
        ("silent store", silent_store),
        ("frozen wrapper", || frozen_wrapper(IGNORES_TERM)),
        ("frozen wrapper, detached group", || {
            frozen_wrapper(
                "setsid sh -c 'for i in $(seq 200); do sleep 60 & done; echo $$; wait'; :",
            );
        }),
        ("max-hold", || max_hold("term")),
        ("max-hold, loss ignored", || max_hold("ignore")),
    ];
    thread::scope(|scope| {
        for (name, case) in cases {
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, case).unwrap();
        }
    });
}

fn silent_store() {
    let server = RedisServer::start();
    let fixture = Fixture::at(&server.url());
    let (mut run, group) = start(&fixture, &["--ttl", &lease()], IGNORES_TERM);
    server.freeze();
    assert_dies_within_the_lease(group);
    server.resume();
    let ended = finish(&mut run);
    assert!(ended.code == 79 && ended.stderr.contains("cannot renew"), "{ended:?}");
}

fn frozen_wrapper(script: &str) {
    let fixture = Fixture::new();
    let (mut run, group) = start(&fixture, &["--ttl", &lease()], script);
    stop_between_transactions(run.pid());
    assert_dies_within_the_lease(group);
    assert_eq!(fixture.run(["run", "job", "--wait", "10s", "--", "true"]).code, 0);
    cont(run.pid());
    assert_eq!(finish(&mut run).code, 79);
}

fn max_hold(on_lost: &str) {
    let fixture = Fixture::new();
    let flags = ["--max-hold", &lease(), "--on-lost", on_lost];
    let (mut run, group) = start(&fixture, &flags, IGNORES_TERM);
    assert_dies_within_the_lease(group);
    assert_eq!(finish(&mut run).code, 79);
}

fn lease() -> String {
    format!("{}s", LEASE.as_secs())
}

/// Starts `script`, and returns the process group that it prints.
fn start(fixture: &Fixture, flags: &[&str], script: &str) -> (Process, u32) {
    let mut run = fixture.start([&["run", "job"], flags, &["--", "sh", "-c", script]].concat());
    run.wait_for_stdout(LIMIT, "\n");
    let group = run.stdout().trim().parse().unwrap();
    (run, group)
}

/// The last grant or renewal that counts precedes this call.
#[track_caller]
fn assert_dies_within_the_lease(group: u32) {
    let start = Instant::now();
    // Polling reads the whole process table, so skip the time in which nothing is due.
    thread::sleep(LEASE * 9 / 10);
    let lived = last_seen_alive(group, start);
    assert!(lived < LEASE, "still alive after {lived:?}");
}
