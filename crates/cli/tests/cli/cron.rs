//! Quiet skips and `--report`, which scheduled jobs rely on.

use std::fs;
use std::os::unix::fs::symlink;

use fencelock_testkit::RedisServer;
use fencelock_testkit::process::Signal;
use serde_json::{Value, json};

use crate::support::{Finished, Fixture, files, finish, objects, wait_for_stderr};

const NO_SERVER: &str = "--store=redis+unix:///no/such/socket";

fn job(fixture: &Fixture, flags: &[&str], script: &str) -> Finished {
    fixture.run([&["run", "job", "--report=report.json"], flags, &["-c", script]].concat())
}

/// Asserts the outcome and exit code in the report, and returns it.
#[track_caller]
fn assert_report(fixture: &Fixture, ended: &Finished, outcome: &str, code: i32) -> Value {
    let [report] = objects(&fixture.read("report.json")).try_into().unwrap();
    assert_eq!(ended.code, code, "{ended:?}");
    assert_eq!((&report["outcome"], &report["exit_code"]), (&json!(outcome), &json!(code)));
    report
}

#[test]
fn skip_is_silent_only_with_quiet_and_code_0() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        fixture.acquire(&["job", "--ttl=1h"]);
        for wait in ["-n", "-w0.3", "-ns"] {
            let ended = job(&fixture, &[wait, "-q", "-E0"], "echo ran");
            assert_eq!(format!("{}{}", ended.stdout, ended.stderr), "");
            let report = assert_report(&fixture, &ended, "skipped", 0);
            assert!(["hold_ms", "fencing_token", "error"].iter().all(|it| report[it].is_null()));
        }
        job(&fixture, &["-n", "-E0"], "true").assert_refused(0, &["is busy"]);
        let ended = job(&fixture, &["-n", "-q"], "true");
        ended.assert_refused(75, &["is busy"]);
        assert_report(&fixture, &ended, "skipped", 75);
    }
}

#[test]
fn report_of_a_skipped_job_names_the_holder() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let ran = job(&fixture, &["--cron", "--label=billing-7"], "true");
    assert!(assert_report(&fixture, &ran, "ran", 0)["holder"].is_null());

    let skipped = job(&fixture, &["--cron", "--label=billing-1"], "true");

    let report = assert_report(&fixture, &skipped, "skipped", 0);
    assert_eq!(report["holder"]["label"], "billing-7");
    assert_eq!(report["holder"]["host"], report["host"]);
}

#[test]
fn failures_are_printed_and_reported_as_unavailable() {
    let server = RedisServer::start();
    server.cli(&["RPUSH", "fencelock:job", "data"]);
    let fixture = Fixture::at(&server.url());
    for (flag, code) in
        [("--ttl=1m", 0), ("--foreign-exit-code=65", 65), (NO_SERVER, 69), ("--ttl=soon", 64)]
    {
        let ended = job(&fixture, &["-n", "-q", "-E0", flag], "true");
        ended.assert_refused(code, &[]);
        let report = assert_report(&fixture, &ended, "unavailable", code);
        assert!(ended.stderr.contains(report["error"].as_str().unwrap()), "{report}");
    }
}

#[test]
fn self_deadlock_is_not_a_silent_skip() {
    let script = "fencelock run job -q -E0 -- true";
    job(&Fixture::new(), &[], script).assert_refused(0, &["deadlock"]);
}

#[test]
fn report_has_the_code_times_and_fencing_token_of_the_command() {
    let fixture = Fixture::new();
    fixture.write("report.json", "previous");
    let script = "cat report.json > seen; echo $FENCELOCK_FENCING_TOKEN; sleep 0.2; exit 79";
    let ended = job(&fixture, &[], script);
    let report = assert_report(&fixture, &ended, "ran", 79);
    assert_eq!(report["names"], json!(["job"]));
    assert_eq!(report["fencing_token"].to_string(), ended.stdout.trim());
    assert!(report["hold_ms"].as_u64() >= Some(200) && report["wait_ms"].is_u64(), "{report}");
    assert!(report["started_at"].as_str() < report["finished_at"].as_str(), "{report}");
    assert_eq!(fixture.read("seen"), "previous");
    assert_eq!(files(&fixture.path("")).len(), 2, "a temporary file is left");
}

#[test]
fn loss_is_reported_whatever_the_exit_code() {
    let fixture = Fixture::new();
    for (exit, code) in [(0, 79), (3, 3)] {
        let script = format!("fencelock release job --force --yes; exit {exit}");
        assert_report(&fixture, &job(&fixture, &["--on-lost=ignore"], &script), "lost", code);
    }
}

#[test]
fn interrupted_wait_is_reported() {
    let fixture = Fixture::new();
    fixture.acquire(&["job", "--ttl=1h"]);
    let mut waiter = fixture.start(["run", "job", "--report=report.json", "--", "true"]);
    wait_for_stderr(&mut waiter, "waiting for");
    waiter.signal(Signal::TERM);
    assert_report(&fixture, &finish(&mut waiter), "unavailable", 143);
}

#[test]
fn unusable_path_is_refused_before_the_command_runs() {
    let fixture = Fixture::new();
    symlink(fixture.write("target", ""), fixture.path("link")).unwrap();
    for path in ["missing/report.json", "missing/", ".", "link", "-"] {
        let ended = fixture.run(["run", "job", "--report", path, "--", "echo", "ran"]);
        ended.assert_refused(64, &["--report", path]);
        assert!(!ended.stderr.contains(".fencelock"), "{ended:?}");
    }
}

#[test]
fn failed_write_is_printed_and_keeps_the_exit_code() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("reports")).unwrap();
    let ended = fixture.run(["run", "job", "-q", "--report=reports/job", "--", "rmdir", "reports"]);
    ended.assert_refused(0, &["cannot write --report"]);
}
