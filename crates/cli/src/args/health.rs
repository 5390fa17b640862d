//! The health check options of `elect`, which are named after Docker's.
//!
//! They are deliberately not settings: a check belongs to one command, and a discovered file must
//! not be able to run code.

use std::num::NonZeroU32;
use std::time::Duration;

use clap::Args;

use crate::base::duration;
use crate::base::failure::Failure;

#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Resign if SCRIPT keeps failing
    ///
    /// The leader runs SCRIPT with /bin/sh for as long as COMMAND runs, even while COMMAND shuts
    /// down. After --health-retries failures in a row, COMMAND receives TERM unless it has had
    /// one, and KILL after --grace. The leader then resigns, and waits at least one interval before
    /// it campaigns again. Until the check has passed once, exit code 126 or 127 (not found) only
    /// prints a warning.
    #[arg(long, visible_alias = "health-check", value_name = "SCRIPT")]
    health_cmd: Option<String>,
    /// Pause before each check [default: 10s]
    #[arg(long, value_name = "DURATION", requires = "health_cmd", hide_short_help = true)]
    health_interval: Option<String>,
    /// Kill and fail a slower check [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "health_cmd", hide_short_help = true)]
    health_timeout: Option<String>,
    /// Failures in a row that end a term [default: 3]
    #[arg(long, value_name = "N", requires = "health_cmd", hide_short_help = true)]
    health_retries: Option<NonZeroU32>,
    /// Ignore failures for this long, or until a check passes [default: 0s]
    #[arg(long, value_name = "DURATION", requires = "health_cmd", hide_short_help = true)]
    health_start_period: Option<String>,
}

/// A validated health check.
#[derive(Debug)]
pub(crate) struct HealthCheck {
    pub(crate) script: String,
    pub(crate) interval: Duration,
    pub(crate) timeout: Duration,
    pub(crate) retries: u32,
    pub(crate) start_period: Duration,
}

impl HealthArgs {
    /// Returns the requested check, if any. Fails if an option is invalid.
    pub(crate) fn parse(&self) -> Result<Option<HealthCheck>, Failure> {
        let Some(script) = self.health_cmd.clone() else { return Ok(None) };
        if script.trim().is_empty() {
            return Err(Failure::usage("--health-cmd is empty, so it could never fail"));
        }

        let interval = read("interval", self.health_interval.as_deref(), Duration::from_secs(10))?;
        let timeout = read("timeout", self.health_timeout.as_deref(), Duration::from_secs(5))?;
        let retries = self.health_retries.map_or(3, NonZeroU32::get);
        let start_period =
            read("start-period", self.health_start_period.as_deref(), Duration::ZERO)?;
        Ok(Some(HealthCheck { script, interval, timeout, retries, start_period }))
    }
}

/// Parses the duration of `--health-NAME`, which may be zero only if its default is.
fn read(name: &str, text: Option<&str>, default: Duration) -> Result<Duration, Failure> {
    let Some(text) = text else { return Ok(default) };

    let duration = duration::parse(text)
        .map_err(|problem| Failure::usage(format!("--health-{name} {problem}")))?;
    let may_be_zero = default.is_zero();
    if duration.is_zero() && !may_be_zero {
        return Err(Failure::usage(format!("--health-{name} must not be zero")));
    }
    Ok(duration)
}
