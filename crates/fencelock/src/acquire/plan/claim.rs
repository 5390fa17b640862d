//! Chooses the claim: the lease that a hand-off grants until its first renewal.

use std::time::Duration;

use fencelock_core::Ttl;

use crate::types::Error;

const MIN: Duration = Duration::from_millis(100);
/// Leaves time to renew after a stall or planned failover of two seconds.
const MIN_DEFAULT: Duration = Duration::from_secs(3);
/// Bounds the delay that a frozen waiter causes.
const MAX_DEFAULT: Duration = Duration::from_secs(10);

/// Validates the caller's claim, or derives the default from `ttl`.
pub(super) fn choose(claim: Option<Duration>, ttl: Duration) -> Result<Duration, Error> {
    match claim {
        Some(claim) if (MIN..=Ttl::MAX.as_duration()).contains(&claim) => Ok(claim),
        Some(claim) => {
            Err(Error::config(format!("the claim must be between 100ms and 24h, not {claim:?}")))
        }
        // A claim of half the TTL or more is not renewed early, so it would be a weaker lease.
        None if ttl <= 2 * MIN_DEFAULT => Ok(ttl),
        None => Ok((ttl / 10).clamp(MIN_DEFAULT, MAX_DEFAULT)),
    }
}
