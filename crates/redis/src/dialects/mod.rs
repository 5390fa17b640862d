//! Lists the dialects and maps each one to its [`DialectOps`].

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Dialect {
    /// Fencelock's own format. One key per lock stores the fencing token, metadata and recently
    /// released tokens.
    #[default]
    Native,
    /// A string set with `SET name token NX PX`, as used by redislock, redsync, redlock, redis-py
    /// and others. It has no fencing tokens or metadata.
    Plain,
    /// bsm/redislock (Go). The key is the lock name and the value is a 22-character token.
    Redislock,
    /// bsm/redislock with `FenceKey`. The fencing counter is at `NAME:fence` unless the URL sets
    /// `fence_key`. Multi-name locks are not supported.
    RedislockFenced,
    /// redsync (Go). The key is the lock name and the value is 24 base64 characters.
    Redsync,
    /// node-redlock, redlock-universal, rslock, redlock-rs and redlock-rb. The key is the lock name
    /// and the value is 32 hexadecimal digits.
    Redlock,
    /// The mutex of redis-semaphore (Node): keys begin with `mutex:`.
    RedisSemaphore,
    /// pottery (Python): keys begin with `redlock:`.
    Pottery,
    /// redis-py's `Lock`. The key is the lock name and the value is 32 hexadecimal digits.
    RedisPy,
    /// python-redis-lock. Keys begin with `lock:`, and a release wakes that library's waiters
    /// through the list `lock-signal:NAME`. On a cluster, names must contain a hash tag.
    PythonRedisLock,
    /// ShedLock (Java): keys begin with `job-lock:default:`.
    Shedlock,
    /// The mutex of DistributedLock.Redis (.NET). Keys have no prefix by default.
    DistributedLockNet,
    /// Spring Integration's `RedisLockRegistry` (Java). The prefix must be set to the registry key.
    /// A release wakes `PUB_SUB_LOCK` waiters under both old and new channel names.
    Spring,
    /// Laravel (PHP). The prefix must be set to match the application's configuration.
    Laravel,
    /// Redisson's `RLock` (Java), stored as a hash at the lock name. It is re-entrant with an
    /// explicit owner. A release by either library wakes the other's waiters.
    Redisson,
    /// Redisson's `RFencedLock`: an `RLock` with a separate fencing counter.
    RedissonFenced,
    /// Redisson's spin lock: an `RLock` without release notifications.
    RedissonSpin,
    /// Redisson's `RFairLock`: an `RLock` with a wait queue. This dialect is not re-entrant.
    RedissonFair,
    /// Redisson's `RReadWriteLock`, stored at the lock name as a hash of the readers or the writer.
    RedissonRw,
    /// Redisson's `RPermitExpirableSemaphore`. The free permit count is stored at the name, and
    /// held permits in a separate set. Supports only semaphores.
    RedissonPermits,
    /// Redisson's `RSemaphore`, stored as a free permit count. Fencelock tracks the leases of its
    /// own permits in a separate set. Supports only semaphores.
    RedissonSemaphore,
    /// Redisson's `RCountDownLatch`, stored at the name as the remaining count. Supports only
    /// latches. Set up each latch before use, because an uninitialised latch is open.
    RedissonLatch,
    /// Symfony Lock 5.2 and later (PHP), stored as a sorted set at the lock name. Supports shared
    /// locks.
    Symfony,
    /// Symfony Lock before 5.2 (PHP), stored as a base64 string at the lock name.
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
