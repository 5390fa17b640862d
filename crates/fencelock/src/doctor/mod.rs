//! Checks whether a store's set-up is safe for locks, as `fencelock doctor` does.
//!
//! # Examples
//!
//! ```
//! use fencelock::doctor::{Options, Status};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), fencelock::Error> {
//! # let locks = fencelock::connect("memory:").await?;
//! let report = locks.doctor(Options::default()).await?;
//! assert!(report.status() < Status::Fail, "refusing to start:\n{report}");
//! # Ok(()) }
//! ```

mod report;
mod trial;

use std::time::Duration;

use fencelock_core::{LockName, Ttl};
pub use fencelock_store::doctor::{Check, Status};
use fencelock_store::{doctor::DiagnoseRequest, rt};

pub use self::report::Report;
use crate::{client::Client, types::Error};

/// The time limit for the store's own checks.
const DIAGNOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Describes the locks that [`Client::doctor`] should judge the store for.
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    ttl: Duration,
    prefix: Vec<u8>,
}

impl Default for Options {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(30), prefix: Vec::new() }
    }
}

impl Options {
    /// Sets the shortest TTL that the application uses. The default is 30 seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets a prefix for the scratch lock's name, for users whose ACL permits only some names.
    pub fn prefix(self, prefix: impl Into<Vec<u8>>) -> Self {
        Self { prefix: prefix.into(), ..self }
    }
}

impl Client {
    /// Checks the store's set-up, then acquires, renews and releases a scratch lock.
    ///
    /// No setting is changed. See the [`doctor`](crate::doctor) module for an example.
    ///
    /// # Errors
    ///
    /// Returns `Config` for invalid options, or `Closed`. Store failures are part of the report.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the scratch lock may stay held until it expires.
    pub async fn doctor(&self, options: Options) -> Result<Report, Error> {
        let context = self.context();
        context.check_open()?;
        Ttl::new(options.ttl).map_err(|error| Error::config(error.to_string()))?;

        let scratch = scratch_name(self, options.prefix)?;
        let mut request = DiagnoseRequest::new(scratch);
        request.retain = context.settings.retain;
        let by = context.clock.now().saturating_add(DIAGNOSE_TIMEOUT);
        let mut diagnosis = context.store.diagnose(&request, by).await;

        // Without a connection, the trials would repeat the same error, or create a file that the
        // store declined to create.
        if can_connect(&diagnosis.checks) {
            let has_failed = diagnosis.checks.iter().any(|check| check.status == Status::Fail);
            for mut check in trial::run(self, &request.scratch, options.ttl).await {
                if has_failed && check.fix.as_deref() == Some(trial::REPAIR) {
                    check.fix = Some("start with the failed checks above".to_owned());
                }
                diagnosis.checks.push(check);
            }
        }

        Ok(Report::new(diagnosis, self.capabilities().fencing))
    }
}

/// Returns `false` if a connection check failed, or if one was inconclusive and none passed.
fn can_connect(checks: &[Check]) -> bool {
    let has_status = |status| {
        checks.iter().any(|check| check.name == Check::CONNECTION && check.status == status)
    };

    if has_status(Status::Fail) {
        return false;
    }
    has_status(Status::Ok) || !has_status(Status::Unknown)
}

fn scratch_name(client: &Client, mut name: Vec<u8>) -> Result<LockName, Error> {
    let capabilities = client.capabilities();
    name.extend(b"fencelock-doctor");

    // Other libraries' counters never expire, so a random name would leak a key on every run.
    let has_counter = capabilities.fencing || !capabilities.modes.exclusive;
    let leaves_key = capabilities.dialect != "native" && has_counter;
    if !leaves_key {
        name.push(b'-');
        let random_digits = rt::fresh_token().to_hex();
        name.extend(&random_digits[..8]);
    }

    LockName::new(name).map_err(|error| Error::config(format!("invalid scratch name: {error}")))
}
