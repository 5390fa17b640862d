//! Tests that the process group dies in time when the wrapper or watchdog is killed or frozen.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::driver::{Driver, is_alive, is_stopped, members_of, until};

/// A command and a grandchild that both ignore TERM.
const IGNORES_TERM: &str = r#"
    trap '' TERM HUP INT
    (while :; do sleep 0.05; done) & echo $! > "$DIR/grandchild"
    echo $$ > "$DIR/pid"; while :; do sleep 0.05; done"#;

fn start_ignoring_term(options: &[&str]) -> (Driver, Pid, Pid) {
    let driver = Driver::shell(options, IGNORES_TERM);
    let (grandchild, command) = (driver.pid_from("grandchild"), driver.pid_from("pid"));
    assert!(is_alive(grandchild) && is_alive(command));
    (driver, command, grandchild)
}

#[test]
fn killed_wrapper_kills_the_group_immediately() {
    let (mut driver, command, grandchild) = start_ignoring_term(&["--kill-at", "3600000"]);
    let watchdog = driver.watchdog();
    let start = Instant::now();
    driver.signal(Signal::KILL);
    until("the group is empty", || members_of(command).is_empty());
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    assert!(!is_alive(command) && !is_alive(grandchild));
    until("the watchdog has ended", || !is_alive(watchdog));
    driver.process.wait().unwrap();
}

#[test]
fn frozen_wrapper_cannot_extend_the_deadline() {
    let lease = Duration::from_millis(800);
    let (driver, command, _) = start_ignoring_term(&["--kill-at", "800", "--renew-every", "100"]);
    let watchdog = driver.watchdog();
    let start = Instant::now();
    // Renewals keep the command running past its first deadline.
    until("renewed", || start.elapsed() > 2 * lease);
    assert!(is_alive(command));
    let frozen = Instant::now();
    driver.signal(Signal::STOP);
    until("the group is empty", || members_of(command).is_empty());
    let died_after = frozen.elapsed();
    assert!(is_stopped(driver.pid()));
    assert!(died_after > lease / 2, "killed too early: {died_after:?}");
    assert!(died_after < lease + Duration::from_millis(500), "too late: {died_after:?}");
    until("the watchdog has ended", || !is_alive(watchdog));
    driver.signal(Signal::CONT);
    let ended = driver.ended();
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("stopped_by_us: Some(Deadline)");
}

#[test]
fn resume_with_lost_lease_kills_the_command() {
    // The watchdog's deadline is far away: this is the wrapper's own check.
    let (driver, command, _) = start_ignoring_term(&["--invalid-at", "300"]);
    let start = Instant::now();
    driver.signal(Signal::STOP);
    until("the lease has ended", || start.elapsed() > Duration::from_millis(350));
    assert!(is_alive(command));
    driver.signal(Signal::CONT);
    let ended = driver.ended();
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("stopped_by_us: Some(ResumedTooLate)");
    assert!(members_of(command).is_empty());
}

#[test]
fn resume_with_valid_lease_continues() {
    let (driver, command, _) = start_ignoring_term(&["--kill-at", "3600000"]);
    driver.signal(Signal::STOP);
    until("frozen", || is_stopped(driver.pid()));
    driver.signal(Signal::CONT);
    until("running", || !is_stopped(driver.pid()));
    kill_process(command, Signal::KILL).unwrap();
    driver.ended().assert_outcome("Signal(9), stopped_by_us: None");
}

#[test]
fn killed_watchdog_kills_the_group_immediately() {
    let (driver, command, _) = start_ignoring_term(&["--kill-at", "3600000"]);
    let start = Instant::now();
    kill_process(driver.watchdog(), Signal::KILL).unwrap();
    let ended = driver.ended();
    assert!(start.elapsed() < Duration::from_secs(1), "{:?}", start.elapsed());
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("Signal(9), stopped_by_us: Some(WatchdogDied)");
    assert!(members_of(command).is_empty());
}

#[test]
fn dead_watchdog_prevents_the_start() {
    // The command line waits for a lock here; the driver waits for this signal instead.
    let driver = Driver::shell(&["--hold-before-start", "1"], r#"echo ran > "$DIR/ran""#);
    until("the process is waiting", || driver.stderr().contains("holding"));
    kill_process(driver.watchdog(), Signal::KILL).unwrap();
    driver.signal(Signal::USR1);
    let ended = driver.ended();
    assert_eq!(ended.code, Some(70), "{}", ended.stderr);
    assert_eq!(ended.text("ran"), "");
}

#[test]
fn watchdog_ignores_catchable_signals() {
    let (driver, command, _) = start_ignoring_term(&[]);
    let watchdog = driver.watchdog();
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::PIPE, Signal::USR1]
    {
        kill_process(watchdog, signal).unwrap();
    }
    driver.signal(Signal::KILL);
    until("the group is empty", || members_of(command).is_empty());
    until("the watchdog has ended", || !is_alive(watchdog));
}

#[test]
fn watchdog_exits_with_a_waiting_wrapper() {
    let driver = Driver::shell(&["--wait-first", "1"], "true");
    until("the process is waiting", || driver.stderr().contains("waiting"));
    let watchdog = driver.watchdog();
    driver.signal(Signal::KILL);
    until("the watchdog has ended", || !is_alive(watchdog));
}
