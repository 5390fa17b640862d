//! Checks that the primary's address leads this host to the server that the Sentinels monitor.
//!
//! A user who may not run `SENTINEL MASTER` or `INFO` gets no finding, because both are optional.

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::{doctor::Check, rt};

use super::{
    sentinel::{NAME, address},
    server::{Server, field},
};
use crate::config::url::Service;

/// How far a server may overstate its uptime, which it derives from two cached times in whole seconds.
const UPTIME_ERROR: Duration = Duration::from_secs(2);

/// The run ID that one Sentinel knows for the primary.
pub(super) struct Monitored {
    sentinel: String,
    run_id: String,
    /// When the Sentinel was asked.
    asked_at: Moment,
    /// How long before its reply the Sentinel had read the run ID.
    age: Duration,
}

impl Monitored {
    /// Asks a Sentinel for the run ID of the server at `primary`.
    pub(super) async fn query(
        sentinel: &Server,
        service: &Service,
        primary: &(String, u16),
    ) -> Option<Self> {
        let asked_at = rt::boottime_now();
        let state = sentinel.probe.call(&["SENTINEL", "MASTER", &service.name]).await.ok()?;

        // Until a failover ends, a Sentinel names the new primary but describes the old one.
        if address(&state)? != *primary {
            return None;
        }

        // The ID is empty until the Sentinel has reached the primary.
        let run_id = field(&state, "runid").filter(|id| !id.is_empty())?;
        let age_ms = field(&state, "info-refresh")?.parse().ok()?;
        Some(Self {
            sentinel: sentinel.address.clone(),
            run_id: run_id.to_owned(),
            asked_at,
            age: Duration::from_millis(age_ms),
        })
    }

    /// Returns whether a server with this uptime was already running when the Sentinel read the run
    /// ID. Otherwise it may be the monitored server after a restart, which changes the ID.
    fn was_read_during(&self, uptime: Duration) -> bool {
        let since_asked = rt::boottime_now().saturating_since(self.asked_at);
        let since_read = self.age.saturating_add(since_asked);
        uptime > since_read.saturating_add(UPTIME_ERROR)
    }
}

/// Warns if a Sentinel monitors another server than `primary`, which must have been read after it.
pub(super) fn check(primary: &Server, monitored: &[Monitored]) -> Option<Check> {
    let run_id = primary.info("run_id")?;
    let uptime = Duration::from_secs(primary.number("uptime_in_seconds")?);
    let other =
        monitored.iter().find(|known| known.run_id != run_id && known.was_read_during(uptime))?;

    let detail = format!(
        "{} has another run ID than the primary that the Sentinel {} monitors, so clients on \
         different hosts can hold the same lock",
        primary.address, other.sentinel
    );
    let fix = "give `sentinel monitor` an address that leads every client to the same server";
    Some(Check::warn(NAME, detail, fix))
}
