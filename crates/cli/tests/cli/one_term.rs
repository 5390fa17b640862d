//! Each process gets one TERM for each stop, because many abandon their clean-up on a second.
//!
//! The tools here survive TERM, so a `run` that exits has also sent its KILL.

use fencelock_testkit::process::{Signal, send};
use fencelock_testkit::{Process, eventually, process_exists};

use crate::support::{Fixture, LIMIT, finish};

/// Logs each TERM to the file `$1`, and runs until its pid file is removed.
const TOOL: &str = r#"trap "echo TERM >> $1" TERM; trap "echo WINCH >> $1.winch" WINCH
    echo $$ > $1.pid; while [ -e $1.pid ]; do sleep 0.05; done 2> /dev/null"#;

/// Dies without waiting for its tools, but only once two TERMs can no longer merge into one.
const SCRIPT_DIES: &str = "trap 'until [ -s grouped ]; do sleep 0.02; done; exit 143' TERM
    sh tool grouped & setsid sh tool detached & wait";
const SCRIPT_STAYS: &str = "sh tool grouped & setsid sh tool detached & exec sh tool command";

const RUN: &[&str] = &["run"];
const RUN_WITH_KILL: &[&str] = &["run", "--kill"];
const ELECT: &[&str] = &[
    "elect",
    "--restart=never",
    "--health-cmd=[ ! -e sick ]",
    "--health-interval=100ms",
    "--health-timeout=1m",
    "--health-retries=1",
];

#[derive(Clone, Copy, Debug)]
enum Cause {
    Term,
    Revoke,
    Loss,
    Unhealthy,
}

/// A running wrapper, and the tools that its script has started.
struct Job {
    fixture: Fixture,
    wrapper: Process,
    tools: Vec<&'static str>,
}

impl Job {
    fn start(words: &[&str], script: &str) -> Self {
        let fixture = Fixture::new();
        fixture.write("tool", TOOL);
        fixture.write("steps", TWO_STEPS);
        let rest = ["job", "--ttl=10s", "--grace=4s", "--", "sh", "-c", script];
        let wrapper = fixture.start([words, &rest].concat());

        let mut tools = vec!["command", "grouped", "detached"];
        tools.retain(|tool| script.contains(&format!("sh tool {tool}")));
        let job = Self { fixture, wrapper, tools };
        for tool in &job.tools {
            job.wait_for(&format!("{tool}.pid"));
        }
        job
    }

    #[track_caller]
    fn wait_for(&self, file: &str) {
        eventually(LIMIT, file, || self.fixture.read(file).ends_with('\n'));
    }

    #[track_caller]
    fn stop(&self, cause: Cause) {
        match cause {
            Cause::Term => {
                send(self.wrapper.pid(), Signal::TERM);
            }
            Cause::Revoke => assert_eq!(self.fixture.run(["revoke", "job"]).code, 0),
            Cause::Loss => {
                assert_eq!(self.fixture.run(["release", "job", "--force", "--yes"]).code, 0);
            }
            Cause::Unhealthy => {
                self.fixture.write("sick", "");
            }
        }
    }

    /// Waits for the wrapper to exit, and asserts that each tool has had one TERM and is gone.
    #[track_caller]
    fn assert_one_term_each(&mut self) {
        let ended = finish(&mut self.wrapper);
        for tool in &self.tools {
            assert_eq!(self.fixture.read(tool), "TERM\n", "{tool}: {ended:?}");
            let pid = self.fixture.read(&format!("{tool}.pid"));
            assert!(!process_exists(pid.trim().parse().unwrap()), "{tool}: {ended:?}");
        }
    }
}

#[track_caller]
fn assert_one_term_when_script_dies(words: &[&str], cause: Cause) {
    let mut job = Job::start(words, SCRIPT_DIES);
    job.stop(cause);
    job.assert_one_term_each();
}

#[test]
fn script_dies_of_a_forwarded_term() {
    assert_one_term_when_script_dies(RUN, Cause::Term);
}

#[test]
fn script_dies_of_a_revoke_with_kill() {
    assert_one_term_when_script_dies(RUN_WITH_KILL, Cause::Revoke);
}

#[test]
fn script_dies_of_a_loss() {
    assert_one_term_when_script_dies(RUN, Cause::Loss);
}

#[test]
fn script_dies_of_a_failed_health_check() {
    assert_one_term_when_script_dies(ELECT, Cause::Unhealthy);
}

#[test]
#[ignore = "slow"]
fn script_dies_at_max_hold_needs_extended() {
    Job::start(&["run", "--max-hold=10s"], SCRIPT_DIES).assert_one_term_each();
}

#[test]
#[ignore = "slow"]
fn script_dies_of_a_revoke_and_a_term_ends_the_wait_for_a_detached_tool_needs_extended() {
    let mut job = Job::start(RUN, SCRIPT_DIES);
    job.stop(Cause::Revoke);
    job.wait_for("detached");
    job.stop(Cause::Term);
    job.assert_one_term_each();
}

#[test]
fn workers_get_their_term_when_a_command_that_had_its_own_exits() {
    let script = "trap 'exit 0' TERM; sh tool grouped & setsid sh tool detached & wait";
    let mut job = Job::start(&["run", "--forward-to=command"], script);
    job.stop(Cause::Term);
    job.assert_one_term_each();
}

#[test]
#[ignore = "slow"]
fn leftover_of_a_finished_script_gets_no_second_term_from_a_stop_needs_extended() {
    let script = "sh tool grouped & until [ -s grouped.pid ]; do sleep 0.02; done";
    let mut job = Job::start(RUN, script);
    job.wait_for("grouped");
    job.stop(Cause::Term);
    job.assert_one_term_each();
}

#[track_caller]
fn assert_one_term_for_both(words: &[&str], first: Cause, second: Cause) {
    let jobs = ["--forward-to=group", "--forward-to=command"].map(|target| {
        let job = Job::start(&[words, &[target]].concat(), SCRIPT_STAYS);
        job.stop(first);
        job.wait_for("command");
        job.stop(second);
        job
    });

    for mut job in jobs {
        job.assert_one_term_each();
    }
}

#[test]
fn loss_follows_a_term() {
    assert_one_term_for_both(RUN, Cause::Term, Cause::Loss);
}

#[test]
fn loss_follows_a_revoke() {
    assert_one_term_for_both(RUN, Cause::Revoke, Cause::Loss);
}

#[test]
fn revoke_follows_a_term() {
    assert_one_term_for_both(RUN_WITH_KILL, Cause::Term, Cause::Revoke);
}

#[test]
fn term_follows_a_revoke() {
    assert_one_term_for_both(RUN_WITH_KILL, Cause::Revoke, Cause::Term);
}

#[test]
fn failed_health_check_follows_a_term() {
    assert_one_term_for_both(ELECT, Cause::Term, Cause::Unhealthy);
}

/// No KILL is due after such a revoke, so the job would otherwise run on in spite of the TERM.
#[test]
fn term_after_a_revoke_without_kill_is_a_new_stop() {
    for target in ["--forward-to=group", "--forward-to=command"] {
        let job = Job::start(&["run", target], "exec sh tool command");
        job.stop(Cause::Revoke);
        job.wait_for("command");

        job.stop(Cause::Term);
        eventually(LIMIT, target, || job.fixture.read("command") == "TERM\nTERM\n");
    }
}

#[test]
fn documented_script_waits_for_its_tool_and_skips_its_later_steps() {
    let page = include_str!("../../../../docs/shell.md");
    let (_, section) = page.split_once("## Stop a job cleanly").unwrap();
    let (section, _) = section.split_once("\n## ").unwrap();
    let traps: Vec<_> = section.lines().filter(|line| line.starts_with("trap ")).collect();
    let script = format!("{}\nsh tool grouped\necho ran > later", traps.join("\n"));
    let mut job = Job::start(RUN, &script);
    job.stop(Cause::Term);
    job.wait_for("grouped");

    std::fs::remove_file(job.fixture.path("grouped.pid")).unwrap();
    assert_eq!(finish(&mut job.wrapper).code, 143);
    assert!(!job.fixture.path("later").exists());
}

/// Revokes the lock and sends TERM twice, checking that the first of those is not forwarded.
fn repeat_term_after_revoke(target: &str) -> Job {
    let job = Job::start(&["run", "--kill", target], "exec sh tool command");
    job.stop(Cause::Revoke);
    job.wait_for("command");

    // Once WINCH has arrived, the wrapper has taken this TERM, so the next cannot merge with it.
    job.stop(Cause::Term);
    send(job.wrapper.pid(), Signal::WINCH);
    job.wait_for("command.winch");
    assert_eq!(job.fixture.read("command"), "TERM\n");

    job.stop(Cause::Term);
    job
}

#[test]
fn repeated_term_still_kills_during_a_stop() {
    let mut job = repeat_term_after_revoke("--forward-to=group");
    assert_eq!(finish(&mut job.wrapper).code, 137);
}

#[test]
fn repeated_term_still_reaches_a_command_that_manages_its_workers() {
    let job = repeat_term_after_revoke("--forward-to=command");
    eventually(LIMIT, "the repeated TERM", || job.fixture.read("command") == "TERM\nTERM\n");
}

#[test]
fn tool_started_after_the_term_gets_only_kill() {
    let script = "trap 'sh tool late & until [ -s late.pid ]; do sleep 0.02; done; exit' TERM
        echo $$ > script.pid; while [ -e script.pid ]; do sleep 0.05; done";
    let mut job = Job::start(RUN, script);
    job.wait_for("script.pid");
    job.stop(Cause::Term);
    finish(&mut job.wrapper);

    assert_eq!(job.fixture.read("late"), "");
    assert!(!process_exists(job.fixture.read("late.pid").trim().parse().unwrap()));
}

/// Survives a TERM during its first step, and then runs `$1`.
const TWO_STEPS: &str = r#"trap 'echo TERM >> first' TERM; echo $$ > first.pid
    while [ -e first.pid ] && [ ! -s first ]; do sleep 0.02; done; eval "$1""#;

/// Runs `script`, whose first step survives one stop, and stops its next step for another reason.
#[track_caller]
fn assert_next_step_gets_one_term(words: &[&str], script: &str, first: Cause, second: Cause) {
    let mut job = Job::start(words, script);
    job.wait_for("first.pid");
    job.stop(first);
    job.wait_for("late.pid");
    job.stop(second);

    job.tools = vec!["first", "late"];
    job.assert_one_term_each();
}

const NEXT_STEP: &str = "exec sh steps 'sh tool late & wait; wait'";

#[test]
fn loss_reaches_the_step_after_a_revoke() {
    assert_next_step_gets_one_term(RUN, NEXT_STEP, Cause::Revoke, Cause::Loss);
}

#[test]
fn revoke_reaches_the_step_after_a_term() {
    assert_next_step_gets_one_term(RUN_WITH_KILL, NEXT_STEP, Cause::Term, Cause::Revoke);
}

#[test]
fn term_reaches_the_step_after_a_revoke_with_kill() {
    assert_next_step_gets_one_term(RUN_WITH_KILL, NEXT_STEP, Cause::Revoke, Cause::Term);
}

/// The step may be a clean-up, and a service that shuts down always fails its check.
#[test]
fn failed_health_check_sends_only_kill_to_the_step_after_a_term() {
    let jobs = [Cause::Term, Cause::Revoke].map(|first| {
        let job = Job::start(ELECT, NEXT_STEP);
        job.wait_for("first.pid");
        job.stop(first);
        job.wait_for("late.pid");
        job.stop(Cause::Unhealthy);
        job
    });

    for mut job in jobs {
        assert_eq!(finish(&mut job.wrapper).code, 79);
        assert_eq!(job.fixture.read("late"), "");
        assert!(!process_exists(job.fixture.read("late.pid").trim().parse().unwrap()));
    }
}

#[test]
fn failed_health_check_reaches_the_workers_after_a_term_to_the_command_alone() {
    let words = [ELECT, &["--forward-to=command"]].concat();
    assert_next_step_gets_one_term(&words, NEXT_STEP, Cause::Term, Cause::Unhealthy);
}

#[test]
fn own_loss_of_a_nested_run_reaches_the_step_after_a_term() {
    let nested = ["run", "outer", "--", "fencelock", "run"];
    assert_next_step_gets_one_term(&nested, NEXT_STEP, Cause::Term, Cause::Loss);
}

#[test]
fn loss_reaches_the_next_step_of_a_detached_script() {
    let script = "setsid sh steps 'sh tool late & wait; wait' & wait";
    assert_next_step_gets_one_term(RUN, script, Cause::Revoke, Cause::Loss);
}

#[test]
#[ignore = "slow"]
fn on_linux_loss_reaches_a_tool_that_has_replaced_its_script_needs_extended() {
    // The copy is another executable, even where `sh` is Bash.
    let script = r#"cp "$(command -v bash)" .; exec sh steps 'exec ./bash tool late'"#;
    for target in ["--forward-to=group", "--forward-to=command"] {
        assert_next_step_gets_one_term(&["run", target], script, Cause::Revoke, Cause::Loss);
    }
}
