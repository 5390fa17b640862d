//! Tests `run --min-hold` and `run --max-hold`.

use std::time::{Duration, Instant};

use fencelock_testkit::process::{group_members, stop_between_transactions};
use fencelock_testkit::{RedisServer, eventually};

use crate::support::{Finished, Fixture, LIMIT, SHORT_TTL, finish, wait_for_stderr};

/// Returns a Redis server, and fixtures for SQLite and the native and plain dialects.
fn fixtures() -> (RedisServer, Vec<Fixture>) {
    let server = RedisServer::start();
    let plain = Fixture::on(&server).set("FENCELOCK_DIALECT", "plain");
    let fixtures = vec![Fixture::new(), Fixture::on(&server), plain];
    (server, fixtures)
}

fn left(shown: &Finished) -> u64 {
    shown.objects()[0]["ttl_ms"].as_u64().unwrap()
}

#[test]
fn min_hold_leaves_the_lock_held() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        for ttl in ["500ms", "60s"] {
            let started = Instant::now();
            let words = ["run", "job", "--ttl", ttl, "--min-hold", "20s", "-v", "--", "sh", "-c"];
            let ended = fixture.run([&words[..], &["exit 3"]].concat());
            assert_eq!(ended.code, 3, "{ended:?}");
            assert!(started.elapsed() < Duration::from_secs(15), "it does not wait");
            assert!(ended.stderr.contains("held for") && ended.stderr.contains("--min-hold"));
            // A later run, such as one on a host whose clock is behind, finds the lock busy.
            assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
            let shown = fixture.run(["show", "job", "--json"]);
            assert!(left(&shown) <= 20_000 && left(&shown) > 1_000, "{ttl}: {shown:?}");
            assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
        }
    }
}

#[test]
fn min_hold_is_shown_as_not_renewed() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        assert_eq!(fixture.run(["run", "job", "--min-hold", "20s", "--", "true"]).code, 0);
        assert_eq!(fixture.run(["show", "job", "--json"]).objects()[0]["unattended"], true);
        let text = fixture.run(["show", "job"]).stdout;
        assert!(text.contains(", not renewed\n"), "{text}");
        let list = fixture.run(["ls"]).stdout;
        assert!(list.contains("[not renewed]"), "{list}");
        let mut holder = fixture.hold(&["other"]);
        assert_eq!(fixture.run(["show", "other", "--json"]).objects()[0]["unattended"], false);
        fixture.release_holders();
        finish(&mut holder);
    }
}

#[test]
fn lock_is_free_after_min_hold() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let words = ["run", "job", "--ttl", "60s", "--min-hold", "700ms", "--", "true"];
        let started = Instant::now();
        assert_eq!(fixture.run(words).code, 0);
        let next = fixture.run(["run", "job", "--wait", "20s", "--", "true"]);
        assert_eq!(next.code, 0, "{next:?}");
        assert!(started.elapsed() >= Duration::from_millis(690), "{:?}", started.elapsed());
    }
}

#[test]
fn command_outlasting_min_hold_releases_immediately() {
    let fixture = Fixture::new();
    let words = ["run", "job", "--min-hold", "50ms", "--", "sh", "-c", "sleep 0.2"];
    assert_eq!(fixture.run(words).code, 0);
    assert_eq!(fixture.run(["show", "job"]).code, 1);
}

#[test]
fn failed_start_ignores_min_hold() {
    let fixture = Fixture::new();
    fixture.write("broken", "#!/no/such/interpreter\n");
    let path = fixture.path("broken");
    let mut mode = std::fs::metadata(&path).unwrap().permissions();
    std::os::unix::fs::PermissionsExt::set_mode(&mut mode, 0o755);
    std::fs::set_permissions(&path, mode).unwrap();
    let ended = fixture.run(["run", "job", "--min-hold", "60s", "--", "./broken"]);
    assert!(ended.code == 126 || ended.code == 127, "{ended:?}");
    assert_eq!(fixture.run(["show", "job"]).code, 1);
}

#[test]
fn killed_wrapper_holds_only_for_the_ttl() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let mut run = fixture.hold(&["job", "--ttl", SHORT_TTL, "--min-hold", "1h"]);
        run.signal(fencelock_testkit::process::Signal::KILL);
        let next = fixture.run(["run", "job", "--wait", "20s", "--", "true"]);
        assert_eq!(next.code, 0, "{next:?}");
    }
}

#[test]
fn max_hold_sends_term_and_exits_79() {
    let (_server, fixtures) = fixtures();
    for fixture in fixtures {
        let script =
            "trap 'echo term >> log; exit 0' TERM; echo inside; while :; do sleep 0.01; done";
        let started = Instant::now();
        let words = ["run", "job", "--ttl", "30s", "--max-hold", "2s", "--", "sh", "-c", script];
        let ended = fixture.run(words);
        assert_eq!(ended.code, 79, "{ended:?}");
        assert_eq!(fixture.read("log"), "term\n");
        ended.assert_one_own_line(&["lock `job`", "2s", "--max-hold", "stopping the command"]);
        assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
        assert_eq!(
            fixture.run(["run", "job", "-n", "--", "true"]).code,
            0,
            "the lock was released"
        );
    }
}

/// The unit tests of `runner::lease` check the exact schedule on a manual clock.
#[test]
#[ignore = "slow"]
fn max_hold_allows_a_clean_up_after_an_ignored_outage_needs_extended() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let script = "trap 'sleep 0.5; echo cleaned > log; exit' TERM; echo inside; \
                  while :; do sleep 0.1; done";
    // A renewal that precedes the outage on a slow machine must not already reach the limit.
    let flags = ["--ttl=12s", "--grace=5s", "--max-hold=26s", "--on-lost=ignore"];
    let mut run =
        fixture.start([&["run", "job"][..], &flags, &["--", "sh", "-c", script]].concat());
    run.wait_for_stdout(LIMIT, "inside");

    server.freeze();
    wait_for_stderr(&mut run, "cannot renew");
    server.resume();

    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert_eq!(fixture.read("log"), "cleaned\n", "{ended:?}");
}

#[test]
fn early_exit_is_unaffected_by_max_hold() {
    let fixture = Fixture::new();
    let ended = fixture.run(["run", "job", "--max-hold", "1h", "--", "sh", "-c", "exit 4"]);
    assert_eq!((ended.code, ended.stderr.as_str()), (4, ""), "{ended:?}");
}

#[test]
fn a_frozen_wrapper_does_not_stretch_the_hold_limit() {
    let fixture = Fixture::new();
    let script = "echo $$ > pid; echo inside; while :; do sleep 0.01; done";
    let words = ["run", "job", "--ttl", "60s", "--max-hold", "1s", "--", "sh", "-c", script];
    let mut run = fixture.start(words);
    run.wait_for_stdout(LIMIT, "inside");
    let group = fixture.read("pid").trim().parse().unwrap();
    stop_between_transactions(run.pid());
    eventually(LIMIT, "the watchdog has killed the group", || group_members(group).is_empty());
    fencelock_testkit::process::cont(run.pid());
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
}

#[test]
fn invalid_limits_are_refused() {
    let fixture = Fixture::new();
    for (flags, parts) in [
        (&["--min-hold", "25h"][..], &["--min-hold", "24h"][..]),
        (&["--min-hold", "5"], &["--min-hold", "5s"]),
        (&["--max-hold", "99ms"], &["--max-hold", "100ms"]),
        (&["--max-hold", "1s", "--min-hold", "2s"], &["--max-hold", "1s", "--min-hold", "2s"]),
        (&["--max-hold", "2s", "--grace", "2s"], &["--grace", "--max-hold"]),
    ] {
        let words = [&["run", "job"], flags, &["--", "touch", "ran"]].concat();
        fixture.run(words).assert_refused(64, parts);
    }
    let from = [("FENCELOCK_MAX_HOLD", "soon")];
    fixture
        .run_with(&from, &["run", "job", "--", "true"])
        .assert_refused(78, &["FENCELOCK_MAX_HOLD"]);
    fixture.write("fencelock.toml", "min-hold = \"3d\"\n");
    fixture.run(["run", "job", "--", "true"]).assert_refused(78, &["fencelock.toml:1", "min-hold"]);
    assert!(!fixture.path("ran").exists());
}

#[test]
fn limits_are_read_from_variables_and_files() {
    let fixture = Fixture::new();
    fixture.write("fencelock.toml", "min-hold = \"20s\"\nkill = true\n");
    assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 0);
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    let from = [("FENCELOCK_MAX_HOLD", "1s"), ("FENCELOCK_MIN_HOLD", "0s")];
    let words = ["run", "other", "--", "sh", "-c", "while :; do sleep 0.01; done"];
    let ended = fixture.run_with(&from, &words);
    assert_eq!(ended.code, 79, "{ended:?}");
}

#[test]
fn busy_message_says_when_a_lock_that_is_not_renewed_ends() {
    let fixture = Fixture::new();
    let renewed = fixture.run(["run", "other", "-c", "fencelock run other --no-wait -- true"]);
    fixture.run(["run", "job", "--min-hold", "10m", "--", "true"]);

    let left = fixture.run(["run", "job", "--no-wait", "--", "true"]);

    left.assert_one_line(&["is no longer renewed and expires in 9m"]);
    assert!(!renewed.stderr.contains("expires"), "{renewed:?}");
}
