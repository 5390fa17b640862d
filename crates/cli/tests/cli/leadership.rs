//! Tests what `elect` reports about its terms, and its health check.

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::{Fixture, LIMIT, finish, on_each_store, wait_for_stderr};

on_each_store!(leader_logs_its_term_and_its_daemons, standby_replaces_a_hung_leader);

fn elect(fixture: &Fixture, flags: &[&str], script: &str) -> Process {
    fixture.start([&["elect", "web"], flags, &["--", "sh", "-c", script]].concat())
}

fn await_exit_of(fixture: &Fixture, pid_file: &str) {
    for pid in fixture.read(pid_file).lines() {
        eventually(LIMIT, "the process exits", || !process_exists(pid.parse().unwrap()));
    }
}

fn leader_logs_its_term_and_its_daemons(fixture: &Fixture) {
    let script = "setsid sh -c 'echo $$ >pid; until [ -e go ]; do sleep 0.01; done' >&- 2>&- & \
                  until [ -s pid ]; do sleep 0.01; done; echo $FENCELOCK_FENCING_TOKEN";
    let ended = finish(&mut elect(fixture, &[], script));
    fixture.release_holders();
    await_exit_of(fixture, "pid");
    assert_eq!(ended.code, 0, "{ended:?}");
    for part in [&format!("elected leader, term {} [", ended.stdout.trim()), "the next leader may"]
    {
        assert!(ended.stderr.contains(part), "{ended:?}");
    }
}

fn standby_replaces_a_hung_leader(fixture: &Fixture) {
    let check = "[ ! -e hang ] || { echo $$ >>checks; exec sleep 600; }";
    let flags = ["--health-cmd", check, "--health-interval", "50ms", "--health-timeout", "500ms"];
    let flags = [&flags[..], &["--grace", "100ms"]].concat();
    let mut hung = elect(fixture, &flags, "trap '' TERM; echo $$ | tee pid; exec sleep 600");
    hung.wait_for_stdout(LIMIT, "\n");
    let script = "kill -0 $(cat pid) 2>&- && echo overlap; echo leading; exec sleep 600";
    let mut standby = elect(fixture, &[], script);
    wait_for_stderr(&mut standby, "position");
    fixture.write("hang", "");
    standby.wait_for_stdout(LIMIT, "leading");
    assert_eq!(standby.stdout(), "leading\n");
    wait_for_stderr(&mut hung, "position 1 of 1");
    assert!(hung.stderr().contains("timed out after 500ms (3 of 3)"), "{}", hung.stderr());
    await_exit_of(fixture, "checks");
}

#[test]
fn only_consecutive_failures_end_a_term() {
    let fixture = Fixture::new();
    // Every third check passes, until the sixth.
    let check = "echo >>checks; case $(wc -l <checks) in *3|*6) ;; *) exit 1;; esac";
    let flags = ["--health-cmd", check, "--health-interval", "1ms", "--restart", "never"];
    let ended = finish(&mut elect(&fixture, &flags, "exec sleep 600"));
    assert_eq!((ended.code, fixture.read("checks").len()), (79, 9), "{ended:?}");
}

#[test]
fn start_period_excuses_failures_until_a_check_passes() {
    let fixture = Fixture::new();
    let check = "echo >>checks; [ $(wc -l <checks) -eq 5 ]";
    let flags = ["--health-cmd", check, "--health-interval", "1ms", "--health-retries", "1"];
    let flags = [&flags[..], &["--health-start-period", "1h", "--restart", "never"]].concat();
    let ended = finish(&mut elect(&fixture, &flags, "exec sleep 600"));
    assert_eq!((ended.code, fixture.read("checks").len()), (79, 6), "{ended:?}");
}

#[test]
fn hung_check_neither_blocks_renewals_nor_outlives_elect() {
    let fixture = Fixture::new();
    let check = "echo $$ >check; exec sleep 600";
    let flags = ["--health-cmd", check, "--health-interval", "1ms", "--health-timeout", "1h"];
    let mut leader = elect(&fixture, &[&flags[..], &["--ttl", "3s", "-v"]].concat(), "sleep 600");
    eventually(LIMIT, "the check starts", || fixture.read("check").ends_with('\n'));
    wait_for_stderr(&mut leader, "renewed");
    leader.signal(Signal::KILL);
    await_exit_of(&fixture, "check");
}

#[test]
fn invalid_health_options_are_refused() {
    let fixture = Fixture::new();
    for flags in [
        &["--health-cmd", " "][..],
        &["--health-interval", "1s"],
        &["--health-cmd", "true", "--health-interval", "0s"],
        &["--health-cmd", "true", "--health-timeout", "5"],
        &["--health-cmd", "true", "--health-retries", "0"],
    ] {
        finish(&mut elect(&fixture, flags, "true")).assert_refused(64, &["--health-"]);
    }
}

#[test]
fn check_that_cannot_start_warns_once_and_does_not_end_the_term() {
    for program in ["no-such-program", "/"] {
        let (fixture, check) = (Fixture::new(), format!("echo >>checks; {program} 2>&-"));
        let flags = ["--health-cmd", &check, "--health-interval", "1ms", "--restart=never", "-q"];
        let script = "touch checks; until [ $(wc -l <checks) -gt 5 ]; do sleep 0.01; done";
        let ended = finish(&mut elect(&fixture, &flags, script));
        assert_eq!(ended.code, 0, "{ended:?}");
        ended.assert_one_line(&["the health check could not run"]);
    }
}

#[test]
fn check_that_is_killed_or_can_no_longer_start_ends_the_term() {
    for check in ["kill -9 0", "test -e passed && exit 127; touch passed"] {
        let flags = ["--health-cmd", check, "--health-interval", "1ms", "--restart=never"];
        let fixture = Fixture::new();
        let ended = finish(&mut elect(&fixture, &flags, "sleep 600"));
        assert_eq!(ended.code, 79, "{ended:?}");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn option_that_needs_a_missing_shell_names_it_needs_namespaces() {
    for (option, code) in [("--health-cmd", 126), ("--store-password-command", 78)] {
        let mut command = std::process::Command::new("unshare");
        let fixture = Fixture::new();
        fixture.prepare(&mut command);
        // A mount can make the shell unusable, but cannot remove it.
        let script = r#"mount --bind /dev/null /bin/sh && exec "$@""#;
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "sh"]);
        command.args(["fencelock", "elect", "web", option, "true"]);
        let server = fencelock_testkit::RedisServer::start();
        command.args(["--store", &server.url(), "--", "true"]);
        finish(&mut Process::spawn(command)).assert_refused(code, &[option, "/bin/sh"]);
    }
}
