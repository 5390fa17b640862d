//! The least work that each kind of lock needs. None of these renews or recovers from a failure.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use redis::{
    AsyncConnectionConfig, Cmd, FromRedisValue, PushInfo, PushKind, aio::MultiplexedConnection,
};
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use crate::{Lock, Result, TTL};

/// Fencelock's default retention of a released record.
const RETENTION: Duration = Duration::from_secs(600);

fn new_token() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("h{:032x}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn check(succeeded: bool) -> Result {
    if succeeded { Ok(()) } else { Err("the lock has another holder".into()) }
}

fn set_nx(key: &str, token: &str) -> Cmd {
    let mut command = Cmd::with_capacity(6, 64);
    command.arg("SET").arg(key).arg(token).arg("NX").arg("PX").arg(TTL.as_millis() as u64);
    command
}

fn evalsha(digest: &str, key: &str, token: &str) -> Cmd {
    let mut command = Cmd::with_capacity(6, 128);
    command.arg("EVALSHA").arg(digest).arg(1).arg(key).arg(token);
    command
}

/// A loaded script that takes a key, a token and optionally a TTL.
struct Script {
    connection: MultiplexedConnection,
    digest: String,
}

impl Script {
    async fn load(connection: &MultiplexedConnection, text: &str) -> Result<Self> {
        let mut connection = connection.clone();
        let digest =
            redis::cmd("SCRIPT").arg("LOAD").arg(text).query_async(&mut connection).await?;
        Ok(Self { connection, digest })
    }

    async fn call<T: FromRedisValue>(
        &self,
        key: &str,
        token: &str,
        ttl: Option<Duration>,
    ) -> Result<T> {
        let mut command = evalsha(&self.digest, key, token);
        command.arg(ttl.map(|ttl| ttl.as_millis() as u64));
        Ok(command.query_async(&mut self.connection.clone()).await?)
    }
}

/// `SET NX PX` and compare-and-delete.
pub struct RawClient {
    connection: MultiplexedConnection,
    release: Script,
}

impl RawClient {
    pub async fn connect(url: &str) -> Result<Self> {
        let connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
        let release = Script::load(&connection, include_str!("scripts/raw_release.lua")).await?;
        Ok(Self { connection, release })
    }
}

impl Lock for RawClient {
    type Guard = String;

    async fn acquire(&self, name: &str) -> Result<String> {
        let token = new_token();
        check(set_nx(name, &token).query_async(&mut self.connection.clone()).await?)?;
        Ok(token)
    }

    async fn release(&self, name: &str, token: String) -> Result {
        check(self.release.call(name, &token, None).await?)
    }
}

/// Issues a fencing token from the server's clock, and retains it after the release.
pub struct MinimalFenced {
    acquire: Script,
    release: Script,
}

impl MinimalFenced {
    pub async fn connect(url: &str) -> Result<Self> {
        let connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
        Ok(Self {
            acquire: Script::load(&connection, include_str!("scripts/fenced_acquire.lua")).await?,
            release: Script::load(&connection, include_str!("scripts/fenced_release.lua")).await?,
        })
    }
}

impl Lock for MinimalFenced {
    type Guard = String;

    async fn acquire(&self, name: &str) -> Result<String> {
        let token = new_token();
        self.acquire.call::<u64>(name, &token, Some(TTL)).await?;
        Ok(token)
    }

    async fn release(&self, name: &str, token: String) -> Result {
        self.release.call::<u64>(name, &token, Some(RETENTION)).await.map(drop)
    }
}

/// An unfenced FIFO lock that hands off by Pub/Sub. Supports one task per process.
pub struct MinimalQueue {
    acquire: Script,
    release: Script,
    channel: String,
    pushes: Mutex<mpsc::UnboundedReceiver<PushInfo>>,
}

impl MinimalQueue {
    pub async fn connect(url: &str) -> Result<Self> {
        let (sender, pushes) = mpsc::unbounded_channel();
        let config = AsyncConnectionConfig::new().set_push_sender(sender);
        let client = redis::Client::open(format!("{url}?protocol=resp3"))?;
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
        let channel = std::process::id().to_string();
        connection.subscribe(&channel).await?;
        Ok(Self {
            acquire: Script::load(&connection, include_str!("scripts/queue_acquire.lua")).await?,
            release: Script::load(&connection, include_str!("scripts/queue_release.lua")).await?,
            channel,
            pushes: Mutex::new(pushes),
        })
    }
}

impl Lock for MinimalQueue {
    type Guard = ();

    async fn acquire(&self, name: &str) -> Result {
        let mut pushes = self.pushes.try_lock()?;
        let mut granted: bool = self.acquire.call(name, &self.channel, Some(TTL)).await?;
        while !granted {
            granted = pushes.recv().await.ok_or("the connection closed")?.kind == PushKind::Message;
        }
        Ok(())
    }

    async fn release(&self, name: &str, (): ()) -> Result {
        check(self.release.call(name, &self.channel, Some(TTL)).await?)
    }
}

/// Commits one SQLite row to acquire, and again to release.
pub struct BareCommits(Mutex<rusqlite::Connection>);

impl BareCommits {
    pub fn open(url: &str) -> Result<Self> {
        let connection = rusqlite::Connection::open(url.trim_start_matches("sqlite:"))?;
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
             CREATE TABLE locks (name TEXT PRIMARY KEY, held INTEGER) WITHOUT ROWID",
        )?;
        Ok(Self(Mutex::new(connection)))
    }

    fn commit(&self, name: &str, held: bool) -> Result {
        let connection = self.0.try_lock()?;
        connection.prepare_cached("REPLACE INTO locks VALUES (?1, ?2)")?.execute((name, held))?;
        Ok(())
    }
}

impl Lock for BareCommits {
    type Guard = ();

    async fn acquire(&self, name: &str) -> Result {
        self.commit(name, true)
    }

    async fn release(&self, name: &str, (): ()) -> Result {
        self.commit(name, false)
    }
}

/// One in-process mutex for all names.
#[derive(Default)]
pub struct TokioMutex(Arc<Mutex<()>>);

impl Lock for TokioMutex {
    type Guard = OwnedMutexGuard<()>;

    async fn acquire(&self, _: &str) -> Result<Self::Guard> {
        Ok(Arc::clone(&self.0).lock_owned().await)
    }

    async fn release(&self, _: &str, _: Self::Guard) -> Result {
        Ok(())
    }
}
