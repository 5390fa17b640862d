//! Runs the shell examples of the README, the page on stores and the shell guide.
//!
//! `testing/hosts/run` follows the steps for Rust, and the module `fencing` runs the fenced job.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use fencelock_testkit::{Process, RedisServer};

use crate::support::{Fixture, PATIENT, default_signals, finish};

/// Runs the page's `fencelock` commands in order, and asserts that each starts the job it names.
fn run_examples(page: &str) {
    let server = RedisServer::start();
    let mut fixture = Fixture::new();
    let mut commands = 0;
    for line in page.lines().filter_map(|line| line.strip_prefix("$ ")) {
        if line.starts_with("export FENCELOCK_STORE=redis://") {
            fixture = fixture.set("FENCELOCK_STORE", &format!("{}?{PATIENT}", server.url()));
        }
        let line = line.replace("cargo run --", "fencelock").replace("sleep ", "true ");
        if !line.starts_with("fencelock ") {
            continue;
        }
        let job = line.split_whitespace().find_map(|word| word.strip_prefix("./"));
        if let Some(job) = job {
            let script = fixture.write(job, &format!("#!/bin/sh\necho {job}\n"));
            fs::set_permissions(script, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let mut shell = default_signals::command("sh");
        fixture.prepare(shell.args(["-c", &line]));
        let ended = finish(&mut Process::spawn(shell));
        // `show` exits with 1 because the job before it has finished and freed the lock.
        assert_eq!(ended.code, i32::from(line.starts_with("fencelock show")), "{line}: {ended:?}");
        assert!(job.is_none_or(|job| ended.stdout.trim() == job), "{line}: {ended:?}");
        commands += 1;
    }
    assert!(commands >= 3, "the page has only {commands} commands");
}

#[test]
fn readme_commands_run() {
    run_examples(include_str!("../../../../README.md"));
}

#[test]
fn commands_for_a_new_server_run() {
    run_examples(include_str!("../../../../docs/stores.md"));
}

#[test]
fn shell_guide_first_commands_run() {
    let guide = include_str!("../../../../docs/shell.md");
    run_examples(guide.split_once("## A fenced job").unwrap().0);
}

#[test]
fn shell_guide_election_and_sharing_commands_run() {
    let guide = include_str!("../../../../docs/shell.md");
    run_examples(guide.split_once("## Leader election").unwrap().1);
}
