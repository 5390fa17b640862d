//! Tests `revoke`, which asks a holder to release its lock.

use std::time::{Duration, Instant};

use fencelock_testkit::{Process, RedisServer};

use crate::support::{Fixture, LIMIT, SHORT_TTL, each_store, finish, wait_for_stderr};

/// A command that logs each TERM and exits shortly after the first.
const EXITS_ON_TERM: &str = "trap 'echo term >> log; sleep 0.3; exit 7' TERM; echo inside; \
                      while :; do sleep 0.01; done";
/// A command that logs each TERM and runs until the file `go` appears.
const IGNORES_TERM: &str = "trap 'echo term >> log' TERM; echo inside; \
                        while [ ! -e go ]; do sleep 0.01; done; exit 5";

fn start(fixture: &Fixture, flags: &[&str], script: &str) -> Process {
    let words = [&["run", "job", "--ttl", SHORT_TTL], flags, &["--", "sh", "-c", script]].concat();
    let mut run = fixture.start(words);
    run.wait_for_stdout(LIMIT, "inside");
    run
}

#[test]
fn command_gets_one_term_and_keeps_its_exit_code() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &[], EXITS_ON_TERM);
        let revoked = fixture.run(["revoke", "job"]);
        assert_eq!((revoked.code, revoked.stderr.as_str()), (0, ""), "{revoked:?}");
        assert!(revoked.stdout.starts_with("asked process "), "{revoked:?}");
        let ended = finish(&mut run);
        assert_eq!(ended.code, 7, "{ended:?}");
        ended.assert_one_own_line(&["lock `job`", "was revoked", "TERM"]);
        assert_eq!(fixture.read("log"), "term\n");
        assert_eq!(fixture.run(["show", "job"]).code, 1, "the lock was released");
    }
}

#[test]
fn command_killed_by_term_exits_143() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &[], "echo inside; exec sleep 60");
        let revoked = fixture.run(["revoke", "job", "--wait", "20s"]);
        assert_eq!(revoked.code, 0, "{revoked:?}");
        assert!(revoked.stdout.contains("lock `job` was released"), "{revoked:?}");
        assert_eq!(finish(&mut run).code, 143);
    }
}

#[test]
#[ignore = "slow"]
fn without_kill_the_command_gets_only_one_term_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &["--grace", "50ms"], IGNORES_TERM);
        let started = Instant::now();
        let revoked = fixture.run(["revoke", "job", "--wait", "3s"]);
        assert!(started.elapsed() >= Duration::from_secs(3), "{:?}", started.elapsed());
        revoked.assert_refused(75, &["lock `job`", "still held by process", "3s"]);
        // A notification, several renewals and a second revoke still cause only one TERM.
        assert_eq!(fixture.run(["revoke", "job"]).code, 0);
        let shown = fixture.run(["show", "job", "--json"]);
        assert_eq!(shown.objects()[0]["revoked"], true);
        assert!(fixture.run(["show", "job"]).stdout.contains("revoked "));
        assert!(fixture.run(["ls"]).stdout.contains("[revoked]"));
        assert_eq!(fixture.read("log"), "term\n");
        fixture.release_holders();
        assert_eq!(finish(&mut run).code, 5);
        let mut next = fixture.hold(&["job"]);
        let shown = fixture.run(["show", "job", "--json"]);
        assert_eq!(shown.objects()[0]["revoked"], false, "the next holder is not revoked");
        assert_eq!(finish(&mut next).code, 0);
    }
}

#[test]
fn kill_applies_after_the_grace_period() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &["--grace", "200ms", "--kill"], IGNORES_TERM);
        let revoked = fixture.run(["revoke", "job", "--wait", "20s"]);
        assert_eq!(revoked.code, 0, "{revoked:?}");
        let ended = finish(&mut run);
        assert_eq!(ended.code, 137, "{ended:?}");
        assert_eq!(fixture.read("log"), "term\n");
        ended.assert_one_own_line(&["lock `job`", "was revoked", "within 200ms"]);
    }
}

#[test]
fn later_loss_exits_79() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &["--grace", "100ms"], IGNORES_TERM);
        assert_eq!(fixture.run(["revoke", "job"]).code, 0);
        wait_for_stderr(&mut run, "was revoked");
        assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
        let ended = finish(&mut run);
        assert_eq!(ended.code, 79, "{ended:?}");
    }
}

#[test]
fn free_lock_succeeds() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        for flags in [&[][..], &["--wait", "10s"]] {
            let ended = fixture.run([&["revoke", "job"], flags].concat());
            assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{ended:?}");
            assert!(ended.stdout.contains("lock `job` is free"), "{ended:?}");
        }
        let ended = fixture.run(["revoke", "job", "--json"]);
        assert_eq!(ended.objects()[0]["holder"], serde_json::Value::Null);
    }
}

#[test]
#[ignore = "slow"]
fn unattended_lock_is_refused_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let token = fixture.acquire(&["job", "--ttl", "60s"]);
        assert_eq!(fixture.run(["show", "job", "--json"]).objects()[0]["unattended"], true);
        let parts = ["lock `job`", "can't revoke", "no running process", "release"];
        fixture.run(["revoke", "job"]).assert_refused(64, &parts);
        fixture.run(["revoke", "job", "--wait", "1s"]).assert_refused(64, &parts);
        // A manual renewal leaves the lease unattended.
        assert_eq!(fixture.run(["renew", "job", "--token", &token]).code, 0);
        fixture.run(["revoke", "job"]).assert_refused(64, &parts);
        assert_eq!(fixture.run(["run", "left", "--min-hold", "60s", "--", "true"]).code, 0);
        fixture.run(["revoke", "left"]).assert_refused(64, &["lock `left`", "no running process"]);
        assert_eq!(fixture.run(["show", "left", "--json"]).objects()[0]["revoked"], false);
    }
}

#[test]
fn foreign_values_and_other_dialects_are_refused() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    server.cli(&["RPUSH", "fencelock:odd", "x"]);
    fixture.run(["revoke", "odd"]).assert_refused(75, &["lock `odd`", "list"]);
    server.cli(&["SET", "job", "of another library", "PX", "60000"]);
    fixture.run(["revoke", "job"]).assert_refused(64, &["lock `job`", "plain"]);
    fixture.run(["revoke", "job", "--dialect", "plain"]).assert_refused(64, &["plain"]);
    fixture
        .run(["revoke", "job", "--dialect", "plain", "--wait", "1s"])
        .assert_refused(64, &["plain"]);
    assert_eq!(fixture.run(["show", "job", "--dialect", "plain"]).code, 0, "the lock is unchanged");
}

#[test]
#[ignore = "slow"]
fn waiters_are_counted_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut run = start(&fixture, &[], EXITS_ON_TERM);
        assert_eq!(fixture.run(["show", "job", "--json"]).objects()[0]["queue"], 0);
        let mut waiter = fixture.start(["run", "job", "--", "true"]);
        wait_for_stderr(&mut waiter, "waiting for lock `job`");
        fencelock_testkit::eventually(LIMIT, "one waiter is queued", || {
            fixture.run(["show", "job", "--json"]).objects()[0]["queue"] == 1
        });
        assert!(fixture.run(["show", "job"]).stdout.contains("waiting        1\n"));
        assert!(fixture.run(["ls"]).stdout.contains("[1 waiting]"));
        let revoked = fixture.run(["revoke", "job", "--json"]);
        let object = &revoked.objects()[0];
        assert_eq!((&object["queue"], &object["revoked"]), (&1.into(), &true.into()), "{object}");
        assert_eq!(finish(&mut run).code, 7);
        assert_eq!(finish(&mut waiter).code, 0);
    }
}

#[test]
fn invalid_arguments_are_refused() {
    let fixture = Fixture::new();
    fixture.run(["revoke"]).assert_refused(64, &["NAME"]);
    fixture.run(["revoke", "a", "b"]).assert_refused(64, &["b"]);
    fixture.run(["revoke", "a", "--wait", "5x"]).assert_refused(64, &["--wait", "`5x`"]);
    fixture.run(["revoke", "a", "--kil"]).assert_refused(64, &["--kil"]);
    let from = [("FENCELOCK_NO_WAIT", "true")];
    assert_eq!(fixture.run_with(&from, &["revoke", "a"]).code, 0);
}
