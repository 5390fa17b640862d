//! Runs `testing/report` on the logs of a run that has failed in several ways.
#![allow(clippy::unwrap_used)]

use std::{fs, process::Command};

use crate::command::output_of;

const LOGS: &[(&str, &str)] = &[
    ("filters", "x test_b\n"),
    ("jobs", "1\n2\n3\n4\n5\n"),
    ("started", "a/it\nb/it\nfencelock-python/pytest\nc/it\n"),
    ("done", "a/it\nb/it\nfencelock-python/pytest\n"),
    (
        "summary",
        "FAILED 1s a/it\nFAILED 9s b/it\nFAILED 2s fencelock-python/pytest\nignored 4 in a: needs root\n",
    ),
    ("a.it.log", "---- x::y stdout ----\ntest result: FAILED. 10 passed; 1 failed; 4 ignored\n"),
    ("b.it.log", "......timeout: sending signal TERM to command\n"),
    (
        "fencelock-python.pytest.log",
        "FAILED tests/test_a.py::test_b[redis] - Error\n1 failed, 5 passed in 2s\n",
    ),
];

fn report(what: &str) -> String {
    let logs = tempfile::tempdir().unwrap();
    for (name, text) in LOGS {
        fs::write(logs.path().join(name), text).unwrap();
    }

    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../report"));
    output_of(command.arg(what).arg(logs.path()).env_remove("TEST_BUILD"))
}

#[test]
fn progress_names_the_running_suites() {
    assert_eq!(report("progress"), "== 3 of 5 suites done; running: c/it\n");
}

#[test]
fn results_say_how_to_repeat_each_failure() {
    let results = report("results");
    for expected in [
        "failed: a/it x::y\nrepeat: testing/run -p a x::y\n",
        "failed: b/it ran for longer than TEST_TIMEOUT",
        "repeat: testing/run -p b x test_b\n",
        "test_b[redis]\nrepeat: testing/run -p fencelock-python test_b\n",
        "\n15 passed, 3 failed, 4 skipped\n",
    ] {
        assert!(results.contains(expected), "no {expected:?} in {results}");
    }
}
