//! The plain dialects, which store a lock as a string with a TTL and compare it before any change.
//! They share locks with redislock, redsync, redlock, redis-py and many other libraries.
//!
//! A [`Format`] defines a library's key naming and token encoding. Other clients may store
//! arbitrary bytes. There are no fencing tokens, metadata or records of released locks. A key
//! without a TTL is held indefinitely.

mod acquire;
mod fenced;
mod force_release;
mod format;
pub(crate) mod formats;
mod inspect;
mod lease;
mod release;
mod retake;
mod wake;

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, ForceReleaseRequest, Forced, HealRequest,
    Healed, ReleaseRequest, Released, RenewRequest, Renewed, ShortenRequest, Shortened,
};
use fencelock_store::{Capabilities, Hints, fork::Lazy};

use self::{
    acquire::acquire,
    force_release::force_release,
    lease::{exchange_token, heal, renew, shorten},
    release::release,
};
pub(crate) use self::{fenced::REDISLOCK as REDISLOCK_FENCED, format::Format, wake::Wake};
use super::common::ops::{DialectOps, operations};
use crate::{
    keys::KeyMapping,
    protocol::script::{Script, script},
};

/// Runs the releases of several callers in one call.
static BUNDLE: Lazy<Script> = script!("plain/is.lua", "plain/bundle.lua");

impl DialectOps for Format {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal(self.name);
        capabilities.metadata = self.has_metadata;
        capabilities.whole_values = self.has_metadata;
        capabilities.chosen_tokens = self.has_metadata;

        match self.wake {
            Wake::Nothing => {}
            // Spring's spin-lock registries publish nothing.
            Wake::Channels => {
                capabilities.wakeups = true;
                capabilities.hints = Hints::Some;
            }
            Wake::List(_) => {
                capabilities.wakeups = true;
                capabilities.hints = Hints::All;
            }
        }
        capabilities
    }

    fn keys(&self, prefix: Option<&str>) -> Result<KeyMapping, String> {
        let Some(prefix) = prefix.or(self.prefix) else {
            return Err(format!(
                "the {} dialect needs a key prefix; use the one configured in the application (in \
                 Spring, the registry key)",
                self.name
            ));
        };

        let keys = if self.wake == Wake::Channels {
            check_registry_key(prefix)?;
            KeyMapping::after(&format!("{prefix}:"))
        } else {
            KeyMapping::after(prefix)
        };
        keys.ok_or_else(|| "a key prefix must be at most 128 bytes long".to_owned())
    }

    operations!(
        with_self:
        acquire(request: &AcquireRequest) -> Acquired;
        renew(batch: &[RenewRequest]) -> Vec<Renewed>;
        release(request: &ReleaseRequest) -> Released;
        force_release(request: &ForceReleaseRequest) -> Forced;
        shorten(request: &ShortenRequest) -> Shortened;
        exchange_token(request: &ExchangeRequest) -> Exchanged;
        heal(request: &HealRequest) -> Healed;
    );
}

/// Rejects a registry key that would not work together with Spring's clients.
fn check_registry_key(key: &str) -> Result<(), &'static str> {
    if key.contains(['*', '?', '[', ']']) {
        return Err("a registry key must not contain * ? [ or ], because Spring would subscribe \
                    to it as a pattern");
    }

    // The doubled colon would name a different key and not exclude Spring's clients.
    if key.ends_with(':') {
        return Err("omit the trailing colon from the registry key; it is added automatically");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
