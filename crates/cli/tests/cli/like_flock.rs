//! Runs the same healthy scripts under the real `flock`, `run` and `elect`, and compares the results.
//!
//! Each case types a line into an interactive Bash. `$LOCK` is the wrapper, and the file `job` is
//! the script. The manual lists the differences that a case declares.

use std::collections::BTreeMap;
use std::fs;

use fencelock_testkit::eventually;
use rustix::process::{Pid, Signal, kill_process_group};

use self::Step::{Await, Create, See, Type};
use crate::support::terminal::Terminal;
use crate::support::{Fixture, LIMIT, files};

const FLOCK: &str = "flock ../lock";
const RUN: &str = "fencelock run job -q --ttl=5m --grace=1m --";
const ELECT: &str = "fencelock elect job -q --ttl=5m --grace=1m --restart=never --";
const RESTARTING_ELECT: &str = "fencelock elect job --restart=always --";

const CTRL_C: Step = Type("\x03");
const CTRL_Z: Step = Type("\x1a");

#[derive(Clone, Copy)]
enum Step {
    Type(&'static str),
    /// Waits for text on the terminal.
    See(&'static str),
    Create(&'static str),
    /// Waits for a file.
    Await(&'static str),
}

struct Case {
    line: &'static str,
    job: &'static str,
    steps: &'static [Step],
    /// The file `out` under `flock`, which shows that the case does what it means to.
    out: &'static str,
    /// The file `out` under Fencelock, if that is meant to differ.
    intended: Option<&'static str>,
    /// The file `err` under `elect`, if that is meant to differ.
    leader_warning: Option<&'static str>,
}

const PLAIN: Case = Case {
    line: "$LOCK bash job > out 2> err",
    job: "",
    steps: &[],
    out: "",
    intended: None,
    leader_warning: None,
};

const PROMPT: Case = Case {
    job: "stty -icanon < /dev/tty; echo Password: > /dev/tty; read -r word < /dev/tty
          stty icanon < /dev/tty; echo $word > out; echo accepted > /dev/tty",
    steps: &[See("Password:"), Type("secret\n"), See("accepted")],
    out: "secret\n",
    ..PLAIN
};

const INTERRUPTED: Case = Case {
    job: "echo ran >> out; echo started > /dev/tty; exec sleep 100",
    steps: &[See("started"), CTRL_C],
    out: "ran\n",
    ..PLAIN
};

const GATED: Case = Case {
    line: "$LOCK bash job",
    job: "echo started; while [ -e job ] && [ ! -e go ]; do sleep 0.02; done; echo done > out",
    out: "done\n",
    ..PLAIN
};

macro_rules! cases {
    ($($name:ident: $case:expr,)+) => {$(
        #[test]
        fn $name() {
            compare(&$case);
        }
    )+};
}

cases! {
    streams_and_exit_code: Case { job: "echo a; echo b >&2; exit 7", out: "a\n", ..PLAIN },
    death_by_signal: Case { job: "echo a; kill -USR1 $$", out: "a\n", ..PLAIN },
    arguments: Case {
        line: "$LOCK printf '[%s]' '' 'a b' -- --ttl > out",
        out: "[][a b][--][--ttl]",
        ..PLAIN
    },
    process_attributes: Case {
        line: "(umask 027; ulimit -Sn 100; nice $LOCK bash job > out)",
        job: "umask; ulimit -a > limits; nice > niceness",
        out: "0027\n",
        ..PLAIN
    },

    pipeline: Case { line: "seq 100000 | $LOCK tac | tail -1 > out", out: "1\n", ..PLAIN },
    pipeline_whose_reader_leaves: Case { line: "$LOCK yes | head -1 > out", out: "y\n", ..PLAIN },
    unread_input: Case { line: "seq 2 | { $LOCK true; cat > out; }", out: "1\n2\n", ..PLAIN },
    command_substitution: Case { line: "echo \"<$($LOCK echo a)>\" > out", out: "<a>\n", ..PLAIN },

    filter_in_the_last_line: Case {
        job: "seq 1000 | tee >(exec > copy.gz; sleep 0.2; gzip) | wc -l",
        out: "1000\n",
        ..PLAIN
    },
    filter_for_all_output_of_a_failing_script: Case {
        job: "exec > >(sleep 0.2; tee log) 2>&1; echo last; exit 1",
        out: "last\n",
        ..PLAIN
    },
    substituted_argument: Case { line: "$LOCK cat <(echo a) > out", out: "a\n", ..PLAIN },

    background_helper: Case { job: "(sleep 0.2; echo late) &", out: "late\n", ..PLAIN },
    awaited_helper: Case { job: "(exit 4) & wait $!; echo $?", out: "4\n", ..PLAIN },
    coprocess: Case { job: "coproc { sleep 0.2; cat > out; }; echo a >&${COPROC[1]}", out: "a\n", ..PLAIN },
    // The daemon waits for the wrapper's exit, so that `elect` is certain to see it.
    daemon_in_the_last_line: Case {
        line: "$LOCK bash job > out 2> err; echo $? > code",
        job: "mkfifo ../silent; (sleep 0.2; exec setsid bash -c '
              while [ -e job ] && [ ! -e code ]; do read -t 0.02 <> ../silent; done
              echo up; touch started') &",
        steps: &[Await("started")],
        out: "up\n",
        leader_warning: Some(
            "fencelock: lock `job`: the command exited and left 1 process running without the lock, \
             so the next leader may run at the same time (keep the command in the foreground)\n",
        ),
        ..PLAIN
    },

    inherited_descriptors: Case {
        line: "$LOCK bash job 3<<< a 200> out",
        job: "cat <&3 >&200",
        out: "a\n",
        ..PLAIN
    },
    closed_streams: Case { line: "$LOCK bash job <&- >&- 2>&-", job: "echo a > out", out: "a\n", ..PLAIN },
    write_to_a_closed_stream: Case {
        line: "$LOCK bash job >&-",
        job: "echo a; echo $? > out",
        out: "1\n",
        intended: Some("0\n"),
        ..PLAIN
    },

    default_signals: Case {
        job: "trap; grep SigBlk /proc/self/status",
        out: "SigBlk:\t0000000000000000\n",
        ..PLAIN
    },
    signals_ignored_by_nohup_and_background_jobs: Case {
        line: "sh -c 'nohup $LOCK bash job & wait' > out 2> err",
        job: "kill -HUP $$; kill -INT $$; kill -QUIT $$; echo survived",
        out: "survived\n",
        ..PLAIN
    },
    other_ignored_signals: Case {
        line: "sh -c 'trap \"\" USR1 PIPE TERM; $LOCK bash job' > out",
        job: "trap -p USR1 PIPE TERM > ../traps; wc -l < ../traps",
        out: "3\n",
        intended: Some("0\n"),
        ..PLAIN
    },

    prompt: Case { line: "$LOCK bash job", ..PROMPT },
    prompt_that_cannot_be_suspended: Case {
        line: "$LOCK bash -c 'trap \"\" TTIN TTOU; . ./job'",
        ..PROMPT
    },
    prompt_with_every_stream_redirected: Case { line: ": | $LOCK bash job 2>&1 | cat", ..PROMPT },
    prompt_in_a_command_substitution: Case { line: "text=$($LOCK bash job)", ..PROMPT },
    prompt_under_two_locks: Case { line: "$LOCK fencelock run inner -- bash job | cat", ..PROMPT },
    on_linux_prompt_under_timeout: Case { line: "$LOCK timeout --foreground 99 bash job | cat", ..PROMPT },
    on_linux_filter_that_needs_the_terminal: Case {
        line: "stty tostop; sh -c '$LOCK bash job; flock ../lock true'",
        job: "exec > >(sleep 0.2; tee out); echo last",
        out: "last\n",
        ..PLAIN
    },
    prompt_after_the_command: Case { line: "sh -c '$LOCK stty icanon; bash job'", ..PROMPT },
    prompt_in_the_background: Case {
        line: "$LOCK bash job &",
        steps: &[See("Stopped"), Type("fg\n"), See("Password:"), Type("secret\n"), See("accepted")],
        ..PROMPT
    },

    ctrl_c_ends_a_script: Case { line: "bash -c '$LOCK bash job; echo next >> out'", ..INTERRUPTED },
    ctrl_c_ends_a_script_with_redirections: Case {
        line: "bash -c '$LOCK bash job < /dev/null; echo next >> out'",
        ..INTERRUPTED
    },
    ctrl_c_ends_a_script_after_fg: Case {
        line: "bash -c '$LOCK bash job; echo next >> out'",
        job: "echo ran >> out; trap 'echo resumed; exec sleep 100' CONT; echo started
              while [ -e job ]; do sleep 0.02; done",
        steps: &[See("started"), CTRL_Z, See("Stopped"), Type("sleep 1; fg\n"), See("resumed"), CTRL_C],
        ..INTERRUPTED
    },
    caught_ctrl_c_ends_a_script_that_follows_the_manual: Case {
        line: "bash -c 'trap \"exit 130\" INT; $LOCK bash job < /dev/null; echo next >> out'",
        job: CATCHES_CTRL_C,
        ..INTERRUPTED
    },
    ctrl_z_and_fg: Case {
        steps: &[See("started"), CTRL_Z, See("Stopped"), Create("go"), Type("fg\n"), Await("out")],
        ..GATED
    },
    ctrl_z_and_bg: Case {
        steps: &[
            See("started"), CTRL_Z, See("Stopped"), Type("bg; echo resumed\n"), See("resumed"),
            Create("go"), See("Done"),
        ],
        ..GATED
    },
    job_outlives_the_script_that_started_it: Case {
        line: "sh -c '($LOCK bash job; touch ended) & until [ -e out ]; do sleep 0.02; done'; echo back",
        job: "stty icanon < /dev/tty; echo done > out
              while [ -e job ] && [ ! -e go ]; do sleep 0.02; done",
        steps: &[See("back"), Create("go"), Await("ended")],
        ..GATED
    },
}

const CATCHES_CTRL_C: &str =
    "trap 'exit 1' INT; echo ran >> out; echo started; while [ -e job ]; do sleep 0.02; done";

fn compare(case: &Case) {
    let mut expected = observe(case, FLOCK);
    assert_eq!(expected["out"], case.out, "under flock");
    if let Some(intended) = case.intended {
        expected.insert("out".to_owned(), intended.to_owned());
    }
    assert_eq!(observe(case, RUN), expected, "under run");

    // The portable code cannot see a daemon whose parent has exited.
    let sees_daemons = std::env::var_os("TEST_FENCELOCK_PORTABLE").is_none();
    if sees_daemons && let Some(warning) = case.leader_warning {
        expected.insert("err".to_owned(), warning.to_owned());
    }
    assert_eq!(observe(case, ELECT), expected, "under elect");
}

/// Runs a case and returns its files, which include its exit status and the terminal's settings.
fn observe(case: &Case, wrapper: &str) -> BTreeMap<String, String> {
    println!("under {wrapper}");
    let (fixture, terminal) = start(case, wrapper);

    // Only a shell that has the terminal can run this. Under `flock`, helpers still hold the lock.
    terminal.type_in(&format!(
        "echo ${{PIPESTATUS[@]}} > status; stty -g > modes; {FLOCK} echo obser''ved\n"
    ));
    terminal.shows("observed");

    let mut found = BTreeMap::new();
    for path in files(&fixture.path("")) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        found.insert(name, String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned());
    }
    found
}

/// Types the line of a case, and takes its steps.
fn start(case: &Case, wrapper: &str) -> (Fixture, Terminal) {
    let fixture = Fixture::at("sqlite:../locks.db").set("LOCK", wrapper).set("LC_ALL", "C");
    fixture.write("job", case.job);

    let terminal = Terminal::start_with(|shell| fixture.prepare(shell));
    // With `-b`, Bash reports a change in a background job at once.
    terminal.type_in(&format!("set -b; {}\n", case.line));
    for step in case.steps {
        match *step {
            Type(keys) => terminal.type_in(keys),
            See(text) => terminal.shows(text),
            Create(file) => drop(fixture.write(file, "")),
            Await(file) => eventually(LIMIT, file, || fixture.path(file).exists()),
        }
    }
    (fixture, terminal)
}

#[test]
fn ctrl_c_ends_elect_although_its_command_catches_it() {
    let case = Case {
        line: "$LOCK bash job",
        job: CATCHES_CTRL_C,
        steps: &[See("started"), CTRL_C, See("again in 2s; Ctrl-C now quits"), CTRL_C],
        ..PLAIN
    };
    let found = observe(&case, RESTARTING_ELECT);
    assert_eq!((found["out"].as_str(), found["status"].as_str()), ("ran\n", "130\n"));
}

#[test]
fn one_ctrl_c_ends_elect_if_its_command_has_no_terminal() {
    let case = Case { line: "$LOCK bash job < /dev/null", job: CATCHES_CTRL_C, ..INTERRUPTED };
    let found = observe(&case, RESTARTING_ELECT);
    assert_eq!((found["out"].as_str(), found["status"].as_str()), ("ran\n", "1\n"));
}

#[test]
fn ctrl_c_during_the_wait_ends_a_script() {
    let case = Case {
        line: "fencelock acquire job --ttl=5m; bash -c '$LOCK true; touch next'",
        steps: &[See("waiting"), CTRL_C],
        ..PLAIN
    };
    let found = observe(&case, "fencelock run job --");
    assert_eq!((found.get("next"), found["status"].as_str()), (None, "130\n"));
}

/// Sends INT with `kill` to a script whose `run` is waiting, and returns whether the script went on.
fn script_continues_after_kill(line: &'static str) -> bool {
    let job = "fencelock acquire job --ttl=5m; echo $$ > group; $LOCK true; touch next";
    let case = Case { line, job, steps: &[See("waiting")], ..PLAIN };
    let (fixture, terminal) = start(&case, "fencelock run job --");

    let group = fs::read_to_string(fixture.path("group")).unwrap();
    let group = Pid::from_raw(group.trim().parse().unwrap()).unwrap();
    kill_process_group(group, Signal::INT).unwrap();

    terminal.type_in("wait; echo obser''ved\n");
    terminal.shows("observed");
    fixture.path("next").exists()
}

/// This is how macOS delivers `^C`.
#[test]
fn int_from_a_process_counts_as_typed_in_the_foreground_only_in_the_portable_code() {
    let is_portable = std::env::var_os("TEST_FENCELOCK_PORTABLE").is_some();
    for line in ["bash job", "bash job < /dev/null > out"] {
        assert_eq!(script_continues_after_kill(line), !is_portable, "{line}");
    }
}

#[test]
fn int_in_the_background_does_not_count_as_typed() {
    assert!(script_continues_after_kill("bash job &"));
}

#[test]
fn ctrl_z_without_a_shell_does_not_suspend_a_leader() {
    let case = Case {
        line: "exec $LOCK bash job",
        job: "echo started; sleep 1; echo finished",
        steps: &[See("started"), CTRL_Z],
        ..PLAIN
    };
    let (_fixture, terminal) = start(&case, ELECT);
    terminal.shows("finished");
}
