//! The result of a diagnosis.

use std::fmt;

use fencelock_store::doctor::{Check, Diagnosis, Status};

use crate::types::display_safe;

/// The findings of [`Client::doctor`](crate::Client::doctor).
///
/// `Display` prints a table that is safe for terminals.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Report {
    /// The individual checks.
    pub checks: Vec<Check>,
    /// One sentence on the guarantee that this set-up gives.
    pub guarantee: String,
}

impl Report {
    pub(super) fn new(diagnosis: Diagnosis, has_fencing: bool) -> Self {
        let Diagnosis { checks, condition, .. } = diagnosis;
        let has_failed = checks.iter().any(|check| check.status == Status::Fail);
        let is_untested =
            checks.iter().any(|check| check.name == "version" && check.status == Status::Warn);

        let fencing = if has_fencing {
            "check fencing tokens to reject a stale holder's writes"
        } else {
            "this dialect has no fencing tokens to reject a stale holder's writes"
        };
        let guarantee = if has_failed {
            "This set-up gives no guarantee until the failed checks are fixed.".to_owned()
        } else if is_untested {
            "This set-up gives no guarantee, because a server is not supported.".to_owned()
        } else {
            format!("Locks are exclusive {condition}; {fencing}.")
        };

        Self { checks, guarantee }
    }

    /// Returns the worst status of all checks.
    #[must_use]
    pub fn status(&self) -> Status {
        self.checks.iter().map(|check| check.status).max().unwrap_or(Status::Ok)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for check in &self.checks {
            writeln!(f, "{:<8}{:<17}{}", check.status, check.name, display_safe(&check.detail))?;
            if let Some(fix) = &check.fix {
                writeln!(f, "{:25}fix: {}", "", display_safe(fix))?;
            }
        }
        write!(f, "\n{}", display_safe(&self.guarantee))
    }
}
