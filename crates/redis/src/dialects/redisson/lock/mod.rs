//! Redisson's `RLock`, `RFencedLock` and `RedissonSpinLock`: a hash from the owner to its hold
//! count.

mod acquire;
mod fair;
mod inspect;
mod lease;
mod release;

use fencelock_core::{
    AcquireRequest, Acquired, ExchangeRequest, Exchanged, Fence, FencingToken, ForceReleaseRequest,
    Forced, HealRequest, Healed, LockName, Mode, ReleaseRequest, Released, RenewRequest, Renewed,
    ShortenRequest, Shortened, Token,
};
use fencelock_store::{Capabilities, Hints};
use redis::Value;

use self::{
    acquire::acquire,
    lease::{exchange_token, heal, renew, shorten},
    release::{force_release, release},
};
use super::names::prefixed;
use crate::{
    connection::ChannelKind,
    dialects::common::{
        ops::{DialectOps, operations},
        tagged,
    },
    executor::{
        Executor,
        notifications::{Source, SourceKind, WakeupSources},
    },
    protocol::{reply::DecodeError, request::Request},
};

/// A variant of `RLock`.
#[derive(Debug)]
pub(crate) struct Lock {
    /// As in [`Dialect::name`](crate::Dialect::name).
    name: &'static str,
    /// Whether a release notifies waiters.
    publishes: bool,
    /// Whether the lock has a fencing counter.
    fences: bool,
    /// Whether the lock has a wait queue.
    queues: bool,
}

/// `RedissonClient.getLock`.
pub(crate) static LOCK: Lock =
    Lock { name: "redisson", publishes: true, fences: false, queues: false };
/// `getFencedLock`.
pub(crate) static FENCED: Lock =
    Lock { name: "redisson-fenced", publishes: true, fences: true, queues: false };
/// `getSpinLock`, whose waiters poll.
pub(crate) static SPIN: Lock =
    Lock { name: "redisson-spin", publishes: false, fences: false, queues: false };
/// `getFairLock`.
pub(crate) static FAIR: Lock =
    Lock { name: "redisson-fair", publishes: true, fences: false, queues: true };

impl Lock {
    /// The channel of a lock's waiters.
    fn channel(key: &[u8]) -> Vec<u8> {
        prefixed("redisson_lock__channel", key)
    }

    fn counter(key: &[u8]) -> Vec<u8> {
        prefixed("redisson_lock_token", key)
    }

    /// Appends the publish mode and channels for `free.lua`.
    fn push_channel<'n>(
        &self,
        call: &mut Request,
        executor: &Executor,
        names: impl Iterator<Item = &'n LockName>,
    ) {
        let publish_mode = if !self.publishes {
            ""
        } else if executor.connections.is_cluster() {
            "c"
        } else {
            "p"
        };
        call.arg(publish_mode);

        for name in names {
            call.arg(&Self::channel(&executor.key(name)));
        }
    }

    /// Decodes a fencing token, if this variant has them.
    fn fence(&self, value: &Value) -> Result<Option<FencingToken>, DecodeError> {
        if !self.fences {
            return Ok(None);
        }
        tagged::fencing_token(value)
    }

    fn granted(&self, value: &Value) -> Result<Fence, DecodeError> {
        let token = self.fence(value)?;
        Ok(token.map_or(Fence::None, Fence::Token))
    }
}

/// Returns the release channel. On a cluster, Redisson 3.22 and later use sharded channels.
fn wakeup_sources(executor: &Executor, name: &LockName, _: &Token) -> WakeupSources {
    let key = executor.key(name);
    let kind =
        if executor.connections.is_cluster() { ChannelKind::Sharded } else { ChannelKind::Usual };
    let wakeup_sources =
        Source { kind: SourceKind::Channel(kind), ..Source::on(Lock::channel(&key)) };
    (key, vec![wakeup_sources])
}

/// Returns the owner's hash field. Fails for a name that Redisson would misinterpret.
fn field_of(mode: &Mode) -> Result<&[u8], &'static str> {
    let Mode::Owned(owner) = mode else { return Ok(b"") };
    let field = owner.as_bytes();
    let is_taken = field == b"mode" || field.ends_with(b":write") || field.ends_with(b":0");
    if is_taken || field.is_empty() {
        Err("this owner name, which is empty or reserved")
    } else {
        Ok(field)
    }
}

/// Returns the owner of a re-entrant hold, or nothing for another or unknown mode.
fn owner_argument(mode: Option<&Mode>) -> &[u8] {
    let Some(mode) = mode else { return b"" };
    field_of(mode).unwrap_or_default()
}

impl DialectOps for Lock {
    fn capabilities(&self) -> Capabilities {
        let mut capabilities = Capabilities::minimal(self.name);
        capabilities.fencing = self.fences;
        capabilities.modes.exclusive = true;
        capabilities.modes.owned = !self.queues;

        if self.queues {
            capabilities.max_names = 1;
        }
        if self.publishes {
            capabilities.wakeups = true;
            capabilities.hints = Hints::All;
        }
        capabilities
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
