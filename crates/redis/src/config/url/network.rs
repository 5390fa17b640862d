//! Parses the time limits and the address family in a URL.

use std::{net::IpAddr, time::Duration};

use fencelock_store::{StoreError, url_duration};

use super::{Query, config};

/// The parameters that every URL may have.
pub(super) const SETTINGS: [&str; 3] = ["dial_timeout", "request_timeout", "health_check_interval"];
/// The parameters of URLs with host names.
pub(super) const TCP_SETTINGS: [&str; 2] = ["dns_timeout", "family"];

/// Long enough for a resolver that waits five seconds for each of two silent name servers.
const DNS_TIMEOUT: Duration = Duration::from_secs(15);
/// Short enough that a request with the default timeout can report the cause.
const SENTINEL_TIMEOUT: Duration = Duration::from_millis(750);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Network settings. `None` selects a default that depends on the topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Network {
    pub(crate) dial_timeout: Option<Duration>,
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) sentinel_timeout: Duration,
    pub(crate) dns_timeout: Duration,
    pub(crate) health_check_interval: Duration,
    pub(crate) family: Family,
}

/// The IP versions to connect with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Any,
    V4,
    V6,
}

impl Family {
    pub(crate) fn allows(self, address: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::V4 => address.is_ipv4(),
            Self::V6 => address.is_ipv6(),
        }
    }
}

pub(super) fn read(query: &Query) -> Result<Network, StoreError> {
    let limit = |key| query.get(key).map(|text| duration(key, text)).transpose();
    // Zero is redis-py's default, which sends no `PING` before a command. Nor does this client.
    let health_check_interval = match query.get("health_check_interval") {
        Some("0") => None,
        _ => limit("health_check_interval")?,
    };

    let dial_timeout = limit("dial_timeout")?;
    let request_timeout = limit("request_timeout")?;
    let sentinel_timeout = limit("sentinel_timeout")?;
    let dns_timeout = limit("dns_timeout")?;

    let family = match query.get("family") {
        None | Some("0") => Family::Any,
        Some("4") => Family::V4,
        Some("6") => Family::V6,
        Some(_) => return Err(config("family in the Redis URL must be 4, 6, or 0 for both")),
    };

    Ok(Network {
        dial_timeout,
        request_timeout,
        sentinel_timeout: sentinel_timeout.unwrap_or(SENTINEL_TIMEOUT),
        dns_timeout: dns_timeout.unwrap_or(DNS_TIMEOUT),
        health_check_interval: health_check_interval.unwrap_or(HEALTH_CHECK_INTERVAL),
        family,
    })
}

fn duration(key: &str, text: &str) -> Result<Duration, StoreError> {
    url_duration::parse(text, url_duration::TIME_LIMITS).ok_or_else(|| {
        config(format!(
            "{key} in the Redis URL must be a duration from 1ms to 3600s, or be omitted"
        ))
    })
}
