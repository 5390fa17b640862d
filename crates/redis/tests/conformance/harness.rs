//! The conformance suite's harness for a single server with a controlled clock.

use std::time::Duration;

use fencelock_redis::{Dialect, IfUsed, RedisStore};
use fencelock_store::{
    conformance::{Harness, Timing},
    core::{LockName, StoreNow, StoreTime, Ttl},
};
use fencelock_testkit::RedisServer;

/// A server for one case.
pub(crate) struct Server {
    server: RedisServer,
    pub(crate) dialect: Dialect,
    is_strict: bool,
}

impl Server {
    pub(crate) fn new(dialect: Dialect) -> Self {
        Self { server: RedisServer::builder().clock().start(), dialect, is_strict: false }
    }

    #[allow(dead_code)] // Only one of the binaries that share this file uses it.
    pub(crate) fn strict() -> Self {
        Self { is_strict: true, ..Self::new(Dialect::Native) }
    }

    fn key(&self, name: &LockName) -> Vec<u8> {
        match self.dialect {
            Dialect::PythonRedisLock => [b"lock:", name.as_bytes()].concat(),
            dialect => crate::support::key_of(dialect, name),
        }
    }

    pub(crate) fn store(&self) -> RedisStore {
        let url = || self.server.url().parse().expect("a URL");
        let builder = || RedisStore::builder(url()).dialect(self.dialect);
        if self.is_strict {
            return builder().strict_restart_guard(Ttl::MAX).build().expect("valid");
        }
        // Some dialects have no default prefix.
        builder().build().or_else(|_| builder().prefix("app").build()).expect("valid")
    }
}

impl Harness for Server {
    type Store = RedisStore;

    fn timing(&self) -> Timing {
        // A native record stores its end in microseconds, but a plain key only in milliseconds.
        Timing::running(Duration::from_secs(5), Duration::from_millis(2))
    }

    async fn fresh(&self) -> RedisStore {
        self.server.cli(&["FLUSHALL"]);
        let store = self.store();
        if self.is_strict {
            let by = crate::support::soon(&store);
            let _ = store.initialise(Ttl::MAX, IfUsed::Refuse, by).await.expect("a reply");
        }
        store
    }

    async fn another(&self, _: &RedisStore) -> RedisStore {
        self.store()
    }

    async fn advance(&self, _: &RedisStore, by: Duration) {
        self.server.clock().advance(by);
    }

    async fn time(&self, _: &RedisStore) -> StoreNow {
        let mut connection = self.server.connect();
        let (seconds, micros): (u64, u64) =
            redis::cmd("TIME").query(&mut connection).expect("a reply");
        StoreNow::same(StoreTime::from_micros(seconds * 1_000_000 + micros))
    }

    async fn plant_foreign(&self, _: &RedisStore, name: &LockName) -> bool {
        let mut connection = self.server.connect();
        let key = self.key(name);
        redis::cmd("DEL").arg(&key).exec(&mut connection).expect("DEL succeeds");
        let plant = match self.dialect {
            Dialect::Redisson
            | Dialect::RedissonFenced
            | Dialect::RedissonFair
            | Dialect::RedissonRw => ["SET", "owner", ""],
            _ => ["HSET", "owner", "1"],
        };
        let words = plant[1..].iter().filter(|word| !word.is_empty());
        redis::cmd(plant[0])
            .arg(key)
            .arg(words.collect::<Vec<_>>())
            .exec(&mut connection)
            .expect("planted");
        true
    }

    async fn read_foreign(&self, _: &RedisStore, name: &LockName) -> Option<Vec<u8>> {
        let mut connection = self.server.connect();
        let key = self.key(name);
        let value: Option<Vec<u8>> =
            redis::cmd("DUMP").arg(&key).query(&mut connection).expect("a reply");
        let ends: i64 =
            redis::cmd("PEXPIRETIME").arg(&key).query(&mut connection).expect("a reply");
        value.map(|mut value| {
            value.extend_from_slice(&ends.to_be_bytes());
            value
        })
    }
}
