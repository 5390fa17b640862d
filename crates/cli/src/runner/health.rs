//! Repeats the health check of `elect` while the leader's command runs.

use std::time::Instant;

use tokio::time::{sleep, timeout};

use crate::args::HealthCheck;
use crate::base::console::Console;
use crate::base::duration;
use crate::child::probe;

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
        let problem = match timeout(check.timeout, probe(&check.script)).await {
            Ok(Ok(0)) => {
                if failures > 0 {
                    console.notice(&format!("{what}: the health check passes again"));
                }
                failures = 0;
                has_passed = true;
                continue;
            }
            _ if is_starting => continue,
            // With these codes, the shell says that a program is not executable or was not found.
            Ok(Ok(code @ (126 | 127))) if !has_passed => {
                if !has_warned {
                    has_warned = true;
                    console.urgent_warning(&format!(
                        "{what}: the health check could not run (code {code}), so the command is \
                         unchecked until it does"
                    ));
                }
                continue;
            }
            Ok(Ok(code)) => format!("exited with code {code}"),
            Ok(Err(error)) => format!("could not run: {error}"),
            Err(_) => format!("timed out after {}", duration::show(check.timeout)),
        };

        failures += 1;
        let retries = check.retries;
        console.warning(&format!("{what}: the health check {problem} ({failures} of {retries})"));
    }
}
