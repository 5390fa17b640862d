//! Runs the manual's script that publishes a file, with two holders at once.

use std::{fs, os::unix::fs::PermissionsExt as _};

use fencelock_testkit::{Process, RedisServer};

use super::{SHELL_GUIDE, assert_recovers_from_a_future_token, block, remedy};
use crate::support::{Fixture, PATIENT, default_signals, finish, wait_for_stderr};

/// Adds one to the report. After reading it, waits while the file `$GATE` exists.
const UPDATE: &str = r#"#!/bin/sh
read -r count; echo paused >&2
while [ -e "$GATE" ]; do sleep 0.02; done
echo $((count + 1))"#;

/// Returns the first block in `language` under the guide's heading "A fenced job".
fn fenced_job(language: &str) -> &'static str {
    let (_, section) = SHELL_GUIDE.split_once("## A fenced job").unwrap();
    block(section, language, 0)
}

fn publish_script() -> &'static str {
    fenced_job("sh")
}

fn publisher(script: &str) -> Fixture {
    let fixture = Fixture::new();
    fixture.write("publish.sh", script);
    fixture.write("report", "0\n");

    // A child writes the program, because a descriptor that another test forks would keep it busy.
    let source = fixture.write("update.sh", UPDATE);
    fs::set_permissions(source, fs::Permissions::from_mode(0o755)).unwrap();
    assert_eq!(fixture.run(["run", "set-up", "--", "cp", "update.sh", "update"]).code, 0);
    fixture
}

/// Starts a holder with `token`. Each has its own lock, as on the two sides of a split brain.
fn start(fixture: &Fixture, name: &str, token: u64) -> Process {
    let script = format!("GATE={name} FENCELOCK_FENCING_TOKEN={token} sh publish.sh");
    fixture.start(["run", name, "-c", &script])
}

/// Runs a second holder between the first one's read and write. Returns their codes and the count.
fn overlap(script: &str, tokens: [u64; 2]) -> ([i32; 2], String) {
    let fixture = publisher(script);
    let gate = fixture.write("first", "");
    let mut first = start(&fixture, "first", tokens[0]);
    wait_for_stderr(&mut first, "paused");

    let second = finish(&mut start(&fixture, "second", tokens[1]));
    fs::remove_file(gate).unwrap();
    ([finish(&mut first).code, second.code], fixture.read("report"))
}

/// Tokens of this size differ only beyond the precision of many tools.
const OLD: u64 = 1_800_000_000_000_001;
const NEW: u64 = OLD + 1;

#[test]
fn documented_steps_publish_with_the_lock_on_redis() {
    let server = RedisServer::start();
    let fixture = Fixture::new();
    fixture.write("publish.sh", publish_script());

    let session = fenced_job("console")
        .replace("redis://localhost/", &format!("'{}?{PATIENT}'", server.url()));
    for line in session.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let mut shell = default_signals::command("sh");
        fixture.prepare(shell.args(["-c", line]));
        let ended = finish(&mut Process::spawn(shell));
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
    }
    assert_eq!(fixture.read("report"), "1\n");
}

#[test]
fn only_one_of_two_holders_publishes() {
    for (tokens, codes) in [([OLD, NEW], [3, 0]), ([NEW, OLD], [0, 3]), ([NEW, NEW], [0, 3])] {
        assert_eq!(overlap(publish_script(), tokens), (codes, "1\n".to_owned()), "{tokens:?}");
    }
}

#[test]
fn update_is_lost_without_the_later_check() {
    let script = publish_script().replace(r#"-eq "$token""#, "-gt 0");
    assert_eq!(overlap(&script, [OLD, NEW]), ([0, 0], "1\n".to_owned()));
}

#[test]
fn script_without_its_first_operation_is_refused() {
    let mut paragraphs: Vec<_> = publish_script().split("\n\n").collect();
    paragraphs.retain(|text| !text.contains("The first operation"));
    let fixture = publisher(&paragraphs.join("\n"));

    assert_eq!(finish(&mut start(&fixture, "only", NEW)).code, 3);
    assert_eq!(fixture.read("report"), "0\n");
    assert!(!fixture.path(&format!("report.{NEW}")).exists());
}

#[test]
fn runbook_recovers_from_a_future_token() {
    let fixture = publisher(publish_script());
    assert_recovers_from_a_future_token("sh publish.sh", &fixture, || {
        assert_eq!(fixture.run(["run", "repair", "-c", remedy("rm report")]).code, 0);
    });
    assert_eq!(fixture.read("report"), "3\n");
}
