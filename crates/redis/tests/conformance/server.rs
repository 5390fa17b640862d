//! Runs the conformance suite for each dialect on a single server with a controlled clock.

use std::{cell::Cell, time::Duration};

use fencelock_redis::{Dialect, IfUsed, RedisStore};
use fencelock_store::{
    Store as _,
    conformance::{Harness, Timing, differential, sharing, stale},
    core::{LockName, StoreNow, StoreTime, Ttl},
};
use fencelock_testkit::RedisServer;
use proptest::{prelude::*, test_runner::TestRunner};

/// A server for one case.
struct Server {
    server: RedisServer,
    dialect: Dialect,
    is_strict: bool,
}

impl Server {
    fn new(dialect: Dialect) -> Self {
        Self { server: RedisServer::builder().clock().start(), dialect, is_strict: false }
    }

    fn strict() -> Self {
        Self { is_strict: true, ..Self::new(Dialect::Native) }
    }

    fn key(&self, name: &LockName) -> Vec<u8> {
        match self.dialect {
            Dialect::PythonRedisLock => [b"lock:", name.as_bytes()].concat(),
            dialect => crate::support::key_of(dialect, name),
        }
    }

    fn store(&self) -> RedisStore {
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

mod native {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Native), lacks: []);
}

/// The strict restart guard has no effect on an initialised server.
mod strict {
    use super::*;

    fencelock_store::conformance_suite!(Server::strict(), lacks: []);
}

mod plain {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Plain), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        wakeups, shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redislock {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Redislock), lacks: [
        fencing, writes_fences, remembers_tokens, store_time, queue, revoke, conditional, wakeups,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod python_redis_lock {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::PythonRedisLock), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Redisson), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        shared, downgrade, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_fenced {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonFenced), lacks: [
        writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional, shared,
        downgrade, permits, latch, barrier, all_modes,
    ]);
}

mod redislock_fenced {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedislockFenced), lacks: [
        writes_fences, remembers_tokens, store_time, queue, revoke, conditional, wakeups, sets,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod symfony {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Symfony), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        wakeups, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_fair {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonFair), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        sets, shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson_rw {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::RedissonRw), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        owned, permits, latch, barrier, all_modes,
    ]);
}

/// Covers the dialects that have no suite of their own, too.
#[tokio::test]
async fn stale_holder_cannot_affect_its_successor_in_any_dialect() {
    let mut harness = Server::new(Dialect::Native);
    for &dialect in Dialect::ALL {
        println!("{dialect}");
        harness.dialect = dialect;
        let can = harness.store().capabilities().modes;
        assert!(can.exclusive || can.permits || can.latch, "no case covers {dialect}");
        if can.exclusive {
            stale::a_stale_writer_cannot_affect_its_successor(&harness).await;
        }
        if can.shared {
            stale::a_stale_reader_cannot_affect_its_successor(&harness).await;
        }
        if can.owned {
            stale::a_stale_hold_cannot_affect_the_same_owners_next_lock(&harness).await;
        }
        if can.permits {
            stale::a_stale_permit_cannot_affect_its_successor(&harness).await;
        }
        if can.latch {
            stale::a_stale_count_down_cannot_affect_the_next_latch(&harness).await;
        }
    }
}

#[tokio::test]
async fn redisson_permits_refuses_another_limit() {
    let harness = Server::new(Dialect::RedissonPermits);
    sharing::limit_mismatch_reports_the_stored_limit(&harness).await;
}

/// A slow machine cuts sequences short, so rounds repeat until enough operations were compared.
#[test]
fn plain_dialect_matches_the_lock_table() {
    // A complete round has about 800 operations.
    const MIN_COMPARED: usize = 500;
    const MAX_ROUNDS: usize = 20;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let harness = Server::new(Dialect::Plain);
    let store = harness.store();
    let config =
        ProptestConfig { cases: 40, source_file: Some(file!()), ..ProptestConfig::default() };
    let compared = Cell::new(0);
    for _ in 0..MAX_ROUNDS {
        let mut runner = TestRunner::new(config.clone());
        let outcome = runner.run(&differential::operations(), |operations| {
            let count = runtime.block_on(differential::run(&harness, &store, &operations));
            compared.set(compared.get() + count.map_err(TestCaseError::fail)?);
            Ok(())
        });
        outcome.unwrap_or_else(|error| panic!("{error}"));
        if compared.get() >= MIN_COMPARED {
            return;
        }
    }
    panic!("only {} operations were compared in {MAX_ROUNDS} rounds", compared.get());
}
