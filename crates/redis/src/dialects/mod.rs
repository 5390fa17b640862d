//! Lists the dialects and maps each one to its [`DialectOps`].
//!
//! # Formats without a dialect
//!
//! - redis-mutex, `SETNX` with a timestamp, redis-semaphore's `Semaphore` and
//!   `JesseZ332623/redis_lock` depend on client clocks.
//! - The values of redis-objects do not identify the holder, and sidekiq-unique-jobs ties its locks
//!   to the job queue.
//! - The fields of Redisson's `getMultiLock(group, values)` depend on the application's codec.
//! - One redislock fence key for several locks would prevent recovering the token after a lost
//!   reply.
//! - The reader-writer lock and semaphore of `DistributedLock.Redis` are not implemented.

pub(crate) mod common;
pub(crate) mod native;
mod plain;
mod redisson;
mod symfony;

use std::{fmt, str::FromStr};

use self::{common::ops::DialectOps, native::Native, plain::formats, symfony::Symfony};

/// The format in which locks are stored in Redis.
///
/// Choose another library's dialect to share locks with its clients.
///
/// Auxiliary keys and channels derive from the prefixed key, except python-redis-lock's signal
/// list. A guard is valid for as long in every dialect. Without release notifications, waiters poll
/// with jitter and at lease expiry.
///
/// A value that does not fit the dialect is never modified, and the call fails with `ForeignValue`.
/// However, every dialect except `native`, `symfony` and Redisson's stores a plain string, and so
/// treats any string as a lock.
///
/// # Features
///
/// `native` supports everything, and only it has barriers and revocation. On one server, the others
/// support these features:
///
/// | Feature | Dialects |
/// |---|---|
/// | Mutex, registry | All except Redisson's semaphores and latch |
/// | Several names at once | As for mutex, except `redisson-fair`, `redislock-fenced` |
/// | Election | As for mutex; needs fencing tokens or `allow_unfenced` |
/// | Re-entrant mutex | `redisson`, `redisson-fenced`, `redisson-spin` |
/// | Read-write lock | `redisson-rw`, `symfony` |
/// | Semaphore | `redisson-permits`, `redisson-semaphore` |
/// | Latch | `redisson-latch` |
/// | Fencing tokens | `redislock-fenced`, `redisson-fenced` |
/// | Metadata, chosen tokens | `redislock`, `redislock-fenced` |
/// | FIFO queue | `redisson-fair` |
/// | Release notifications | `spring`, `python-redis-lock`, Redisson's except `redisson-spin` |
///
/// On a quorum, they have only mutexes, without fencing tokens or chosen tokens.
///
/// # Permissions
///
/// The manual has the ACL rules for `native` and `plain`. Other dialects need those of `plain` on
/// their own keys, unless they are listed here. The listed ones need
/// `+eval +evalsha +scan +info +pexpiretime +pexpireat +wait` and:
///
/// | Dialect | Commands | Keys besides `~NAME` | Channels |
/// |---|---|---|---|
/// | `redisson`, `redisson-spin` | `del exists get hdel hexists hget hgetall hincrby hlen hset pexpire pttl set` | `~{NAME}:*` | `&redisson_lock__channel:*` |
/// | `redisson-fenced` | `del exists get hdel hexists hget hgetall hincrby hlen hset pexpire pttl set` | `~{NAME}:* ~redisson_lock_token:*` | `&redisson_lock__channel:*` |
/// | `redisson-fair` | `del exists get hdel hexists hget hgetall hlen hset lindex lpop lrange lrem pexpire pttl rpush time zadd zincrby zrange zrem zscore` | `~{NAME}:* ~redisson_lock_queue:* ~redisson_lock_timeout:*` | `&redisson_lock__channel:*` |
/// | `redisson-rw` | `del exists hdel hexists hget hkeys hlen hscan hset pexpire pttl set` | `~{NAME}:*` | `&redisson_rwlock:*` |
/// | `redisson-permits`, `redisson-semaphore` | `decrby del exists get incrby set time zadd zcard zcount zrange zrangebyscore zrem zscore` | `~{NAME}:*` | `&redisson_sc:*` |
/// | `redisson-latch` | `decrby del get hget hset pexpire set` | `~{NAME}:*` | `&redisson_countdownlatch__channel__*` |
/// | `python-redis-lock` | `del get lpush pexpire pttl set` | `~lock:NAME ~lock-signal:NAME` | |
/// | `redislock-fenced` | `del get pexpire pttl set` | `~NAME:fence` | |
/// | `symfony` | `pexpireat time zadd zcount zrange zrem zremrangebyscore zscore del` | | |
///
/// `NAME` includes the key prefix, except in `python-redis-lock`. Notifications need
/// `+publish +subscribe +unsubscribe`, plus `+spublish +ssubscribe +sunsubscribe` on a cluster. For
/// `spring`, allow `&REGISTRY-channel*`. For the wakeups of `python-redis-lock`, allow
/// `+blmove +exists`.
///
/// # Redisson's keys
///
/// | Dialect | Value at `NAME` | Other keys | Channel |
/// |---|---|---|---|
/// | `redisson` | Hash of owner to count | `{NAME}:fencelock_hold:` followed by `TOKEN` or `index` | `redisson_lock__channel:{NAME}` |
/// | `redisson-fenced` | As `redisson` | Also `redisson_lock_token:{NAME}` | As `redisson` |
/// | `redisson-spin` | As `redisson` | As `redisson` | None |
/// | `redisson-fair` | As `redisson` | `redisson_lock_queue:{NAME}`, `redisson_lock_timeout:{NAME}` | One per waiter |
/// | `redisson-rw` | Hash of `mode`, and of each holder to its count, which is `01` for our readers | One expiry key per reader | `redisson_rwlock:{NAME}` |
/// | `redisson-permits` | Free permits | `{NAME}:timeout` | `redisson_sc:{NAME}` |
/// | `redisson-semaphore` | Free permits | `{NAME}:fencelock_permits` | `redisson_sc:{NAME}` |
/// | `redisson-latch` | Remaining count | `{NAME}:fencelock_steps` | `redisson_countdownlatch__channel__{NAME}` |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Dialect {
    /// Fencelock's own format. One key per lock stores the fencing token, metadata and recently
    /// released tokens.
    #[default]
    Native,
    /// A string set with `SET name token NX PX`, as used by redislock, redsync, redlock, redis-py
    /// and others. It has no fencing tokens or metadata.
    ///
    /// The value is 32 hexadecimal digits.
    Plain,
    /// bsm/redislock (Go). The key is the lock name and the value is a 22-character token.
    ///
    /// The token is in base64url. Metadata follows the token: `key=value` lines from Fencelock, or
    /// Go's `Options.Metadata`. A guard renews or releases the lock only if the whole value is
    /// unchanged. A token or ticket needs only the start of the value to match, except for the
    /// ticket of a chosen token, which contains the whole value.
    Redislock,
    /// bsm/redislock with `FenceKey`. The fencing counter is at `NAME:fence` unless the URL sets
    /// `fence_key`. Multi-name locks are not supported. On a cluster, use a pattern in the lock's slot,
    /// such as `{*}:fence`.
    ///
    /// Each grant, re-take or adoption increments the counter.
    RedislockFenced,
    /// redsync (Go). The key is the lock name and the value is 24 base64 characters.
    Redsync,
    /// node-redlock, redlock-universal, rslock, redlock-rs and redlock-rb. The key is the lock name
    /// and the value is 32 hexadecimal digits.
    Redlock,
    /// The mutex of redis-semaphore (Node): keys begin with `mutex:`.
    ///
    /// The value is a UUID.
    RedisSemaphore,
    /// pottery (Python): keys begin with `redlock:`.
    ///
    /// The value is a UUID.
    Pottery,
    /// redis-py's `Lock`. The key is the lock name and the value is 32 hexadecimal digits.
    RedisPy,
    /// python-redis-lock. Keys begin with `lock:`, and a release wakes that library's waiters
    /// through the list `lock-signal:NAME`. On a cluster, names must contain a hash tag.
    ///
    /// The value is 24 base64 characters. Waiting on the list takes one connection per name, for up
    /// to 16 names per runtime, and further names poll.
    PythonRedisLock,
    /// ShedLock (Java): keys begin with `job-lock:default:`.
    ///
    /// The value is a UUID.
    Shedlock,
    /// The mutex of DistributedLock.Redis (.NET). Keys have no prefix by default.
    ///
    /// The value is 32 hexadecimal digits.
    DistributedLockNet,
    /// Spring Integration's `RedisLockRegistry` (Java). The prefix must be set to the registry key.
    /// A release wakes `PUB_SUB_LOCK` waiters under both old and new channel names.
    ///
    /// The prefix must not end in a colon or contain the pattern characters `* ? [ ]`. The value is
    /// a UUID, and the channels are `REGISTRY-channel` and `REGISTRY-channel:REGISTRY:NAME`.
    Spring,
    /// Laravel (PHP). The prefix must be set to match the application's configuration.
    ///
    /// The value is 32 hexadecimal digits.
    Laravel,
    /// Redisson's `RLock` (Java), stored as a hash at the lock name. It is re-entrant with an
    /// explicit owner. A release by either library wakes the other's waiters.
    ///
    /// A mutex uses a fresh field, `UUID:0`. A re-entrant mutex uses your owner, so `UUID:THREAD`
    /// shares a Java thread's lock. That is unsafe, because Java can shorten the lease under a
    /// valid guard. `mode` and owners ending in `:write` or `:0` are reserved.
    ///
    /// The four variants of `RLock` exclude each other. On a cluster, Redisson before 3.22 does not
    /// publish to sharded channels, so Fencelock's waiters wait for its leases to expire.
    ///
    /// Redisson only counts an owner's holds, so Fencelock subtracts an expired hold when that hold
    /// or the last live one is released. It cannot do so if Java shares the owner, or if the hold
    /// was left to expire by `min_hold` or `leak`. The lock then lasts until its TTL ends.
    Redisson,
    /// Redisson's `RFencedLock`: an `RLock` with a separate fencing counter.
    ///
    /// Re-entry keeps the fencing token, whereas Redisson increments it.
    RedissonFenced,
    /// Redisson's spin lock: an `RLock` without release notifications.
    RedissonSpin,
    /// Redisson's `RFairLock`: an `RLock` with a wait queue. This dialect is not re-entrant.
    ///
    /// A dead Fencelock waiter blocks the queue for up to 15 s beyond the preceding lease, and a
    /// dead Redisson waiter for five minutes. Redisson uses its clients' clocks here, so
    /// synchronise them.
    RedissonFair,
    /// Redisson's `RReadWriteLock`, stored at the lock name as a hash of the readers or the writer.
    /// It has no queue, so readers can starve writers.
    ///
    /// Keep readers' TTLs at or below Java's `lockWatchdogTimeout`. Even in Redisson 4.7, a Java
    /// reader's renewal cuts the lock's TTL to that value. If that process then dies, a writer can
    /// overlap a Fencelock reader that has a longer lease.
    ///
    /// Before Redisson 3.11.1, a Java reader replaces the lock's TTL with its own lease, so a
    /// shorter lease can expire the lock. Before 3.5.5, its release can also delete a Fencelock
    /// reader's hold. A writer can then overlap that reader until its next renewal. Before 3.8.1, a
    /// Java reader that has outlived its first lease can look expired, so a Fencelock reader's
    /// release can remove its hold.
    ///
    /// To find old readers, a release reads `NAME:UUID:THREAD:rwlock_timeout:N`. If an ACL denies
    /// that, a lock with an expired Java reader lasts until its TTL ends.
    RedissonRw,
    /// Redisson's `RPermitExpirableSemaphore`. The free permit count is stored at the name, and
    /// held permits in a separate set. Supports only semaphores.
    ///
    /// Redisson uses its clients' clocks here, so synchronise them. `detach` is not supported.
    RedissonPermits,
    /// Redisson's `RSemaphore`, stored as a free permit count. Fencelock tracks the leases of its
    /// own permits in a separate set. Supports only semaphores. The first client sets the limit, which
    /// cannot be checked or changed, and a crashed Java holder's permits are lost.
    ///
    /// To reset the semaphore from Java, stop its holders and also delete that set, which is
    /// `{NAME}:fencelock_permits`, or `NAME:fencelock_permits` if the name contains `{`. Otherwise
    /// its permits are later added to the new count, which then exceeds the limit.
    RedissonSemaphore,
    /// Redisson's `RCountDownLatch`, stored at the name as the remaining count. Supports only
    /// latches. Set up each latch before use, because an uninitialised latch is open.
    ///
    /// It has no TTL, so clear an abandoned one with a forced release. Give each use a new name.
    RedissonLatch,
    /// Symfony Lock 5.2 and later (PHP), stored as a sorted set at the lock name. Supports shared
    /// locks. It has no queue, so readers can starve writers.
    ///
    /// The members are base64 tokens, plus `__write__` for a writer.
    Symfony,
    /// Symfony Lock before 5.2 (PHP), stored as a base64 string at the lock name.
    ///
    /// The value has 24 characters.
    SymfonyString,
}

impl Dialect {
    /// All supported dialects.
    pub const ALL: &'static [Self] = &[
        Self::Native,
        Self::Plain,
        Self::Redislock,
        Self::RedislockFenced,
        Self::Redsync,
        Self::Redlock,
        Self::RedisSemaphore,
        Self::Pottery,
        Self::RedisPy,
        Self::PythonRedisLock,
        Self::Shedlock,
        Self::DistributedLockNet,
        Self::Spring,
        Self::Laravel,
        Self::Redisson,
        Self::RedissonFenced,
        Self::RedissonSpin,
        Self::RedissonFair,
        Self::RedissonRw,
        Self::RedissonPermits,
        Self::RedissonSemaphore,
        Self::RedissonLatch,
        Self::Symfony,
        Self::SymfonyString,
    ];

    /// Returns the name used in [`Capabilities::dialect`](fencelock_store::Capabilities::dialect).
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Plain => "plain",
            Self::Redislock => "redislock",
            Self::RedislockFenced => "redislock-fenced",
            Self::Redsync => "redsync",
            Self::Redlock => "redlock",
            Self::RedisSemaphore => "redis-semaphore",
            Self::Pottery => "pottery",
            Self::RedisPy => "redis-py",
            Self::PythonRedisLock => "python-redis-lock",
            Self::Shedlock => "shedlock",
            Self::DistributedLockNet => "distributed-lock-net",
            Self::Spring => "spring",
            Self::Laravel => "laravel",
            Self::Redisson => "redisson",
            Self::RedissonFenced => "redisson-fenced",
            Self::RedissonSpin => "redisson-spin",
            Self::RedissonFair => "redisson-fair",
            Self::RedissonRw => "redisson-rw",
            Self::RedissonPermits => "redisson-permits",
            Self::RedissonSemaphore => "redisson-semaphore",
            Self::RedissonLatch => "redisson-latch",
            Self::Symfony => "symfony",
            Self::SymfonyString => "symfony-string",
        }
    }

    /// The dialect's implementation.
    pub(crate) fn ops(self) -> &'static dyn DialectOps {
        match self {
            Self::Native => &Native,
            Self::Plain => &formats::PLAIN,
            Self::Redislock => &formats::REDISLOCK,
            Self::RedislockFenced => &plain::REDISLOCK_FENCED,
            Self::Redsync => &formats::REDSYNC,
            Self::Redlock => &formats::REDLOCK,
            Self::RedisSemaphore => &formats::REDIS_SEMAPHORE,
            Self::Pottery => &formats::POTTERY,
            Self::RedisPy => &formats::REDIS_PY,
            Self::PythonRedisLock => &formats::PYTHON_REDIS_LOCK,
            Self::Shedlock => &formats::SHEDLOCK,
            Self::DistributedLockNet => &formats::DISTRIBUTED_LOCK_NET,
            Self::Spring => &formats::SPRING,
            Self::Laravel => &formats::LARAVEL,
            Self::Redisson => &redisson::LOCK,
            Self::RedissonFenced => &redisson::FENCED,
            Self::RedissonSpin => &redisson::SPIN,
            Self::RedissonFair => &redisson::FAIR,
            Self::RedissonRw => &redisson::Rw,
            Self::RedissonPermits => &redisson::EXPIRABLE,
            Self::RedissonSemaphore => &redisson::PLAIN,
            Self::RedissonLatch => &redisson::CountDown,
            Self::Symfony => &Symfony,
            Self::SymfonyString => &formats::SYMFONY_STRING,
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Dialect {
    type Err = UnknownDialect;

    fn from_str(name: &str) -> Result<Self, UnknownDialect> {
        Self::ALL.iter().copied().find(|dialect| dialect.name() == name).ok_or(UnknownDialect)
    }
}

/// The error returned when parsing an unknown dialect name. Its message lists the valid names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownDialect;

impl fmt::Display for UnknownDialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the dialects are ")?;
        for (index, dialect) in Dialect::ALL.iter().enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}{dialect}")?;
        }
        Ok(())
    }
}

impl std::error::Error for UnknownDialect {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_dialect_round_trips_through_its_name() {
        for dialect in Dialect::ALL {
            assert_eq!(dialect.name().parse(), Ok(*dialect));
            assert_eq!(dialect.ops().capabilities().dialect, dialect.name());
        }
        assert_eq!("Native".parse::<Dialect>(), Err(UnknownDialect));
    }
}
