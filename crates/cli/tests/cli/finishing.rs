//! After a command exits by itself, its group may finish under the lock for one grace period.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::terminal::Terminal;
use crate::support::{Fixture, LIMIT, finish, on_each_store, wait_for_stderr};

/// Longer than [`LIMIT`], so a test fails if the wrapper waits for all of it.
const LONG_GRACE: [&str; 2] = ["--ttl=10m", "--grace=4m"];

/// Leaves a helper, which writes `pid` once the script has exited, and runs until that is removed.
const SCRIPT: &str = r#"exec 3> >(trap '' INT QUIT HUP; cat; sleep 0.2; echo $BASHPID > pid
    while [ -e pid ]; do sleep 0.02; done; echo complete > output)
    exit 3"#;

const WARNING: &str = "output may be incomplete";

fn start(fixture: &Fixture, command: &str, options: &[&str]) -> (Process, u32) {
    let words = [&[command, "job"], options, &["--", "bash", "-c", SCRIPT]].concat();
    let mut wrapper = fixture.command(words);
    // In the foreground of a developer's terminal, the portable code would take INT for `^C`.
    wrapper.process_group(0);
    (Process::spawn(wrapper), helper(fixture))
}

fn helper(fixture: &Fixture) -> u32 {
    eventually(LIMIT, "the helper outlives the script", || fixture.read("pid").ends_with('\n'));
    fixture.read("pid").trim().parse().unwrap()
}

#[track_caller]
fn assert_cut_short(mut run: Process, helper: u32, code: i32) {
    let ended = finish(&mut run);
    assert_eq!(ended.code, code, "{ended:?}");
    assert!(ended.stderr.contains(WARNING), "{ended:?}");
    assert!(!process_exists(helper));
}

on_each_store!(lock_is_held_until_the_group_is_empty, loss_stops_the_group_at_once);

fn lock_is_held_until_the_group_is_empty(fixture: &Fixture) {
    let (mut run, _) = start(fixture, "run", &LONG_GRACE);
    run.signal(Signal::WINCH);
    run.signal(Signal::TSTP);
    assert_eq!(fixture.run(["run", "job", "-n", "--", "true"]).code, 75);

    std::fs::remove_file(fixture.path("pid")).unwrap();
    let ended = finish(&mut run);
    assert_eq!((ended.code, ended.stderr.as_str()), (3, ""));
    assert_eq!(fixture.read("output"), "complete\n");
}

fn loss_stops_the_group_at_once(fixture: &Fixture) {
    // The first renewal finds the loss at the latest, over 5 s before this grace period ends.
    let (mut run, helper) = start(fixture, "run", &["--ttl=40s", "--grace=19s"]);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);

    wait_for_stderr(&mut run, "was lost");
    eventually(Duration::from_secs(5), "the helper ends", || !process_exists(helper));
    assert_cut_short(run, helper, 79);
}

#[test]
fn signal_stops_the_group_at_once() {
    for signal in [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP] {
        let fixture = Fixture::new();
        let (mut run, helper) = start(&fixture, "run", &LONG_GRACE);
        run.signal(signal);
        assert_cut_short(run, helper, 3);
    }
}

#[test]
fn revoke_stops_the_group_at_once() {
    let fixture = Fixture::new();
    let (run, helper) = start(&fixture, "run", &LONG_GRACE);
    assert_eq!(fixture.run(["revoke", "job"]).code, 0);
    assert_cut_short(run, helper, 3);
}

#[test]
fn ctrl_c_stops_the_group_at_once() {
    let fixture = Fixture::new();
    fixture.write("script", SCRIPT);
    let terminal = Terminal::start_with(|shell| fixture.prepare(shell));
    terminal.type_in(&format!("fencelock run job {} -- bash script\n", LONG_GRACE.join(" ")));
    let helper = helper(&fixture);

    // `ps` marks the processes in the foreground with a plus sign.
    eventually(LIMIT, "the wrapper has the terminal", || {
        let state = Command::new("ps").args(["-o", "stat=", "-p", &helper.to_string()]).output();
        !state.unwrap().stdout.contains(&b'+')
    });
    terminal.type_in("\x03");
    terminal.shows(WARNING);
    terminal.type_in("echo code=$?\n");
    terminal.shows("code=130");
    assert!(!process_exists(helper));
}

#[test]
#[ignore = "slow"]
fn max_hold_limits_the_wait_and_keeps_the_exit_code_needs_extended() {
    let fixture = Fixture::new();
    let script = "sleep 2; sleep 100 & echo $! > pid";
    let mut run = fixture.start(["run", "job", "--max-hold=20s", "--grace=9500ms", "-c", script]);
    let helper = helper(&fixture);

    let ended = finish(&mut run);
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("--max-hold"), "{ended:?}");
    assert!(!process_exists(helper));
}

#[test]
fn leftover_is_stopped_after_the_grace_period() {
    let fixture = Fixture::new();
    let run = fixture.start(["run", "job", "--grace=200ms", "-c", "sleep 100 & echo $! > pid"]);
    assert_cut_short(run, helper(&fixture), 0);
}

#[test]
fn group_of_a_killed_command_gets_no_time_to_finish() {
    let fixture = Fixture::new();
    let script = "sleep 100 & echo $! > pid; kill -KILL $$";
    let run = fixture.start([&["run", "job", "-c", script][..], &LONG_GRACE].concat());
    assert_cut_short(run, helper(&fixture), 137);
}

#[test]
fn worker_of_a_failed_leader_does_not_get_the_whole_grace_period() {
    let fixture = Fixture::new();
    let command = ["--restart=never", "--", "sh", "-c", "sleep 100 & echo $! > pid; exit 3"];
    let elect = fixture.start([&["elect", "job"][..], &LONG_GRACE, &command].concat());
    assert_cut_short(elect, helper(&fixture), 3);
}

#[test]
fn slow_filter_finishes_after_a_failed_run_or_a_successful_leader() {
    for (command, code) in [("run", 3), ("elect", 0)] {
        let fixture = Fixture::new();
        let script = format!("(sleep 1.5; echo complete > output) & exit {code}");
        let words = [&[command, "job"][..], &LONG_GRACE, &["--", "sh", "-c", &script]].concat();

        assert_eq!(fixture.run(words).code, code);
        assert_eq!(fixture.read("output"), "complete\n", "{command}");
    }
}

#[test]
fn leader_that_has_exited_is_not_unhealthy() {
    let fixture = Fixture::new();
    let check = ["--restart=never", "--health-cmd=[ ! -e pid ]", "--health-interval=100ms"];
    let options = [&check[..], &["--health-timeout=1m"], &LONG_GRACE].concat();
    // The checks can take longer than the second after which a failed leader's group gets TERM.
    let script = format!("trap '' TERM; {SCRIPT}");
    let words = [&["elect", "job"], &options[..], &["--", "bash", "-c", &script]].concat();
    let mut elect = fixture.start(words);
    wait_for_stderr(&mut elect, "(3 of 3)");

    std::fs::remove_file(fixture.path("pid")).unwrap();
    assert_eq!(finish(&mut elect).code, 3);
    assert_eq!(fixture.read("output"), "complete\n");
}
