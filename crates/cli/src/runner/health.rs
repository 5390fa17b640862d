//! Repeats the health check of `elect` while the leader's command runs.

use std::time::Instant;

use tokio::time::{sleep, timeout};

use crate::args::HealthCheck;
use crate::base::console::Console;
use crate::base::duration;
use crate::child::probe;

// The shell's exit codes for a program that it could not start.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// Returns once the check has failed too many times in a row.
///
/// A check that has never been able to start says nothing about the command.
pub(super) async fn until_unhealthy(check: &HealthCheck, console: &Console, what: &str) {
    let began = Instant::now();
    let mut failures = 0;
    let mut has_passed = false;
    let mut has_warned = false;

    while failures < check.retries {
        sleep(check.interval).await;

        let is_starting = !has_passed && began.elapsed() < check.start_period;
        let result = timeout(check.timeout, probe(&check.script)).await;

        let passes = matches!(result, Ok(Ok(0)));
        if passes {
            if failures > 0 {
                console.notice(&format!("{what}: the health check passes again"));
            }
            failures = 0;
            has_passed = true;
            continue;
        }
        if is_starting {
            continue;
        }

        if !has_passed
            && let Ok(Ok(code)) = result
            && matches!(code, NOT_EXECUTABLE | NOT_FOUND)
        {
            if !has_warned {
                has_warned = true;
                console.urgent_warning(&format!(
                    "{what}: the health check could not run (code {code}), so the command is \
                     unchecked until it does"
                ));
            }
            continue;
        }

        let problem = match result {
            Ok(Ok(code)) => format!("exited with code {code}"),
            Ok(Err(error)) => format!("could not run: {error}"),
            Err(_elapsed) => format!("timed out after {}", duration::show(check.timeout)),
        };

        failures += 1;
        let retries = check.retries;
        console.warning(&format!("{what}: the health check {problem} ({failures} of {retries})"));
    }
}
