//! Which stops reach a daemon while the wrapper waits for the rest of an exited command's group.

use fencelock_testkit::process::Signal;
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::terminal::Terminal;
use crate::support::{Fixture, LIMIT, finish, on_each_store};

/// Exits with `$1`. It leaves a daemon, and a member of its group that runs `$2` on TERM.
const SCRIPT: &str = r#"echo ran >> runs
    setsid sh -c 'echo $$ > daemon; while [ -e daemon ]; do sleep 0.05; done' > /dev/null 2>&1 &
    until [ -s daemon ]; do sleep 0.02; done
    exec 3> >(trap "$2" TERM; cat; sleep 0.5; echo $BASHPID > leftover
        while [ -e leftover ]; do sleep 0.05; done)
    exit $1"#;

const OBEYS_TERM: &str = "exit";
const SURVIVES_TERM: &str = "echo $BASHPID > survivor";

struct Job<'a> {
    fixture: &'a Fixture,
    wrapper: Process,
    daemon: u32,
    leftover: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum Daemon {
    Running,
    Stopped,
}

impl<'a> Job<'a> {
    /// Returns once the script has exited with `code`.
    fn start(fixture: &'a Fixture, words: &[&str], code: &str, on_term: &str) -> Self {
        let script = ["--", "bash", "-c", SCRIPT, "bash", code, on_term];
        let mut command = fixture.command([words, &["job"], &script].concat());
        // Unless a flag shortens it, the wait outlasts `LIMIT`, so that an ignored stop fails the test.
        command.env("FENCELOCK_TTL", "10m").env("FENCELOCK_GRACE", "4m");
        let wrapper = Process::spawn(command);

        let daemon = pid(fixture, "daemon");
        let leftover = pid(fixture, "leftover");
        Self { fixture, wrapper, daemon, leftover }
    }

    fn revoke(&self) {
        assert_eq!(self.fixture.run(["revoke", "job"]).code, 0);
    }

    /// Returns the wrapper's exit code and the state of the daemon.
    #[track_caller]
    fn finish(mut self) -> (i32, Daemon) {
        let ended = finish(&mut self.wrapper);
        assert!(!process_exists(self.leftover), "{ended:?}");
        assert_eq!(self.fixture.read("runs"), "ran\n", "{ended:?}");

        let daemon = if process_exists(self.daemon) { Daemon::Running } else { Daemon::Stopped };
        (ended.code, daemon)
    }
}

fn pid(fixture: &Fixture, file: &str) -> u32 {
    eventually(LIMIT, file, || fixture.read(file).ends_with('\n'));
    fixture.read(file).trim().parse().unwrap()
}

on_each_store!(revoke_after_success_spares_it_and_repeats_nothing);

fn revoke_after_success_spares_it_and_repeats_nothing(fixture: &Fixture) {
    let job = Job::start(fixture, &["elect"], "0", OBEYS_TERM);
    job.revoke();
    assert_eq!(job.finish(), (0, Daemon::Running));
}

#[test]
fn term_after_success_spares_it() {
    for words in [&["run"][..], &["run", "--forward-to=command"], &["elect"]] {
        let fixture = Fixture::new();
        let mut job = Job::start(&fixture, words, "0", OBEYS_TERM);
        job.wrapper.signal(Signal::TERM);
        assert_eq!(job.finish(), (0, Daemon::Running), "{words:?}");
    }
}

#[test]
#[ignore = "slow"]
fn kill_of_a_leftover_that_survives_its_term_spares_it_needs_extended() {
    let fixture = Fixture::new();
    let mut job = Job::start(&fixture, &["run", "--grace=5s"], "0", SURVIVES_TERM);
    job.revoke();
    pid(&fixture, "survivor");

    job.wrapper.signal(Signal::TERM);
    assert_eq!(job.finish(), (0, Daemon::Running));
}

#[test]
fn second_term_stops_it() {
    let fixture = Fixture::new();
    let mut job = Job::start(&fixture, &["run"], "0", SURVIVES_TERM);
    job.wrapper.signal(Signal::TERM);
    pid(&fixture, "survivor");

    job.wrapper.signal(Signal::TERM);
    assert_eq!(job.finish(), (0, Daemon::Stopped));
}

#[test]
fn revoke_with_kill_stops_it_and_repeats_nothing() {
    let fixture = Fixture::new();
    let job = Job::start(&fixture, &["elect", "--kill"], "0", OBEYS_TERM);
    job.revoke();
    assert_eq!(job.finish(), (0, Daemon::Stopped));
}

#[test]
#[ignore = "slow"]
fn loss_stops_it_needs_extended() {
    let fixture = Fixture::new();
    let job = Job::start(&fixture, &["run", "--ttl=20s", "--grace=9s"], "0", OBEYS_TERM);
    assert_eq!(fixture.run(["release", "job", "--force", "--yes"]).code, 0);
    assert_eq!(job.finish(), (79, Daemon::Stopped));
}

#[test]
#[ignore = "slow"]
fn max_hold_stops_it_needs_extended() {
    let fixture = Fixture::new();
    // The stop begins after about 6 s, before the leftover's own KILL after 8 s.
    let job = Job::start(&fixture, &["run", "--max-hold=10s", "--grace=4s"], "0", SURVIVES_TERM);
    assert_eq!(job.finish(), (0, Daemon::Stopped));
}

#[test]
fn ctrl_c_stops_it() {
    let fixture = Fixture::new();
    fixture.write("script", &format!("trap '' INT; {SCRIPT}"));
    let terminal = Terminal::start_with(|shell| fixture.prepare(shell));
    terminal.type_in("fencelock run job --ttl=10m --grace=4m -- bash script 0 exit < /dev/null\n");
    pid(&fixture, "leftover");

    terminal.type_in("\x03");
    let daemon = pid(&fixture, "daemon");
    eventually(LIMIT, "the daemon ends", || !process_exists(daemon));
}

#[test]
fn term_after_failure_stops_it() {
    let fixture = Fixture::new();
    let mut job = Job::start(&fixture, &["run"], "3", OBEYS_TERM);
    job.wrapper.signal(Signal::TERM);
    assert_eq!(job.finish(), (3, Daemon::Stopped));
}

#[test]
fn revoke_after_failure_stops_it() {
    let fixture = Fixture::new();
    let job = Job::start(&fixture, &["run"], "3", OBEYS_TERM);
    job.revoke();
    assert_eq!(job.finish(), (3, Daemon::Stopped));
}
