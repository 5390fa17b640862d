//! Tests `--shared`, `--permits` and `--limit` for `run` and `acquire`: which holders can coexist,
//! the command's environment, how a hold ends, and invalid use.

mod display;

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Process, RedisServer, eventually};

use crate::support::{Fixture, LIMIT, each_store, finish, wait_for_stderr};

/// Prints whether there is a fencing token.
const PRINT_FENCING_TOKEN: &str = "echo ${FENCELOCK_FENCING_TOKEN-unset}";
/// A command that logs TERM and exits.
const EXITS_ON_TERM: &str =
    "trap 'echo term >> log; exit 7' TERM; echo inside; while :; do sleep 0.01; done";

fn start(fixture: &Fixture, flags: &[&str], script: &str) -> Process {
    let mut run = fixture.start([&["run", "job"], flags, &["--", "sh", "-c", script]].concat());
    run.wait_for_stdout(LIMIT, "inside");
    run
}

/// Lets the holders started by `Fixture::hold` exit, and resets the fixture for new ones.
fn release_holders(fixture: &Fixture, holders: Vec<Process>) {
    fixture.release_holders();
    for mut holder in holders {
        let ended = finish(&mut holder);
        assert_eq!((ended.code, ended.stderr.as_str()), (0, ""), "{ended:?}");
    }
    std::fs::remove_file(fixture.path("go")).unwrap();
}

#[test]
fn readers_share_and_writers_exclude() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let readers = vec![fixture.hold(&["job", "--shared"]), fixture.hold(&["job", "--shared"])];
        let busy = fixture.run(["run", "job", "-n", "--", "true"]);
        busy.assert_refused(75, &["`job` is busy", "held by 2 holders, latest process"]);
        assert_eq!(fixture.run(["run", "job", "-n", "-E", "3", "--", "true"]).code, 3);
        release_holders(&fixture, readers);

        let writer = fixture.hold(&["job"]);
        let busy = fixture.run(["run", "job", "--shared", "-n", "--", "true"]);
        busy.assert_refused(75, &["`job` is busy", "held by process"]);
        release_holders(&fixture, vec![writer]);
        assert_eq!(fixture.run(["show", "job"]).code, 1);
    }
}

#[test]
fn reader_queues_behind_a_waiting_writer() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let reader = fixture.hold(&["job", "--shared"]);
        let mut writer = fixture.start(["run", "job", "--", "sh", "-c", "echo written >> log"]);
        wait_for_stderr(&mut writer, "waiting for lock `job`, position 1 of 1: held by process");
        let late = fixture.run(["run", "job", "--shared", "-n", "--", "true"]);
        assert_eq!(late.code, 75, "{late:?}");
        let mut next = fixture.start(["run", "job", "--shared", "--", "cat", "log"]);
        wait_for_stderr(&mut next, "waiting for lock `job`");
        release_holders(&fixture, vec![reader]);
        assert_eq!(finish(&mut writer).code, 0);
        let next = finish(&mut next);
        assert_eq!((next.code, next.stdout.as_str()), (0, "written\n"), "{next:?}");
    }
}

#[test]
fn large_request_is_not_overtaken() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let small = fixture.hold(&["job", "--limit", "4"]);
        let mut large =
            fixture.start(["run", "job", "--limit", "4", "--permits", "4", "--", "echo", "all"]);
        wait_for_stderr(&mut large, "waiting for lock `job`, position 1 of 1: held by process");
        // Three permits are free, but the earlier waiter has priority.
        let late = fixture.run(["run", "job", "--limit", "4", "-n", "--", "true"]);
        late.assert_refused(75, &["`job` is busy", "(1 of 4 permits)"]);
        release_holders(&fixture, vec![small]);
        let large = finish(&mut large);
        assert_eq!((large.code, large.stdout.as_str()), (0, "all\n"), "{large:?}");
    }
}

#[test]
fn permits_are_counted() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let three = fixture.hold(&["job", "--permits", "3", "--limit", "4"]);
        let busy =
            fixture.run(["run", "job", "--permits", "2", "--limit", "4", "-n", "--", "true"]);
        busy.assert_refused(75, &["`job` is busy", "(3 of 4 permits)"]);
        assert_eq!(fixture.run(["run", "job", "--limit", "4", "-n", "--", "true"]).code, 0);
        // A name in use as a semaphore cannot be locked in another mode.
        for flags in [&[][..], &["--shared"]] {
            let ended = fixture.run([&["run", "job"], flags, &["--", "true"]].concat());
            ended.assert_refused(75, &["`job` is in use as a semaphore"]);
        }
        release_holders(&fixture, vec![three]);
        assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 0);
    }
}

#[test]
fn only_a_higher_limit_warns() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let run = |limit| fixture.run(["run", "job", "-q", "--limit", limit, "--", "true"]);
        assert_eq!(run("4").code, 0);

        let lower = run("3");
        assert_eq!((lower.code, &*lower.stderr), (0, ""));

        let higher = run("6");
        assert_eq!(higher.code, 0, "{higher:?}");
        assert_eq!(higher.stderr.matches("`job` keeps its stored limit of 4").count(), 1);
    }
}

#[test]
fn more_permits_than_the_stored_limit_are_refused() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        assert_eq!(fixture.run(["run", "job", "--limit", "4", "--", "true"]).code, 0);
        let parts = ["`job` ", "a limit of 4, so 5 permits", "run `fencelock resize", " job 6`"];

        let by_flag = fixture.run(["acquire", "job", "--ttl=1m", "--limit=6", "--permits=5"]);
        by_flag.assert_refused(64, &parts);

        fixture.write("fencelock.toml", "limit = 6\npermits = 5\n");
        let call = ["run", "job", "-q", "--", "true"];
        fixture.run(call).assert_refused(78, &parts);

        assert_eq!(fixture.run(["resize", "job", "6"]).code, 0);
        assert_eq!(fixture.run(call).code, 0);
    }
}

#[test]
fn only_exclusive_holders_have_a_fencing_token() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let alone = fixture.run(["run", "job", "--", "sh", "-c", PRINT_FENCING_TOKEN]);
        assert!(alone.stdout.trim_end().parse::<u64>().is_ok(), "{alone:?}");
        for (flags, said) in [
            (&["--shared"][..], "acquired lock `job` in shared mode"),
            (&["--limit", "2"], "with 1 of 2 permits"),
        ] {
            // The fencing token of an outer run is not inherited either.
            let words =
                [&["run", "job", "-v"], flags, &["--", "sh", "-c", PRINT_FENCING_TOKEN]].concat();
            let ended = fixture.run_with(&[("FENCELOCK_FENCING_TOKEN", "17")], &words);
            assert_eq!((ended.code, ended.stdout.as_str()), (0, "unset\n"), "{ended:?}");
            assert!(ended.stderr.contains(said), "{ended:?}");
            let told = fixture.run([&["run", "job", "--json"], flags, &["--", "true"]].concat());
            let told = &crate::support::objects(&told.stderr)[0];
            assert_eq!(told["fencing_token"], serde_json::Value::Null, "{told}");
            assert_eq!(told["shared"], true);
            // An exclusive hold resets the name's kind.
            assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 0);
        }
    }
}

#[test]
fn revoke_signals_every_reader() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut readers: Vec<Process> =
            (0..3).map(|_| start(&fixture, &["--shared"], EXITS_ON_TERM)).collect();
        let revoked = fixture.run(["revoke", "job", "--wait", "30s"]);
        assert_eq!((revoked.code, revoked.stderr.as_str()), (0, ""), "{revoked:?}");
        assert!(revoked.stdout.contains("lock `job` was released"), "{revoked:?}");
        for reader in &mut readers {
            let ended = finish(reader);
            assert_eq!(ended.code, 7, "{ended:?}");
            ended.assert_one_own_line(&["lock `job`", "was revoked", "TERM"]);
        }
        assert_eq!(fixture.read("log"), "term\n".repeat(3));
        assert_eq!(fixture.run(["show", "job"]).code, 1);
    }
}

#[test]
fn revoke_reports_unattended_readers() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let mut reader = start(&fixture, &["--shared"], EXITS_ON_TERM);
        let token = fixture.acquire(&["job", "--shared", "--ttl", "10m"]);
        let revoked = fixture.run(["revoke", "job", "--wait", "30s"]);
        revoked.assert_refused(75, &["`job`", "can't be revoked", "still held by process"]);
        assert_eq!(finish(&mut reader).code, 7);
        assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
        assert_eq!(fixture.run(["show", "job"]).code, 1);
    }
}

#[test]
#[ignore = "slow"]
fn force_released_holders_exit_79_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let script = "trap '' TERM; echo inside; while :; do sleep 0.01; done";
        for flags in [["--limit", "5", "--ttl", "3s"], ["--shared", "--kill", "--ttl", "3s"]] {
            let mut holders: Vec<Process> =
                (0..2).map(|_| start(&fixture, &flags, script)).collect();
            let forced = fixture.run(["release", "job", "--force", "--yes"]);
            assert_eq!(forced.code, 0, "{forced:?}");
            assert!(forced.stdout.contains("held by 2 holders"), "{forced:?}");
            for holder in &mut holders {
                let ended = finish(holder);
                assert_eq!(ended.code, 79, "{ended:?}");
                assert!(ended.stderr.contains("lock `job` was lost"), "{ended:?}");
            }
            assert_eq!(fixture.run(["run", "job", "--", "true"]).code, 0);
        }
    }
}

#[test]
fn hold_limits_apply_to_shares() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let words = ["run", "job", "--shared", "--min-hold", "60s", "--", "true"];
        assert_eq!(fixture.run(words).code, 0);
        let shown = fixture.run(["show", "job"]);
        assert!(shown.stdout.contains("held as        shared\n"), "{shown:?}");
        assert!(shown.stdout.contains(", not renewed\n"), "{shown:?}");
        assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
        assert_eq!(fixture.run(["run", "job", "--shared", "-n", "--", "true"]).code, 0);

        let words = ["run", "gpu", "--limit", "1", "--max-hold", "500ms", "--", "sleep", "60"];
        let ended = fixture.run(words);
        ended.assert_refused(79, &["`gpu` is reaching", "--max-hold"]);
        assert_eq!(fixture.run(["run", "gpu", "--limit", "1", "-n", "--", "true"]).code, 0);
    }
}

#[test]
#[ignore = "slow"]
fn killed_wrapper_frees_its_permit_needs_extended() {
    let (_server, fixtures) = each_store();
    for fixture in fixtures {
        let flags = ["job", "--limit", "2", "--ttl", "5s"];
        let mut killed = fixture.hold(&flags);
        let stays = fixture.hold(&flags);
        let mut waits = fixture.start(["run", "job", "--limit", "2", "--", "true"]);
        wait_for_stderr(&mut waits, "held by 2 holders (2 of 2 permits)");
        killed.signal(Signal::KILL);
        let ended = finish(&mut waits);
        assert_eq!(ended.code, 0, "{ended:?}");
        eventually(LIMIT, "one holder", || {
            fixture.run(["show", "job", "--json"]).objects()[0]["holder_count"] == 1
        });
        release_holders(&fixture, vec![stays]);
    }
}

#[test]
fn invalid_options_are_refused() {
    let fixture = Fixture::new();
    for (flags, parts) in [
        (&["a", "b", "--shared"][..], &["--shared supports only one lock", "nest"][..]),
        (&["a", "b", "--limit", "2"], &["--limit supports only one lock"]),
        (&["a", "--permits", "1"], &["--permits needs --limit N"]),
        (&["a", "--permits", "3", "--limit", "2"], &["--permits", "3 permits of 2"]),
        (&["a", "--permits", "0", "--limit", "2"], &["--permits", "`0`", "1 to 1000000"]),
        (&["a", "--limit", "0"], &["--limit", "`0`", "1 to 1000000"]),
        (&["a", "--limit", "1000001"], &["--limit", "`1000001`"]),
        (&["a", "--limit", "-1"], &["--limit", "`-1`"]),
        (&["a", "--limit", "two"], &["--limit must be a number"]),
        (&["a", "--shared", "--limit", "2"], &["--shared", "together with --limit"]),
        (&["a", "--shared", "--permits", "2"], &["--shared", "together with --permits"]),
    ] {
        let words = [&["run"], flags, &["--", "touch", "ran"]].concat();
        fixture.run(words).assert_refused(64, parts);
        fixture.run([&["acquire"], flags].concat()).assert_refused(64, parts);
    }
    assert!(!fixture.path("ran").exists());
    for words in [["show", "a", "--shared"], ["ls", "--limit", "2"], ["renew", "a", "--shared"]] {
        assert_eq!(fixture.run(words).code, 64, "{words:?}");
    }
    assert_eq!(fixture.run(["elect", "a", "--shared", "--", "true"]).code, 64);
}

#[test]
fn unsupported_store_is_refused() {
    let servers: Vec<RedisServer> = (0..3).map(|_| RedisServer::start()).collect();
    let quorum = Fixture::on_quorum(&servers);
    assert_eq!(quorum.run(["init", "-q"]).code, 0);
    let plain = Fixture::on(&servers[0]).set("FENCELOCK_DIALECT", "plain");

    for fixture in [quorum, plain] {
        for flags in [&["--shared"][..], &["--limit", "2"]] {
            let words = [&["run", "job"], flags, &["--", "touch", "ran"]].concat();
            fixture.run(words).assert_refused(64, &["`job`", "supports only mutexes"]);
            let words = [&["acquire", "job"], flags].concat();
            fixture.run(words).assert_refused(64, &["`job`", "supports only mutexes"]);
        }
        assert!(!fixture.path("ran").exists());
        assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 0);
    }
}

#[test]
fn mode_follows_settings_precedence() {
    let fixture = Fixture::new();
    let holds = |seen: &str| {
        let line = fixture.run(["show", "job", "--json"]);
        assert_eq!(line.objects()[0]["limit"].to_string(), seen, "{line:?}");
    };
    fixture.write("fencelock.toml", "limit = 3\n");
    let token = fixture.acquire(&["job", "--permits", "2"]);
    holds("3");
    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
    // Flags override the file.
    let token = fixture.acquire(&["job", "--shared"]);
    holds("null");
    assert_eq!(fixture.run(["run", "job", "--shared", "-n", "--", "true"]).code, 0);
    assert_eq!(fixture.run(["release", "job", "--token", &token]).code, 0);
    let sets = fixture.run(["run", "a", "b", "--", "true"]);
    sets.assert_refused(78, &["fencelock.toml:1: `limit` supports only one lock"]);
    let shared = fixture.run_with(&[("FENCELOCK_SHARED", "1")], &["acquire", "job"]);
    assert_eq!(shared.code, 0, "{shared:?}");
    holds("null");
    fixture.write("fencelock.toml", "limit = 3\nshared = true\n");
    let both = fixture.run(["acquire", "job"]);
    both.assert_refused(78, &["`shared` can't be used together with", "`limit`"]);
    // An election is always exclusive, whatever mode is configured.
    fixture.write("fencelock.toml", "shared = true\n");
    let elected = fixture.run(["elect", "lead", "--", "sh", "-c", PRINT_FENCING_TOKEN]);
    assert!(elected.stdout.trim_end().parse::<u64>().is_ok(), "{elected:?}");
}
