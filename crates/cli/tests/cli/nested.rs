//! Calls inside `run` can use the store that they inherit.

use fencelock_testkit::RedisServer;

use crate::support::{Fixture, PATIENT, finish, wait_for_stderr};

#[test]
fn the_password_file_is_inherited_only_with_the_store() {
    let server = RedisServer::builder().password("sekret").start();
    let url = format!("redis://{}", server.addr());
    let fixture = Fixture::new().set("FENCELOCK_STORE", &url);
    fixture.write("pw", "sekret");
    let outer = ["run", "x", "--store-password-file=pw", "--export-token", "--", "sh", "-c"];
    for (script, code) in [
        ("cd .. && fencelock renew x --ttl 1m && fencelock run y -- fencelock run z -- env", 0),
        ("fencelock show x --store $FENCELOCK_STORE", 77),
    ] {
        let ended = fixture.run([&outer[..], &[script]].concat());
        assert!(ended.code == code && !ended.stdout.contains("sekret"), "{ended:?}");
    }
}

#[test]
fn a_denied_call_says_that_the_password_was_removed() {
    let server = RedisServer::builder().password("sekret").start();
    let fixture = Fixture::new().set("FENCELOCK_STORE", &server.url_as("default", "sekret"));
    let ended = fixture.run(["run", "x", "--", "fencelock", "run", "y", "--", "true"]);
    ended.assert_refused(77, &["removed the password", "--store-password-file"]);
}

#[test]
fn the_maximum_ttl_is_inherited() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(|server| format!("{}?{PATIENT}", server.url()));
    let fixture = Fixture::new().set("FENCELOCK_STORE", &urls.join(" "));
    assert_eq!(fixture.run(["init", "--max-ttl=1h"]).code, 0);
    for inner in [["renew", "x"], ["acquire", "y"]] {
        let outer = ["run", "x", "--max-ttl=1h", "--export-token", "--", "fencelock"];
        let ended = fixture.run([&outer[..], &inner, &["--ttl=10m"]].concat());
        assert_eq!(ended.code, 0, "{ended:?}");
    }
}

#[test]
fn a_deadlock_is_reported_without_waiting() {
    let server = RedisServer::start();
    for dialect in ["native", "redislock"] {
        let fixture = Fixture::on(&server).set("FENCELOCK_DIALECT", dialect);
        let ended = fixture.run(["run", "k", "--", "fencelock", "run", "k", "-w1h", "--", "true"]);
        ended.assert_refused(75, &["is busy: held by", "would deadlock"]);
    }
}

/// Waiting for the enclosing run's lock would deadlock.
#[test]
#[ignore = "slow"]
fn enclosing_lock_fails_without_waiting_needs_extended() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        for (outer, inner) in [
            (&["job"][..], "run job -- true"),
            (&["job"], "run job --wait 1h -- true"),
            (&["job"], "acquire job --shared --ttl 1m"),
            (&["job"], "elect job -q --store $FENCELOCK_STORE -- true"),
            (&["6a6f62", "--name-hex"], "run job -- true"),
            (&["job", "--limit", "2", "--permits", "2"], "run job --limit 2 -- true"),
        ] {
            let script = format!("fencelock {inner}; exit $?");
            let ended = fixture.run([&["run"], outer, &["--", "sh", "-c", &script]].concat());
            assert_eq!(ended.code, 75, "{inner}: {ended:?}");
            ended.assert_one_line(&["lock `job` is busy", "the enclosing `fencelock run`"]);
        }
        // Locks that do not conflict with the enclosing one are granted.
        for (outer, inner) in [
            (&["job"][..], "run other -- true"),
            (&["job"], "run job --store sqlite:other.db -- true"),
            (&["job", "--shared"], "run job --shared -- true"),
        ] {
            let script = format!("fencelock {inner}; exit $?");
            let ended = fixture.run([&["run"], outer, &["--", "sh", "-c", &script]].concat());
            assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{inner}");
        }
    }
}

/// Inside `run`, a call still waits for an unrelated holder.
#[test]
fn unrelated_lock_is_awaited() {
    let fixture = Fixture::new();
    let mut holder = fixture.hold(&["job"]);
    let script = "fencelock run job -- echo had";
    let mut waiter = fixture.start(["run", "around", "--", "sh", "-c", script]);
    wait_for_stderr(&mut waiter, "waiting for lock `job`");
    fixture.release_holders();
    let ended = finish(&mut waiter);
    assert_eq!((ended.code, ended.stdout.as_str()), (0, "had\n"), "{ended:?}");
    finish(&mut holder);
}
