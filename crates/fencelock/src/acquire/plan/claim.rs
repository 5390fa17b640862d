//! Chooses the claim: the lease that a hand-off grants until its first renewal.
//!
//! A claim of the whole TTL needs no extension before the work, but a frozen waiter stops the queue
//! for as long as its claim. A claim is therefore long only where that saves a request.

use std::time::Duration;

use fencelock_core::Ttl;

use crate::{
    acquire::options::LockOptions,
    types::{Error, Renew},
};

const MIN: Duration = Duration::from_millis(100);
/// Leaves time to renew after a stall or planned failover of two seconds.
const MIN_SHORT: Duration = Duration::from_secs(3);
/// Bounds the delay that a dead waiter causes.
const MAX_SHORT: Duration = Duration::from_secs(10);
/// Bounds the delay that a frozen waiter with a long TTL causes.
const LONG: Duration = Duration::from_secs(30);

/// The claims that a waiter asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    /// The store cannot see a waiter exit while it polls.
    while_polling: Duration,
    while_subscribed: Duration,
}

impl Claims {
    /// Validates the caller's claim, or derives the defaults from `ttl`.
    pub(super) fn choose(options: &LockOptions, ttl: Duration) -> Result<Self, Error> {
        if let Some(claim) = options.claim {
            check(claim)?;
            return Ok(Self { while_polling: claim, while_subscribed: claim });
        }

        let while_subscribed = if work_begins_on_claim(options) { long(ttl) } else { short(ttl) };
        Ok(Self { while_polling: short(ttl), while_subscribed })
    }

    pub(crate) const fn for_waiter(self, is_subscribed: bool) -> Duration {
        if is_subscribed { self.while_subscribed } else { self.while_polling }
    }
}

fn check(claim: Duration) -> Result<(), Error> {
    if (MIN..=Ttl::MAX.as_duration()).contains(&claim) {
        return Ok(());
    }

    Err(Error::config(format!("the claim must be between 100ms and 24h, not {claim:?}")))
}

fn work_begins_on_claim(options: &LockOptions) -> bool {
    // A set's claim only reserves names.
    let is_one_name = options.names.as_ref().is_ok_and(|names| names.len() == 1);
    let is_extended_first = options.renewal == Renew::Manual || options.caller_extends_claim;

    is_one_name && !is_extended_first
}

fn short(ttl: Duration) -> Duration {
    if ttl <= 2 * MIN_SHORT { ttl } else { (ttl / 10).clamp(MIN_SHORT, MAX_SHORT) }
}

fn long(ttl: Duration) -> Duration {
    if ttl <= 2 * LONG { ttl } else { LONG }
}
