//! `acquire`, `renew` and `release` from different processes.

mod chosen;

use std::process::{Command, Stdio};

use fencelock_testkit::{Process, RedisServer};

use crate::support::{Fixture, SHORT_TTL, finish};

const WRONG: &str = "00000000000000000000000000000000";

#[test]
fn token_is_accepted_from_flag_variable_and_stdin() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k", "--ttl", "30s"]);
    assert_eq!(token.len(), 32);
    let quiet = fixture.run_with(&[("FENCELOCK_TOKEN", &token)], &["renew", "k", "--ttl", "30s"]);
    assert_eq!((quiet.code, quiet.stdout.as_str(), quiet.stderr.as_str()), (0, "", ""));
    assert_eq!(fixture.run(["renew", "k", "--token", &token, "--ttl", "1m"]).code, 0);
    fixture.write("token", &format!("{token}\n"));
    let mut command = fixture.command(["release", "k", "--token", "-"]);
    command.stdin(Stdio::from(std::fs::File::open(fixture.path("token")).unwrap()));
    assert_eq!(finish(&mut Process::spawn_with_stdin(command)).code, 0);
    assert_eq!(fixture.run(["show", "k"]).code, 1);
}

#[test]
fn a_wrong_token_exits_79_and_changes_nothing() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k"]);
    let before = fixture.run(["show", "k", "--json"]).objects()[0].clone();
    for words in
        [&["renew", "k", "--ttl", "10m", "--token", WRONG][..], &["release", "k", "--token", WRONG]]
    {
        let ended = fixture.run(words);
        ended.assert_refused(79, &["lock", "sqlite:"]);
        assert!(!ended.stderr.contains(&token) && !ended.stderr.contains(WRONG), "{ended:?}");
    }
    let after = fixture.run(["show", "k", "--json"]).objects()[0].clone();
    assert_eq!(before["token_hash"], after["token_hash"]);
    assert!(after["ttl_ms"].as_u64() <= before["ttl_ms"].as_u64());
    assert_eq!(fixture.run(["release", "k", "--token", &token]).code, 0);
}

#[test]
fn a_second_release_and_an_absent_lock_exit_79() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k"]);
    assert_eq!(fixture.run(["release", "k", "--token", &token]).code, 0);
    fixture.run(["release", "k", "--token", &token]).assert_refused(79, &["lock"]);
    fixture.run(["renew", "k", "--token", &token]).assert_refused(79, &["lock"]);
    fixture.run(["release", "never", "--token", WRONG]).assert_refused(79, &["never"]);
    fixture.run(["renew", "never", "--token", WRONG, "--json"]).assert_refused(79, &["never"]);
}

#[test]
fn failed_renew_reports_the_cause() {
    let server = RedisServer::start();
    for fixture in [Fixture::new(), Fixture::on(&server)] {
        let token = fixture.acquire(&["k"]);
        assert_eq!(fixture.run(["release", "k", "--token", &token]).code, 0);
        let renewed = fixture.run(["renew", "k", "--token", &token]);
        renewed.assert_refused(79, &["`k`", "it was released with its own token"]);
        let token = fixture.acquire(&["k"]);
        assert_eq!(fixture.run(["release", "k", "--force", "--yes"]).code, 0);
        let renewed = fixture.run(["renew", "k", "--token", &token]);
        renewed.assert_refused(79, &["`k`", "(expired, released by force, or deleted)"]);
        // Another holder acquires and releases the lock.
        assert_eq!(fixture.run(["run", "k", "--", "true"]).code, 0);
        let renewed = fixture.run(["renew", "k", "--token", &token]);
        renewed.assert_refused(79, &["`k`", "another holder acquired the lock"]);
    }
}

#[test]
fn expired_lease_is_not_renewed() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k", "--ttl", SHORT_TTL]);
    // This waits until the lease has expired.
    assert_eq!(fixture.run(["run", "k", "--", "true"]).code, 0);
    fixture.run(["renew", "k", "--token", &token]).assert_refused(79, &["lock"]);
    assert_eq!(fixture.run(["show", "k"]).code, 1);
}

#[test]
fn an_acquired_lock_outlives_its_process() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k"]);
    assert_eq!(fixture.run(["run", "k", "-n", "--", "true"]).code, 75);
    assert_eq!(fixture.run(["release", "k", "--token", &token]).code, 0);
}

#[test]
fn unwritable_token_releases_the_lock() {
    let fixture = Fixture::new();
    for output in ["> /dev/full", ">&-", "--json > /dev/full", "--json >&-"] {
        let mut command = Command::new("sh");
        fixture.prepare(&mut command);
        command.args(["-c", &format!("fencelock acquire k --ttl=1m {output}")]);
        let ended = finish(&mut Process::spawn(command));
        assert_eq!(ended.code, 70, "{output}: {ended:?}");
        ended.assert_one_line(&["token", "`k`", "released"]);
        assert_eq!(fixture.run(["show", "k"]).code, 1, "{output}");
    }
    let mut command = Command::new("sh");
    fixture.prepare(&mut command);
    // Discarding the output deliberately is not a write failure.
    command.args(["-c", "fencelock acquire k --ttl=1m > /dev/null"]);
    assert_eq!(finish(&mut Process::spawn(command)).code, 0);
    assert_eq!(fixture.run(["show", "k"]).code, 0);
}

#[test]
fn closed_pipe_releases_the_lock() {
    let fixture = Fixture::new();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = fixture.command(["acquire", "k"]);
    command.stdin(Stdio::null()).stdout(Stdio::from(writer)).stderr(Stdio::null());
    assert_eq!(command.status().unwrap().code(), Some(70));
    assert_eq!(fixture.run(["show", "k"]).code, 1);
}

#[test]
fn force_without_a_terminal_needs_yes() {
    let fixture = Fixture::new();
    let holder = fixture.hold(&["k"]);
    // `setsid` removes the terminal, even if the tests run in one.
    let mut command = Command::new("setsid");
    fixture.prepare(&mut command);
    command.args(["--wait", "fencelock", "release", "k", "--force"]);
    let refused = finish(&mut Process::spawn(command));
    refused.assert_refused(64, &["--yes"]);
    assert_eq!(fixture.run(["show", "k"]).code, 0);
    let forced = fixture.run(["release", "k", "--force", "--yes"]);
    assert_eq!(forced.code, 0, "{forced:?}");
    assert!(forced.stdout.contains(&format!("process {}", holder.pid())), "{forced:?}");
    let again = fixture.run(["release", "k", "--force", "--yes"]);
    assert_eq!((again.code, again.stdout.as_str()), (0, ""), "{again:?}");
    again.assert_one_line(&["`k`", "free"]);
}

#[test]
fn force_with_json_prints_the_lock() {
    let fixture = Fixture::new();
    let token = fixture.acquire(&["k"]);
    let forced = fixture.run(["release", "k", "--force", "--yes", "--json"]);
    assert_eq!(forced.objects()[0]["name"], "k", "{forced:?}");
    fixture.run(["release", "k", "--token", &token]).assert_refused(79, &["lock"]);
}

/// Runs `release --force` on a new terminal, and types `answer` at the prompt.
fn force_at_a_terminal(fixture: &Fixture, answer: &str) -> crate::support::Finished {
    let mut command = Command::new("script");
    fixture.prepare(&mut command);
    let force = "fencelock release 'the job' --force";
    command.args(["--quiet", "--return", "--command", force, "/dev/null"]);
    fixture.write("answer", answer);
    command.stdin(Stdio::from(std::fs::File::open(fixture.path("answer")).unwrap()));
    finish(&mut Process::spawn_with_stdin(command))
}

#[test]
fn force_on_a_terminal_asks_for_the_name() {
    let fixture = Fixture::new();
    let _token = fixture.acquire(&["the job"]);
    let wrong = force_at_a_terminal(&fixture, "the jop\n");
    assert_eq!(wrong.code, 64, "{wrong:?}");
    assert!(wrong.stdout.contains("ends 1 holder? Type its name"), "{wrong:?}");
    assert_eq!(fixture.run(["show", "the job"]).code, 0);
    let right = force_at_a_terminal(&fixture, "the job\n");
    assert_eq!(right.code, 0, "{right:?}");
    assert!(right.stdout.contains("force-released lock `the job`, held by process"), "{right:?}");
    assert_eq!(fixture.run(["show", "the job"]).code, 1);
}

#[test]
fn force_on_a_terminal_counts_the_holders() {
    let fixture = Fixture::new();
    for _ in 0..3 {
        fixture.acquire(&["the job", "--limit", "4"]);
    }
    let asked = force_at_a_terminal(&fixture, "no\n");
    assert!(asked.stdout.contains("ends 3 holders?"), "{asked:?}");
}
