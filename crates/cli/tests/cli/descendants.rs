//! Work that leaves the command's process group ends before the lock is free.
//! Tests named `on_linux` need the reaper.

use std::process::Command;

use fencelock_testkit::process::{Signal, send, stop_between_transactions};
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::{Fixture, LIMIT, finish, wait_for_reaper, wait_for_stderr};

/// Survives TERM, and runs until its pid file is removed.
const WORKER: &str = "trap 'echo TERM >> signals' TERM; echo $$ > $1
    while [ -e $1 ]; do sleep 0.1; done 2> /dev/null";
const TIMEOUT: &str = "timeout 1h sh worker pid; true";
/// An orphan with a new session and no environment: nothing links it to the command.
const DAEMON: &str = "env -i setsid -f sh worker pid; sleep 1000";

fn start(arguments: &[&str], script: &str) -> (Fixture, Process, u32) {
    let fixture = Fixture::new();
    fixture.write("worker", WORKER);
    let run =
        fixture.start([arguments, &["job", "--grace=200ms", "--", "sh", "-c", script]].concat());
    let worker = pid(&fixture, "pid");
    (fixture, run, worker)
}

fn pid(fixture: &Fixture, file: &str) -> u32 {
    eventually(LIMIT, file, || fixture.read(file).ends_with('\n'));
    fixture.read(file).trim().parse().unwrap()
}

#[track_caller]
fn assert_gone_for_next_holder(fixture: &Fixture, lock: &str, worker: u32) {
    let next = fixture.run(["run", lock, "--", "ps", "-o", "state=", "-p", &worker.to_string()]);
    assert!(matches!((next.code, next.stdout.trim()), (1, "") | (0, "Z")), "{next:?}");
}

fn assert_every_stop_ends(script: &str) {
    for command in ["run", "elect"] {
        for signal in [Signal::TERM, Signal::KILL] {
            let (fixture, mut run, worker) = start(&[command, "--ttl=10s"], script);
            run.signal(signal);
            finish(&mut run);
            assert_gone_for_next_holder(&fixture, "job", worker);
        }
    }

    let (fixture, _run, worker) = start(&["run", "--kill"], script);
    assert_eq!(fixture.run(["revoke", "job"]).code, 0);
    assert_gone_for_next_holder(&fixture, "job", worker);

    let (_bench, mut run, worker) = start(&["run", "--max-hold=3s"], script);
    assert_eq!(finish(&mut run).code, 79);
    assert!(!process_exists(worker));

    let (fixture, mut run, worker) = start(&["run", "--ttl=3s"], script);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    assert_eq!(finish(&mut run).code, 79);
    assert!(!process_exists(worker));

    let (_bench, run, worker) = start(&["run", "--ttl=3s"], script);
    stop_between_transactions(run.pid());
    eventually(LIMIT, "the watchdog kills the worker", || !process_exists(worker));
}

#[test]
#[ignore = "slow"]
fn every_stop_ends_work_under_timeout_needs_extended() {
    assert_every_stop_ends(TIMEOUT);
}

#[test]
#[ignore = "slow"]
fn on_linux_every_stop_ends_a_daemon_needs_extended() {
    assert_every_stop_ends(DAEMON);
}

#[test]
fn on_linux_killing_the_command_or_the_reaper_ends_a_daemon() {
    for (victim, code) in [("$$", 137), ("$PPID", 70)] {
        let (fixture, mut run, worker) =
            start(&["run"], &format!("echo {victim} > victim; {DAEMON}"));
        wait_for_reaper(&run);

        send(pid(&fixture, "victim"), Signal::KILL);

        assert_gone_for_next_holder(&fixture, "job", worker);
        assert_eq!(finish(&mut run).code, code);
    }
}

#[test]
fn on_linux_a_killed_wrapper_frees_nested_locks_only_after_the_work() {
    for lock in ["job", "inner"] {
        let script = format!("fencelock run inner -- sh -c '{DAEMON}'");
        let (fixture, mut run, worker) = start(&["run"], &script);
        run.signal(Signal::KILL);
        assert_gone_for_next_holder(&fixture, lock, worker);
    }
}

#[test]
fn revoke_without_kill_sends_term_and_keeps_the_lock() {
    let (fixture, mut run, worker) = start(&["run"], TIMEOUT);
    assert_eq!(fixture.run(["revoke", "job"]).code, 0);
    wait_for_stderr(&mut run, "waiting before releasing the lock");
    assert!(process_exists(worker) && fixture.read("signals").contains("TERM"));
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    std::fs::remove_file(fixture.path("pid")).unwrap();
    assert_gone_for_next_holder(&fixture, "job", worker);
}

#[test]
fn daemon_of_an_earlier_term_survives_a_stop() {
    let script = format!(
        "if [ -e daemon ]; then {TIMEOUT}; else setsid -f sh worker daemon
         until [ -s daemon ]; do sleep 0.01; done; fi"
    );
    let (fixture, mut run, worker) = start(&["elect", "--restart=always"], &script);
    run.signal(Signal::TERM);
    finish(&mut run);
    assert!(!process_exists(worker));
    assert!(process_exists(pid(&fixture, "daemon")));
}

#[test]
fn term_to_the_commands_parent_stops_the_command() {
    let (fixture, mut run, worker) = start(&["run"], &format!("echo $PPID > parent; {TIMEOUT}"));
    send(pid(&fixture, "parent"), Signal::TERM);
    assert_gone_for_next_holder(&fixture, "job", worker);
    assert_eq!(finish(&mut run).code, 143);
}

#[test]
fn on_linux_term_to_both_wrapper_and_reaper_is_not_a_second_term() {
    let script = "echo $PPID > parent; exec sh worker pid";
    let (fixture, mut run, _) = start(&["run"], script);
    send(pid(&fixture, "parent"), Signal::TERM);
    run.signal(Signal::TERM);
    eventually(LIMIT, "the worker handles TERM", || fixture.read("signals") == "TERM\n");
    std::fs::remove_file(fixture.path("pid")).unwrap();
    assert_ne!(finish(&mut run).code, 137);
}

#[test]
#[ignore = "needs root"]
fn process_that_may_not_be_signalled_delays_the_release_needs_root() {
    let fixture = Fixture::new();
    let script = "setsid setpriv --reuid=65534 sh -c 'echo $$; exec sleep 60' > pid; true";
    let mut command = Command::new("setpriv");
    fixture.prepare(&mut command);
    command.args(["--bounding-set=-kill", "fencelock", "run", "job", "--", "sh", "-c", script]);
    let mut run = Process::spawn(command);
    let worker = pid(&fixture, "pid");
    run.signal(Signal::TERM);
    wait_for_stderr(&mut run, "runs as another user");
    wait_for_stderr(&mut run, "waiting before releasing the lock");
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);
    send(worker, Signal::KILL);
    assert_eq!(finish(&mut run).code, 143);
}

#[test]
fn on_linux_daemon_that_outlives_a_failed_command_is_reported() {
    for code in [0, 1] {
        let script = format!(
            "setsid sh worker pid > out 2>&1 & until [ -s pid ]; do sleep 0.01; done; exit {code}"
        );
        let (_bench, mut run, worker) = start(&["run"], &script);
        let ended = finish(&mut run);
        assert_eq!((ended.code, ended.stderr.contains("without the lock")), (code, code != 0));
        assert!(process_exists(worker));
    }
}

#[test]
fn child_of_forwarding_parent_gets_one_term() {
    let script = "setsid sh worker pid &
        trap 'sleep 0.5; echo forwarding >> signals; kill $!; wait; exit' TERM
        echo $$ > parent; wait";
    let (fixture, mut run, _) = start(&["run"], script);
    pid(&fixture, "parent");
    run.signal(Signal::TERM);
    eventually(LIMIT, "TERM is forwarded", || {
        fixture.read("signals").ends_with("forwarding\nTERM\n")
    });
    std::fs::remove_file(fixture.path("pid")).unwrap();
    finish(&mut run);
    assert_eq!(fixture.read("signals"), "forwarding\nTERM\n");
}

#[test]
fn child_of_non_forwarding_parent_gets_term_before_kill() {
    let fixture = Fixture::new();
    let script = "trap : TERM; setsid sh -c 'echo $$ > pid; exec sleep 60'; echo $? > status";
    let mut run = fixture.start(["run", "job", "--kill", "--grace=4s", "--", "sh", "-c", script]);
    pid(&fixture, "pid");
    assert_eq!(fixture.run(["revoke", "job"]).code, 0);
    finish(&mut run);
    assert_eq!(fixture.read("status"), "143\n");
}

#[test]
fn a_nested_run_merges_copies_of_a_term() {
    let script = "fencelock run inner -- sh worker pid &
         until [ -s pid ]; do sleep 0.01; done; kill $!; sleep 0.05; kill $!
         echo $$ > sent; wait $!";
    let (fixture, mut run, _) = start(&["run"], script);
    pid(&fixture, "sent");
    eventually(LIMIT, "the worker handles TERM", || fixture.read("signals") == "TERM\n");
    std::fs::remove_file(fixture.path("pid")).unwrap();
    assert_ne!(finish(&mut run).code, 137);
}
