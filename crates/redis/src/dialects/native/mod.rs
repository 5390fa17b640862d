//! The native dialect. Each lock is one key: a fixed-width string, or a hash while the lock has
//! waiters or multiple holders.
//!
//! Each submodule builds the request and parses the reply for one operation. The script headers
//! document the arguments and replies, and `scripts/native/README.md` the stored formats.
//!
//! On a cluster, notifications use the sharded channel `fencelock:!wake:{N}ID`, where `N` is the
//! smallest number that hashes to the lock's slot. This works even for names that cannot be hash
//! tags.

mod acquire;
mod calls;
mod details;
mod downgrade;
mod exchange_token;
mod force_release;
mod heal;
mod if_held;
mod initialise;
mod inspect;
mod join;
pub(crate) mod listen;
mod raise_fence;
mod release;
mod renew;
mod revoke;
mod set_limit;
mod shorten;

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged, FenceLimit,
    FencingToken, ForceReleaseRequest, Forced, HealRequest, Healed, LimitSet, ListenerId, Moment,
    RaiseFenceRequest, Raised, Refusal, ReleaseRequest, Released, RenewRequest, Renewed, Retain,
    RevokeRequest, Revoked, SetLimitRequest, ShortenRequest, Shortened, StoreTime,
};
use fencelock_store::{
    BoxFuture, Capabilities, Conditional, ConditionalRequest, Modes, Reply, ShareRequest,
    StoreError, Subscription, WakeupSink, fork::Lazy,
};
use redis::Value;

pub use self::initialise::{IfUsed, Initialised};
use self::{
    acquire::acquire,
    downgrade::downgrade,
    exchange_token::exchange_token,
    force_release::force_release,
    heal::heal,
    if_held::{if_held, if_shared},
    raise_fence::raise_fence,
    release::release,
    renew::renew,
    revoke::revoke,
    set_limit::set_limit,
    shorten::shorten,
};
pub(crate) use self::{
    details::details,
    initialise::{initialise, restart_state},
};
use super::common::ops::{DialectOps, operations};
use crate::{
    connection::Response,
    executor::Executor,
    keys::{self, KeyMapping},
    protocol::{
        command::digits,
        reply::{DecodeError, Fields, bytes, list},
        script::{Script, script},
    },
};

/// The dialect's implementation.
#[derive(Debug)]
pub(crate) struct Native;

impl DialectOps for Native {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::full("native");
        capabilities.queue = true;
        capabilities.revoke = true;
        capabilities.wakeups = true;
        capabilities.conditional = true;
        capabilities.modes = Modes::ALL;
        capabilities.chosen_tokens = true;
        capabilities
    }

    fn keys(&self, prefix: Option<&str>) -> Result<KeyMapping, String> {
        let prefix = prefix.unwrap_or(keys::DEFAULT_PREFIX);
        if let Some(keys) = KeyMapping::prefixed(prefix) {
            return Ok(keys);
        }

        let problem = match prefix.chars().find(char::is_ascii_control) {
            Some('\r') => {
                "a key prefix must not contain a carriage return ('\\r'); check for CRLF \
                 line endings"
                    .into()
            }
            Some(control) => {
                format!("a key prefix must not contain the control character {control:?}")
            }
            None => keys::PREFIX_LIMITS.into(),
        };
        Err(problem)
    }

    fn has_marker(&self) -> bool {
        true
    }

    fn large_scripts(&self, is_strict: bool) -> Vec<&'static Script> {
        let guarded: [&Script; 3] = if is_strict {
            [&acquire::STRICT, &join::STRICT, &release::STRICT]
        } else {
            [&acquire::SCRIPT, &join::SCRIPT, &release::SCRIPT]
        };
        let others: [&Script; 3] = [&renew::SCRIPT, &inspect::SCRIPT, &raise_fence::SCRIPT];
        [guarded, others].concat()
    }

    fn listen<'a>(
        &'a self,
        executor: &'a Executor,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'a, Result<Subscription, StoreError>> {
        Box::pin(listen::listen(executor, sink, by))
    }

    operations!(
        without_self:
        acquire(request: &AcquireRequest) -> Acquired;
        renew(batch: &[RenewRequest]) -> Vec<Renewed>;
        release(request: &ReleaseRequest) -> Released;
        force_release(request: &ForceReleaseRequest) -> Forced;
        shorten(request: &ShortenRequest) -> Shortened;
        exchange_token(request: &ExchangeRequest) -> Exchanged;
        downgrade(request: &DowngradeRequest) -> Downgraded;
        set_limit(request: &SetLimitRequest) -> LimitSet;
        raise_fence(request: &RaiseFenceRequest) -> Raised;
        heal(request: &HealRequest) -> Healed;
        if_held(request: &ConditionalRequest) -> Conditional;
        if_shared(request: &ShareRequest) -> Conditional;
        revoke(request: &RevokeRequest) -> Revoked;
    );
}

/// Runs the acquires and releases of several callers in one call.
static BUNDLE: Lazy<Script> =
    script!("native/clock.lua", "native/seize.lua", "native/hand_back.lua", "native/bundle.lua");

/// The server computes expiry in whole milliseconds, from an instant slightly before `TIME`.
const ROUNDING_MS: u64 = 2;

/// How long a record outlives its last use, in ms.
fn retain_ms(retain: Retain) -> String {
    retain.as_duration().as_millis().to_string()
}

/// Encodes a fencing token, with all zeros for `None`.
fn fence_digits(token: Option<FencingToken>) -> [u8; 16] {
    digits(token.map_or(0, FencingToken::as_u64))
}

/// Encodes a deadline, with all nines for `None`.
fn deadline_digits(deadline: Option<StoreTime>) -> [u8; 16] {
    const NEVER: u64 = 9_999_999_999_999_999;
    digits(deadline.map_or(NEVER, StoreTime::as_micros).min(NEVER))
}

/// Returns how far a client's fencing token may be ahead of the server's clock, in microseconds.
fn ahead_us() -> String {
    FenceLimit::default().as_duration().as_micros().to_string()
}

/// The longest lifetime that a queue entry can encode, which is over a day.
const LIVE_MS_MAX: u64 = 99_999_999;

/// Converts a duration to whole milliseconds.
fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Encodes a listener, with all zeros for `None`.
fn listener_digits(listener: Option<ListenerId>) -> [u8; ListenerId::DIGITS] {
    let bytes = listener.map_or(0, ListenerId::as_u64).to_be_bytes();

    let mut digits = [0; ListenerId::DIGITS];
    hex::encode_to_slice(bytes, &mut digits).expect("there are two digits for each byte");
    digits
}

/// Returns the flags of a new or renewed lease.
fn mark_unattended(unattended: bool) -> u8 {
    if unattended { b'2' } else { b'0' }
}

fn refusal(letter: u8) -> Option<Refusal> {
    match letter {
        b's' => Some(Refusal::TokenRetired),
        b'd' => Some(Refusal::DeadlinePassed),
        b'a' => Some(Refusal::FenceAhead),
        b'l' => Some(Refusal::QueueFull),
        _ => None,
    }
}

/// Decodes a string reply: the server's time, a result code and its fields.
fn read<A>(
    executor: &Executor,
    response: &Response,
    decode: impl FnOnce(u8, Fields<'_>, StoreTime) -> Result<A, DecodeError>,
) -> Result<Reply<A>, StoreError> {
    let invalid = |error| executor.decode_error(error);

    let mut fields = Fields::new(&response.value).map_err(invalid)?;
    let at = fields.time().map_err(invalid)?;
    let letter = fields.letter().map_err(invalid)?;
    let decoded = decode(letter, fields, at).map_err(invalid)?;
    Ok(response.reply(decoded).at(at))
}

/// Decodes a list reply: the server's time, then `count` strings.
fn read_list<A>(
    executor: &Executor,
    response: &Response,
    count: usize,
    decode: impl FnMut(u8, Fields<'_>, StoreTime) -> Result<A, DecodeError>,
) -> Result<Reply<Vec<A>>, StoreError> {
    let decoded = decode_list(&response.value, count, decode);
    let (decoded, at) = decoded.map_err(|invalid| executor.decode_error(invalid))?;
    Ok(response.reply(decoded).at(at))
}

fn decode_list<A>(
    value: &Value,
    count: usize,
    mut decode: impl FnMut(u8, Fields<'_>, StoreTime) -> Result<A, DecodeError>,
) -> Result<(Vec<A>, StoreTime), DecodeError> {
    let elements = list(value)?;
    let (time, replies) = elements.split_first().ok_or(DecodeError("an empty list"))?;
    let time_digits = bytes(time)?;
    let at = Fields::of(time_digits).time()?;
    if replies.len() != count {
        return Err(DecodeError("a list of the wrong length"));
    }

    let mut decoded = Vec::with_capacity(count);
    for reply in replies {
        let mut fields = Fields::new(reply)?;
        let letter = fields.letter()?;
        decoded.push(decode(letter, fields, at)?);
    }
    Ok((decoded, at))
}

/// The error for a result code that no script returns.
const UNKNOWN_CODE: DecodeError = DecodeError("an unknown result code");

#[cfg(test)]
mod tests;
