//! Tests that `run` propagates its command's exit status.

use crate::support::driver::{Driver, children_of, is_alive, stat, until};

#[test]
fn exit_code_is_propagated() {
    for code in [0, 1, 2, 42, 125, 126, 127, 255] {
        let ended = Driver::shell(&[], &format!("exit {code}")).ended();
        assert_eq!(ended.code, Some(code));
        ended.assert_outcome(&format!("Code({code}), stopped_by_us: None"));
    }
}

#[test]
fn fatal_signal_exits_128_plus_n() {
    for (name, number) in [("TERM", 15), ("KILL", 9), ("SEGV", 11), ("HUP", 1), ("INT", 2)] {
        let ended = Driver::shell(&[], &format!("kill -{name} $$")).ended();
        assert_eq!(ended.code, Some(128 + number), "{name}");
        ended.assert_outcome(&format!("Signal({number}), stopped_by_us: None"));
    }
}

#[test]
fn missing_command_exits_127() {
    for name in ["surely-no-such-command", "/surely/not/there"] {
        let ended = Driver::start(&[], &[name]).ended();
        assert_eq!(ended.code, Some(127));
        assert!(ended.stderr.contains("command not found"), "{}", ended.stderr);
        assert!(ended.stderr.contains(name), "{}", ended.stderr);
    }
}

#[test]
fn non_executable_file_exits_126() {
    for name in ["/etc/passwd", "/etc", "/etc/passwd/x"] {
        let ended = Driver::start(&[], &[name]).ended();
        assert_eq!(ended.code, Some(126), "{name}: {}", ended.stderr);
        assert!(ended.stderr.contains("NotExecutable"), "{}", ended.stderr);
    }
}

#[test]
fn missing_interpreter_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    let text = "cp /dev/stdin \"$0\" <<X\n#!/surely/not/there\nX\nchmod +x \"$0\"; exec \"$0\"";
    let made = std::process::Command::new("sh").args(["-c", text]).arg(&script).output().unwrap();
    assert!(!made.status.success());
    let ended = Driver::start(&[], &[script.to_str().unwrap()]).ended();
    assert_eq!(ended.code, Some(127));
    assert!(ended.stderr.contains("interpreter"), "{}", ended.stderr);
}

#[test]
fn variables_are_set_and_removed() {
    let script = r#"echo "$DRIVER_SET-${DRIVER_REMOVED-gone}" > "$DIR/env""#;
    let ended = Driver::shell(&[], script).ended();
    assert_eq!(ended.text("env"), "1-gone\n");
}

#[test]
fn leftover_process_is_stopped_and_reported() {
    let script = r#"
        (trap 'echo term > "$DIR/term"; exit 0' TERM; echo ready > "$DIR/ready"
         while :; do sleep 0.02; done) &
        echo $! > "$DIR/left"
        while ! [ -e "$DIR/ready" ]; do sleep 0.01; done
        exit 3"#;
    let driver = Driver::shell(&["--left-behind-grace", "10000"], script);
    let left = driver.pid_from("left");
    let ended = driver.ended();
    assert_eq!(ended.code, Some(3), "{}", ended.stderr);
    assert!(!is_alive(left));
    assert_eq!(ended.text("term"), "term\n");
    assert!(ended.stderr.contains("notice: LeftBehind("), "{}", ended.stderr);
}

#[test]
fn leftover_ignoring_term_is_killed_after_grace() {
    let script = r#"
        (trap '' TERM; echo ready > "$DIR/ready"; while :; do sleep 0.02; done) &
        echo $! > "$DIR/left"
        while ! [ -e "$DIR/ready" ]; do sleep 0.01; done
        exit 4"#;
    let driver = Driver::shell(&["--left-behind-grace", "150"], script);
    let left = driver.pid_from("left");
    let ended = driver.ended();
    assert_eq!(ended.code, Some(4), "{}", ended.stderr);
    assert!(!is_alive(left));
}

#[test]
fn orphan_is_reaped_without_ending_the_run() {
    let script = r#"
        for i in 1 2 3 4 5; do (sh -c 'exit 9' &); (setsid sh -c 'exit 8' &); done
        echo $$ > "$DIR/pid"
        while ! [ -e "$DIR/quit" ]; do sleep 0.02; done
        exit 6"#;
    let driver = Driver::shell(&[], script);
    let command = driver.pid_from("pid");
    let known = [command, driver.watchdog()];
    until("all orphans are reaped", || {
        children_of(stat(command).unwrap().1).iter().all(|child| known.contains(child))
    });
    std::fs::write(driver.path("quit"), "").unwrap();
    assert_eq!(driver.ended().code, Some(6));
}

#[test]
fn a_daemon_outlives_a_command_that_ends_normally() {
    let script = r#"setsid sh -c 'echo $$ > "$DIR/daemon"; exec sleep 1000' &
        while ! [ -s "$DIR/daemon" ]; do sleep 0.01; done; exit 5"#;
    let driver = Driver::shell(&[], script);
    let daemon = driver.pid_from("daemon");
    let ended = driver.ended();
    assert_eq!(ended.code, Some(5));
    assert!(is_alive(daemon) && stat(daemon).is_some());
    rustix::process::kill_process(daemon, rustix::process::Signal::KILL).unwrap();
}
