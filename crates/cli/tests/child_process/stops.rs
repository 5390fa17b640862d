//! Tests stopping a command: `SIGTERM` first, then `SIGKILL` at a deadline.

use std::time::{Duration, Instant};

use crate::support::driver::{Driver, members_of};

#[test]
fn command_exits_on_term_before_the_deadline() {
    let start = Instant::now();
    let script = r#"trap 'echo term > "$DIR/term"; exit 0' TERM; while :; do sleep 0.02; done"#;
    let ended = Driver::shell(&["--stop-at", "100", "--stop-grace", "60000"], script).ended();
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("Code(0), stopped_by_us: Some(Lost)");
    assert_eq!(ended.text("term"), "term\n");
    assert!(start.elapsed() < Duration::from_secs(30));
}

#[test]
fn command_ignoring_term_is_killed_at_the_deadline() {
    for clock in ["boottime", "monotonic"] {
        let start = Instant::now();
        let script = r#"trap '' TERM; echo $$ > "$DIR/pid"; while :; do sleep 0.02; done"#;
        let options = ["--clock", clock, "--stop-at", "100", "--stop-grace", "300"];
        let driver = Driver::shell(&options, script);
        let group = driver.pid_from("pid");
        let ended = driver.ended();
        assert!(start.elapsed() >= Duration::from_millis(400), "{:?}", start.elapsed());
        assert_eq!(ended.code, Some(79));
        ended.assert_outcome("Signal(9), stopped_by_us: Some(Lost)");
        assert!(members_of(group).is_empty());
    }
}

#[test]
fn grandchild_ignoring_term_is_killed() {
    let script = r#"
        (trap '' TERM; echo ready > "$DIR/ready"; while :; do sleep 0.02; done) &
        while ! [ -e "$DIR/ready" ]; do sleep 0.01; done
        echo $$ > "$DIR/pid"; exec sleep 1000"#;
    let driver = Driver::shell(&["--stop-at", "300", "--stop-grace", "200"], script);
    let group = driver.pid_from("pid");
    let ended = driver.ended();
    assert!(members_of(group).is_empty());
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("Signal(15), stopped_by_us: Some(Lost)");
}

#[test]
fn suspended_command_is_resumed_for_term() {
    let script = r#"trap 'echo term > "$DIR/term"; exit 1' TERM; kill -STOP $$
        while :; do sleep 0.02; done"#;
    let options = ["--stop-at", "200", "--stop-grace", "60000", "--stop-for", "max-hold"];
    let ended = Driver::shell(&options, script).ended();
    ended.assert_outcome("Code(1), stopped_by_us: Some(MaxHold)");
    assert_eq!(ended.text("term"), "term\n");
}

#[test]
fn lease_end_kills_without_a_stop_request() {
    let start = Instant::now();
    let ended = Driver::shell(&["--kill-at", "250"], "sleep 1000").ended();
    assert!(start.elapsed() >= Duration::from_millis(250));
    assert_eq!(ended.code, Some(79));
    ended.assert_outcome("Signal(9), stopped_by_us: Some(Deadline)");
}
