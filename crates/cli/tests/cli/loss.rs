//! Tests losing a lock while its command runs.

mod kill_deadline;
mod other_names;

use std::time::{Duration, Instant};

use fencelock_testkit::process::{Signal, group_members, send};
use fencelock_testkit::{Persistence, Process, RedisServer, eventually, process_exists};

use crate::support::{
    Fixture, LIMIT, SHORT_TTL, finish, last_seen_alive, wait_for_reaper, wait_for_stderr,
};

/// A command that logs TERM and exits.
const EXITS_ON_TERM: &str = "trap 'echo term >> log; exit 3' TERM; echo $$ > pid; echo inside; \
                      while :; do sleep 0.01; done";
/// A command and a child that both ignore TERM.
const IGNORES_TERM: &str = "trap '' TERM; (trap '' TERM; while :; do sleep 1; done) & \
                        echo $$ > pid; echo inside; while :; do sleep 1; done";

fn start(fixture: &Fixture, flags: &[&str], script: &str) -> Process {
    let words = [&["run", "job"], flags, &["--", "sh", "-c", script]].concat();
    let mut run = fixture.start(words);
    run.wait_for_stdout(LIMIT, "inside");
    run
}

fn pid(fixture: &Fixture) -> u32 {
    fixture.read("pid").trim().parse().unwrap()
}

#[test]
fn force_release_stops_the_command_with_79() {
    let fixture = Fixture::new();
    let mut run = start(&fixture, &["--ttl", SHORT_TTL], EXITS_ON_TERM);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert_eq!(fixture.read("log"), "term\n");
    assert!(ended.stderr.contains("lock `job` was lost in sqlite:"), "{ended:?}");
    assert!(ended.stderr.contains("released by force"), "{ended:?}");
    assert!(ended.stderr.contains("stopping the command"), "{ended:?}");
}

/// Returns a script that releases its own lock and runs until the test lets it exit.
fn self_releasing_script(code: u8) -> String {
    format!(
        "fencelock release job; echo inside; while [ ! -e go ]; do sleep 0.01; done; exit {code}"
    )
}

#[test]
#[ignore = "slow"]
fn command_continues_after_releasing_its_own_lock_needs_extended() {
    let server = RedisServer::start();
    for (fixture, flag) in
        [(Fixture::new(), "term"), (Fixture::on(&server), "term"), (Fixture::on(&server), "ignore")]
    {
        for code in [0, 7] {
            let flags = ["--export-token", "--ttl", "1s", "--on-lost", flag];
            let mut run = start(&fixture, &flags, &self_releasing_script(code));
            wait_for_stderr(&mut run, "and continues without it");
            // The next run outlasts the first lease, so a pending kill would have happened by then.
            let next = ["run", "job", "--ttl", "1s", "--", "sleep", "1.2"];
            assert_eq!(fixture.run(next).code, 0);
            fixture.release_holders();
            let ended = finish(&mut run);
            assert_eq!(ended.code, i32::from(code), "{ended:?}");
            ended.assert_one_line(&["lock `job`"]);
            std::fs::remove_file(fixture.path("go")).unwrap();
        }
    }
}

/// A command continues only if the store confirms that its own token released the lock. The plain
/// dialect keeps no tokens, so there a release is indistinguishable from an eviction.
#[test]
fn other_losses_stop_a_command_with_an_exported_token() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let flags = ["--export-token", "--ttl", SHORT_TTL];
    for loss in ["force", "taken", "deleted"] {
        let mut run = start(&fixture, &flags, EXITS_ON_TERM);
        match loss {
            "deleted" => {
                server.cli(&["DEL", "fencelock:job"]);
            }
            _ => assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0),
        }
        if loss == "taken" {
            let _token = fixture.acquire(&["job"]);
        }
        let ended = finish(&mut run);
        assert_eq!(ended.code, 79, "{loss}: {ended:?}");
        fixture.run(["release", "job", "--force", "--yes"]);
    }
    let fixture = fixture.set("FENCELOCK_DIALECT", "plain");
    let mut run = start(&fixture, &flags, &self_releasing_script(0));
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert!(ended.stderr.contains("(released, expired, deleted, evicted"), "{ended:?}");
}

#[test]
fn group_ignoring_term_is_killed() {
    let fixture = Fixture::new();
    let mut run = start(&fixture, &["--ttl", SHORT_TTL, "--grace", "50ms"], IGNORES_TERM);
    let group = pid(&fixture);
    eventually(LIMIT, "the group has two members", || group_members(group).len() >= 2);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert_eq!(group_members(group), Vec::<u32>::new());
}

#[test]
fn deleted_key_is_reported() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let mut run = start(&fixture, &["--ttl", SHORT_TTL], EXITS_ON_TERM);
    server.cli(&["DEL", "fencelock:job"]);
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert!(ended.stderr.contains("disappeared from the store"), "{ended:?}");
    assert!(ended.stderr.contains("`job`") && ended.stderr.contains(&server.addr()), "{ended:?}");
    assert_eq!(fixture.read("log"), "term\n");
}

#[test]
fn ignored_loss_replaces_only_exit_code_0() {
    for (script, code) in [("exit 0", 79), ("exit 4", 4), ("kill -KILL $$", 137)] {
        let fixture = Fixture::new();
        let wait = format!("echo inside; while [ ! -e go ]; do sleep 0.01; done; {script}");
        let mut run = start(&fixture, &["--ttl", SHORT_TTL, "--on-lost", "ignore", "-q"], &wait);
        assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
        wait_for_stderr(&mut run, "the command continues without it");
        fixture.release_holders();
        let ended = finish(&mut run);
        assert_eq!(ended.code, code, "{script}: {ended:?}");
    }
}

#[test]
fn loss_found_at_release_replaces_only_exit_code_0() {
    for (script, code) in [("exit 0", 79), ("exit 4", 4)] {
        let fixture = Fixture::new();
        let wait = format!("echo inside; while [ ! -e go ]; do sleep 0.01; done; {script}");
        // The next renewal is ten seconds away.
        let mut run = start(&fixture, &["--ttl", "30s"], &wait);
        assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
        fixture.release_holders();
        let ended = finish(&mut run);
        assert_eq!(ended.code, code, "{script}: {ended:?}");
        ended.assert_one_line(&["lock `job`", "was lost"]);
    }
}

#[test]
fn on_linux_killed_wrapper_kills_its_command() {
    let fixture = Fixture::new();
    let mut run = start(&fixture, &["--ttl", "30s"], IGNORES_TERM);
    let group = pid(&fixture);
    let killed = Instant::now();
    run.signal(Signal::KILL);
    let took = last_seen_alive(group, killed);
    assert!(took < Duration::from_secs(5), "{took:?}");
    // The lease is bound to the dead processes, so it ends long before its TTL.
    assert_eq!(fixture.run(["run", "job", "--wait", "10s", "--", "true"]).code, 0);
}

#[test]
fn killed_watchdog_exits_70() {
    let fixture = Fixture::new();
    let mut run = start(&fixture, &[], IGNORES_TERM);
    let command = pid(&fixture);
    wait_for_reaper(&run);

    let children =
        std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", run.pid())).unwrap();
    for child in children.split_whitespace().filter_map(|word| word.parse().ok()) {
        if child != command {
            send(child, Signal::KILL);
        }
    }
    let ended = finish(&mut run);

    assert_eq!(ended.code, 70, "{ended:?}");
    assert!(ended.stderr.contains("minder"), "{ended:?}");
    assert!(!process_exists(command));
}

#[test]
fn restart_with_aof_keeps_the_lock() {
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let fixture = Fixture::at(&server.url());
    let mut run = fixture.hold(&["job", "--ttl", "20s", "-v"]);
    let mut waiter = fixture.start(["run", "job", "--", "true"]);
    wait_for_stderr(&mut waiter, "waiting for lock `job`");
    server.kill();
    server.restart();
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    fixture.release_holders();
    let ended = finish(&mut run);
    assert_eq!(ended.code, 0, "{ended:?}");
    let ended = finish(&mut waiter);
    assert_eq!(ended.code, 0, "{ended:?}");
}

#[test]
fn empty_restart_loses_the_lock_and_tokens_increase() {
    let server = RedisServer::start();
    let fixture = Fixture::at(&server.url());
    let script = format!("echo $FENCELOCK_FENCING_TOKEN > first; {EXITS_ON_TERM}");
    let mut run = start(&fixture, &["--ttl", SHORT_TTL], &script);
    server.kill();
    server.restart();
    let ended = finish(&mut run);
    assert_eq!(ended.code, 79, "{ended:?}");
    let script = "echo $FENCELOCK_FENCING_TOKEN";
    let next = fixture.run(["run", "job", "--", "sh", "-c", script]);
    let first: u64 = fixture.read("first").trim().parse().unwrap();
    let second: u64 = next.stdout.trim().parse().unwrap();
    assert!(second > first, "{second} {first}");
}

/// The command fills the standard error pipe while `-v` logs renewals for several TTLs. A blocked
/// write would stall the thread that extends the watchdog's deadline.
#[test]
fn blocked_stderr_does_not_stop_the_command() {
    let fixture = Fixture::new();
    let script = "head -c 1000000 /dev/zero >&2 & sleep 9; kill $!; exit 5";
    let words = ["run", "job", "-v", "--ttl", SHORT_TTL, "--", "sh", "-c", script];
    let mut command = fixture.command(words);
    command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::piped());
    let mut run = command.spawn().unwrap();
    // The pipe is never read.
    let status = run.wait().unwrap();
    assert_eq!(status.code(), Some(5));
}
