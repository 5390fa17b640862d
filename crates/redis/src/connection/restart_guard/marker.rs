//! The restart marker: the key `!boot` after the prefix.
//!
//! Its value is `run_id|since_us|max_ttl_ms|how`. The incarnation `run_id` may grant from `since_us`
//! on. `how` is `i` if `init` wrote the marker. Otherwise a script wrote it, having found no marker
//! (`n`) or that of another incarnation (`r`).

use std::time::Duration;

use fencelock_core::StoreTime;
use fencelock_store::{Reply, RestartState};
use redis::Value;

use super::RestartGuard;
use crate::{
    connection::session::ServerInfo,
    protocol::{command::Command, reply},
};

/// A parsed restart marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Marker<'a> {
    pub(super) run_id: &'a str,
    pub(super) since: StoreTime,
    /// The longest TTL that the marker covers.
    pub(super) max_ttl: Duration,
}

impl<'a> Marker<'a> {
    /// Parses a marker. Returns `None` for any other value.
    pub(super) fn read(raw: &'a [u8]) -> Option<Self> {
        let text = std::str::from_utf8(raw).ok()?;
        let mut parts = text.split('|');
        let run_id = parts.next().filter(|id| !id.is_empty())?;
        let since_micros = parts.next()?.parse().ok()?;
        let max_ttl_millis = parts.next()?.parse().ok()?;

        Some(Self {
            run_id,
            since: StoreTime::from_micros(since_micros),
            max_ttl: Duration::from_millis(max_ttl_millis),
        })
    }

    /// Returns whether the marker covers this guard's `max_ttl`. The writer of a marker for shorter
    /// leases did not wait long enough.
    pub(super) fn is_good_for(&self, guard: &RestartGuard) -> bool {
        self.max_ttl >= guard.max_ttl.as_duration()
    }
}

impl RestartGuard {
    /// Builds the command that reads the marker.
    pub(crate) fn get_marker(&self) -> Command {
        let mut get = Command::with_capacity(2, self.marker.len() + 16);
        get.arg("GET").arg(&self.marker[..]);
        get
    }
}

/// Combines a server's uptime with the value of its marker key, which is nil if there is none.
pub(crate) fn restart_state(server: &ServerInfo, value: &Value) -> Reply<Option<RestartState>> {
    let marker = reply::bytes(value).ok().and_then(Marker::read);
    let run_id = server.incarnation.as_ref().map(|id| id.as_str());

    let mut state = RestartState::default();
    state.max_ttl = marker.map(|marker| marker.max_ttl);
    state.is_current = marker.is_some_and(|marker| Some(marker.run_id) == run_id);
    state.uptime = server.uptime.unwrap_or_default().saturating_add(server.age());
    Reply::new(Some(state)).with_incarnation(server.incarnation.clone())
}
