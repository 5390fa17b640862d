//! Work that leaves the command's process group ends before the lock is free.
//! Tests named `on_linux` need the reaper.

use std::process::Command;

use fencelock_testkit::process::{Signal, send, stop_between_transactions};
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::{Bench, LIMIT, finish, wait_for_stderr};

/// Survives TERM, and runs until its pid file is removed.
const WORKER: &str = "trap 'echo TERM >> signals' TERM; echo $$ > $1
    while [ -e $1 ]; do sleep 0.1; done 2> /dev/null";
const TIMEOUT: &str = "timeout 1h sh worker pid; true";
/// An orphan with a new session and no environment: nothing links it to the command.
const DAEMON: &str = "env -i setsid -f sh worker pid; sleep 1000";
const FENCELOCK: &str = env!("CARGO_BIN_EXE_fencelock");

fn start(arguments: &[&str], script: &str) -> (Bench, Process, u32) {
    let bench = Bench::new();
    bench.write("worker", WORKER);
    let run =
        bench.start([arguments, &["job", "--grace=200ms", "--", "sh", "-c", script]].concat());
    let worker = pid(&bench, "pid");
    (bench, run, worker)
}

fn pid(bench: &Bench, file: &str) -> u32 {
    eventually(LIMIT, file, || bench.read(file).ends_with('\n'));
    bench.read(file).trim().parse().unwrap()
}

#[track_caller]
fn assert_gone_for_next_holder(bench: &Bench, lock: &str, worker: u32) {
    let next = bench.run(["run", lock, "--", "ps", "-o", "state=", "-p", &worker.to_string()]);
    assert!(matches!((next.code, next.stdout.trim()), (1, "") | (0, "Z")), "{next:?}");
}

fn assert_every_stop_ends(script: &str) {
    for command in ["run", "elect"] {
        for signal in [Signal::TERM, Signal::KILL] {
            let (bench, mut run, worker) = start(&[command, "--ttl=10s"], script);
            run.signal(signal);
            finish(&mut run);
            assert_gone_for_next_holder(&bench, "job", worker);
        }
    }

    let (bench, _run, worker) = start(&["run", "--kill"], script);
    assert_eq!(bench.run(["revoke", "job"]).code, 0);
    assert_gone_for_next_holder(&bench, "job", worker);

    let (_bench, mut run, worker) = start(&["run", "--max-hold=3s"], script);
    assert_eq!(finish(&mut run).code, 79);
    assert!(!process_exists(worker));

    let (bench, mut run, worker) = start(&["run", "--ttl=3s"], script);
    assert_eq!(bench.run(["release", "job", "--force", "--yes"]).code, 0);
    assert_eq!(finish(&mut run).code, 79);
    assert!(!process_exists(worker));

    let (_bench, run, worker) = start(&["run", "--ttl=3s"], script);
    stop_between_transactions(run.pid());
    eventually(LIMIT, "the watchdog kills the worker", || !process_exists(worker));
}

#[test]
fn every_stop_ends_work_under_timeout() {
    assert_every_stop_ends(TIMEOUT);
}

#[test]
fn on_linux_every_stop_ends_a_daemon() {
    assert_every_stop_ends(DAEMON);
}

#[test]
fn on_linux_killing_the_command_or_the_reaper_ends_a_daemon() {
    for (victim, code) in [("$$", 137), ("$PPID", 70)] {
        let (bench, mut run, worker) =
            start(&["run"], &format!("echo {victim} > victim; {DAEMON}"));
        send(pid(&bench, "victim"), Signal::KILL);
        assert_gone_for_next_holder(&bench, "job", worker);
        assert_eq!(finish(&mut run).code, code);
    }
}

#[test]
fn on_linux_a_killed_wrapper_frees_nested_locks_only_after_the_work() {
    for lock in ["job", "inner"] {
        let script = format!("{FENCELOCK} run inner -- sh -c '{DAEMON}'");
        let (bench, mut run, worker) = start(&["run"], &script);
        run.signal(Signal::KILL);
        assert_gone_for_next_holder(&bench, lock, worker);
    }
}

#[test]
fn revoke_without_kill_sends_term_and_keeps_the_lock() {
    let (bench, mut run, worker) = start(&["run"], TIMEOUT);
    assert_eq!(bench.run(["revoke", "job"]).code, 0);
    wait_for_stderr(&mut run, "waiting before releasing the lock");
    assert!(process_exists(worker) && bench.read("signals").contains("TERM"));
    assert_eq!(bench.run(["run", "job", "-n", "--", "true"]).code, 75);
    std::fs::remove_file(bench.path("pid")).unwrap();
    assert_gone_for_next_holder(&bench, "job", worker);
}

#[test]
fn daemon_of_an_earlier_term_survives_a_stop() {
    let script = format!(
        "if [ -e daemon ]; then {TIMEOUT}; else setsid -f sh worker daemon
         until [ -s daemon ]; do sleep 0.01; done; fi"
    );
    let (bench, mut run, worker) = start(&["elect", "--restart=always"], &script);
    run.signal(Signal::TERM);
    finish(&mut run);
    assert!(!process_exists(worker));
    assert!(process_exists(pid(&bench, "daemon")));
}

#[test]
fn term_to_the_commands_parent_stops_the_command() {
    let (bench, mut run, worker) = start(&["run"], &format!("echo $PPID > parent; {TIMEOUT}"));
    send(pid(&bench, "parent"), Signal::TERM);
    assert_gone_for_next_holder(&bench, "job", worker);
    assert_eq!(finish(&mut run).code, 143);
}

#[test]
fn on_linux_term_to_both_wrapper_and_reaper_is_not_a_second_term() {
    let script = "echo $PPID > parent; exec sh worker pid";
    let (bench, mut run, _) = start(&["run"], script);
    send(pid(&bench, "parent"), Signal::TERM);
    run.signal(Signal::TERM);
    eventually(LIMIT, "the worker handles TERM", || bench.read("signals") == "TERM\n");
    std::fs::remove_file(bench.path("pid")).unwrap();
    assert_ne!(finish(&mut run).code, 137);
}

#[test]
#[ignore = "needs root"]
fn process_that_may_not_be_signalled_delays_the_release_needs_root() {
    let bench = Bench::new();
    let script = "setsid setpriv --reuid=65534 sh -c 'echo $$; exec sleep 60' > pid; true";
    let mut command = Command::new("setpriv");
    bench.prepare(&mut command);
    command.args(["--bounding-set=-kill", FENCELOCK, "run", "job", "--", "sh", "-c", script]);
    let mut run = Process::spawn(command);
    let worker = pid(&bench, "pid");
    run.signal(Signal::TERM);
    wait_for_stderr(&mut run, "runs as another user");
    wait_for_stderr(&mut run, "waiting before releasing the lock");
    assert_eq!(bench.run(["run", "job", "-n", "--", "true"]).code, 75);
    send(worker, Signal::KILL);
    assert_eq!(finish(&mut run).code, 143);
}

#[test]
fn on_linux_work_that_outlives_a_failed_command_is_reported() {
    for code in [0, 1] {
        let script = format!(
            "timeout 1h sh worker pid > out 2>&1 & until [ -s pid ]; do sleep 0.01; done; exit {code}"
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
    let (bench, mut run, _) = start(&["run"], script);
    pid(&bench, "parent");
    run.signal(Signal::TERM);
    eventually(LIMIT, "TERM is forwarded", || {
        bench.read("signals").ends_with("forwarding\nTERM\n")
    });
    std::fs::remove_file(bench.path("pid")).unwrap();
    finish(&mut run);
    assert_eq!(bench.read("signals"), "forwarding\nTERM\n");
}

#[test]
fn child_of_non_forwarding_parent_gets_term_before_kill() {
    let bench = Bench::new();
    let script = "trap : TERM; setsid sh -c 'echo $$ > pid; exec sleep 60'; echo $? > status";
    let mut run = bench.start(["run", "job", "--kill", "--grace=4s", "--", "sh", "-c", script]);
    pid(&bench, "pid");
    assert_eq!(bench.run(["revoke", "job"]).code, 0);
    finish(&mut run);
    assert_eq!(bench.read("status"), "143\n");
}

#[test]
fn a_nested_run_merges_copies_of_a_term() {
    let script = format!(
        "{FENCELOCK} run inner -- sh worker pid &
         until [ -s pid ]; do sleep 0.01; done; kill $!; sleep 0.05; kill $!
         echo $$ > sent; wait $!"
    );
    let (bench, mut run, _) = start(&["run"], &script);
    pid(&bench, "sent");
    eventually(LIMIT, "the worker handles TERM", || bench.read("signals") == "TERM\n");
    std::fs::remove_file(bench.path("pid")).unwrap();
    assert_ne!(finish(&mut run).code, 137);
}
