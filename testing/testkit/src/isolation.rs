//! Runs a test in a process of its own.

use std::{env, process::Command, thread};

const VARIABLE: &str = "TESTKIT_ISOLATED_TEST";

/// Runs `body` in a new process that executes only the calling test.
///
/// Use this for tests that fork or that depend on process-wide state. Call it from the test's own
/// thread, whose name identifies the test.
///
/// # Panics
///
/// Panics if `body` panics or did not run.
pub fn in_own_process(body: impl FnOnce()) {
    if env::var_os(VARIABLE).is_some() {
        return body();
    }
    let thread = thread::current();
    let test = thread.name().expect("the harness names each thread after its test");
    let output = Command::new(env::current_exe().expect("the path of the test binary"))
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .env(VARIABLE, test)
        .output()
        .expect("the test binary starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.contains(" 1 passed;"), "{stdout}\n{stderr}");
}
