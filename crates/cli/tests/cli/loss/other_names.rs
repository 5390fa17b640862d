//! After `run A B` loses A, it keeps B until the command has stopped, and then releases it.

use std::thread;

use fencelock_testkit::{RedisCluster, RedisServer};

use crate::support::{Fixture, LIMIT, PATIENT, finish, on_each_store, wait_for_stderr};

/// A renewal finds the loss after 7 s. KILL is due 10 s later, and the lease ends after another 4 s.
const TIMING: [&str; 2] = ["--ttl=21s", "--grace=10s"];

/// Ignores TERM, and runs until the file named by `$0` exists.
const WORK: &str = r#"trap '' TERM; echo inside; while [ ! -e "$0" ]; do sleep 0.1; done"#;

on_each_store!(kept_until_the_command_stops);

/// The cases run concurrently, because each one waits for a renewal.
fn kept_until_the_command_stops(fixture: &Fixture) {
    let dies_before_its_child = format!("({WORK}) & wait");
    let cases: [(&str, &[&str], &str); 4] = [
        ("term", &["--on-lost=term"], WORK),
        ("ignore", &["--on-lost=ignore"], WORK),
        ("limits", &["--min-hold=1s", "--max-hold=1h"], WORK),
        ("leftover", &[], &dies_before_its_child),
    ];

    thread::scope(|scope| {
        for (case, flags, script) in cases {
            scope.spawn(move || assert_kept(fixture, case, flags, script));
        }
    });
}

#[test]
fn kept_in_the_plain_dialect() {
    let server = RedisServer::start();
    kept_until_the_command_stops(&Fixture::on(&server).set("FENCELOCK_DIALECT", "plain"));
}

#[test]
#[ignore = "slow"]
fn kept_on_a_cluster_needs_extended() {
    let cluster = RedisCluster::start();
    kept_until_the_command_stops(&Fixture::at(&format!("{}?{PATIENT}", cluster.url())));
}

#[test]
#[ignore = "slow"]
fn kept_on_a_quorum_needs_extended() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(|server| format!("{}?{PATIENT}", server.url()));
    let fixture = Fixture::at(&urls.join(" "));
    assert_eq!(fixture.run(["init"]).code, 0);

    kept_until_the_command_stops(&fixture);
}

#[test]
fn kept_if_the_loss_follows_a_revocation() {
    let server = RedisServer::start();
    let script = format!(
        "trap 'revoked=1' TERM; (trap '' TERM; fencelock revoke '{{revoked}}a'); \
         until [ $revoked ]; do sleep 0.1; done; {WORK}"
    );
    assert_kept(&Fixture::on(&server), "revoked", &[], &script);
}

#[test]
fn expire_if_the_command_runs_on_after_an_ignored_loss() {
    let fixture = Fixture::new();
    let mut run = fixture.hold(&["a", "b", "--ttl=6s", "--on-lost=ignore"]);
    assert_eq!(fixture.run(["release", "a", "--force", "--yes"]).code, 0);

    assert_eq!(fixture.run(["run", "b", "--wait=30s", "--", "true"]).code, 0);
    assert!(run.exited().is_none(), "{}", run.stderr());

    fixture.release_holders();
    assert_eq!(finish(&mut run).code, 79);
}

fn assert_kept(fixture: &Fixture, case: &str, flags: &[&str], script: &str) {
    // A Cluster needs the common hash tag.
    let lost = format!("{{{case}}}a");
    let other = format!("{{{case}}}b");
    let command = ["--", "sh", "-c", script, case];
    let mut run = fixture.start([&["run", &lost, &other][..], &TIMING, flags, &command].concat());
    run.wait_for_stdout(LIMIT, "inside");

    assert_eq!(fixture.run(["release", &lost, "--force", "--yes"]).code, 0, "{case}");
    wait_for_stderr(&mut run, "was lost");
    let during = fixture.run(["run", &other, "--wait=1s", "--", "true"]);
    assert_eq!(during.code, 75, "{case}: {during:?}");

    fixture.write(case, "");
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{case}: {ended:?}");

    // The wait is too short for the lease to expire.
    let after = fixture.run(["run", &other, "--wait=3s", "--", "true"]);
    assert_eq!(after.code, 0, "{case}: {after:?}");
}
