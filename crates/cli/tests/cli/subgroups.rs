//! Work in another process group of the command's session ends under the lock.

use fencelock_testkit::process_exists;

use crate::support::{Finished, Fixture, objects};

/// Starts `$1` under `timeout`, which makes a group of its own, and exits once it runs.
const SCRIPT: &str = r#"timeout 60 sh -c "$1" > /dev/null 2>&1 &
    until [ -s worker ]; do sleep 0.01; done"#;

/// Runs a job that leaves a worker, which runs `prepare` and then `work`. The worker must have ended.
fn leave_worker(fixture: &Fixture, flags: &[&str], prepare: &str, work: &str) -> Finished {
    let worker = format!("{prepare}; echo $$ > worker; {work}");
    let job = ["--store=sqlite:locks.db", "job", "--", "sh", "-c", SCRIPT, "sh", &worker];

    let ended = fixture.run([flags, &job].concat());

    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(!process_exists(fixture.read("worker").trim().parse().unwrap()), "{ended:?}");
    ended
}

#[test]
fn worker_that_ends_within_the_grace_is_awaited() {
    let fixture = Fixture::new();
    let flags = ["run", "--ttl=2m", "--grace=50s"];

    let ended = leave_worker(&fixture, &flags, ":", "sleep 0.5; echo done > result");

    assert_eq!(fixture.read("result"), "done\n");
    assert_eq!(ended.stderr, "");
}

#[test]
fn longer_worker_gets_term_before_its_kill() {
    for command in ["run", "elect"] {
        let fixture = Fixture::new();
        let prepare = "trap 'echo stopped > result; exit' TERM";

        leave_worker(&fixture, &[command], prepare, "sleep 60 & wait");

        assert_eq!(fixture.read("result"), "stopped\n", "{command}");
    }
}

#[test]
fn worker_that_ignores_term_is_killed() {
    leave_worker(&Fixture::new(), &["run", "--grace=200ms"], "trap '' TERM", "exec sleep 60");
}

#[test]
fn cron_job_reports_the_workers_that_it_stopped() {
    let fixture = Fixture::new();
    let flags = ["run", "--cron", "--grace=200ms", "--report=report.json"];

    let ended = leave_worker(&fixture, &flags, ":", "exec sleep 60");

    ended.assert_one_line(&["stopping 2 processes"]);
    assert_eq!(objects(&fixture.read("report.json"))[0]["left_behind"], 2);
}
