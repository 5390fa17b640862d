//! Runs the suite in the native dialect, with a server for each case.

use std::time::Duration;

use fencelock_redis::RedisStore;
use fencelock_store::{
    conformance::{Harness, Timing},
    conformance_suite,
    core::{LockName, StoreNow, StoreTime},
};
use redis::{Cmd, FromRedisValue, cmd};

use crate::remote::Remote;

struct Server {
    /// Each request advances the server's clock by that many nanoseconds.
    remote: Remote,
    url: String,
}

impl Server {
    fn new() -> Self {
        let (remote, url) = Remote::open();
        Self { remote, url }
    }

    fn store(&self) -> RedisStore {
        RedisStore::builder(self.url.parse().expect("a URL")).build().expect("valid settings")
    }

    fn query<T: FromRedisValue>(&self, command: &Cmd) -> T {
        let mut client = redis::Client::open(self.url.as_str()).expect("a URL");
        command.query(&mut client).expect("a reply")
    }
}

fn key(name: &LockName) -> Vec<u8> {
    [b"fencelock:", name.as_bytes()].concat()
}

impl Harness for Server {
    type Store = RedisStore;

    fn timing(&self) -> Timing {
        Timing::running(Duration::from_secs(5), Duration::from_millis(2))
    }

    async fn fresh(&self) -> RedisStore {
        self.query::<()>(&cmd("FLUSHALL"));
        self.store()
    }

    async fn another(&self, _: &RedisStore) -> RedisStore {
        self.store()
    }

    async fn advance(&self, _: &RedisStore, by: Duration) {
        self.remote.ask(&by.as_nanos().to_string());
    }

    async fn time(&self, _: &RedisStore) -> StoreNow {
        let (seconds, micros): (u64, u64) = self.query(&cmd("TIME"));
        StoreNow::same(StoreTime::from_micros(seconds * 1_000_000 + micros))
    }

    async fn plant_foreign(&self, _: &RedisStore, name: &LockName) -> bool {
        self.query::<()>(cmd("DEL").arg(key(name)));
        self.query::<()>(cmd("HSET").arg(key(name)).arg("owner").arg(1));
        true
    }

    async fn read_foreign(&self, _: &RedisStore, name: &LockName) -> Option<Vec<u8>> {
        let value: Option<Vec<u8>> = self.query(cmd("DUMP").arg(key(name)));
        let end: i64 = self.query(cmd("PEXPIRETIME").arg(key(name)));
        Some([&value?[..], &end.to_be_bytes()].concat())
    }
}

conformance_suite!(Server::new(), lacks: []);
