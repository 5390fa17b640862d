//! Store fixtures and helpers.

use std::{pin::Pin, time::Duration};

use fencelock::{Client, IfUsed, Inspection};
use fencelock_testkit::RedisServer;
use tempfile::TempDir;

/// A limit that only a fault reaches, even on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) enum TestStore {
    Redis(RedisServer, &'static str),
    Sqlite(TempDir),
    Quorum(Vec<RedisServer>),
}

impl TestStore {
    pub(crate) fn redis(dialect: &'static str) -> Self {
        Self::Redis(RedisServer::start(), dialect)
    }

    pub(crate) fn sqlite() -> Self {
        Self::Sqlite(tempfile::tempdir().unwrap())
    }

    /// Creates the stores that have a wait queue.
    pub(crate) fn with_queue() -> [Self; 2] {
        [Self::redis("native"), Self::sqlite()]
    }

    pub(crate) async fn quorum() -> Self {
        let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
        for server in &servers {
            let builder = Client::builder(server.url()).request_timeout(PATIENCE);
            builder.initialise(Duration::from_secs(60), IfUsed::Refuse).await.unwrap();
        }
        Self::Quorum(servers)
    }

    /// Creates a client whose requests do not time out on a busy machine.
    pub(crate) fn client(&self) -> Client {
        let timeout = Duration::from_secs(10);
        let builder = match self {
            Self::Redis(server, dialect) => Client::builder(server.url()).dialect(*dialect),
            Self::Sqlite(folder) => {
                Client::builder(format!("sqlite:{}", folder.path().join("locks.db").display()))
            }
            Self::Quorum(servers) => {
                let builder = Client::quorum_builder(servers.iter().map(RedisServer::url));
                return builder
                    .node_timeout(timeout)
                    .request_timeout(timeout)
                    .connect_timeout(PATIENCE)
                    .build()
                    .unwrap();
            }
        };
        builder.request_timeout(timeout).connect_timeout(PATIENCE).build().unwrap()
    }

    /// Returns the number of scripts that the busiest server has run, which is zero for SQLite.
    pub(crate) fn scripts(&self) -> u64 {
        match self {
            Self::Redis(server, _) => scripts(server),
            Self::Sqlite(_) => 0,
            Self::Quorum(servers) => servers.iter().map(scripts).max().unwrap(),
        }
    }
}

fn scripts(server: &RedisServer) -> u64 {
    let stats: String =
        redis::cmd("INFO").arg("commandstats").query(&mut server.connect()).unwrap();
    let calls = |line: &str| line.split_once("calls=")?.1.split(',').next()?.parse::<u64>().ok();
    stats.lines().filter(|line| line.starts_with("cmdstat_eval")).filter_map(calls).sum()
}

/// Returns the length of the store's queue for a held name.
pub(crate) async fn waiting(client: &Client, name: &str) -> u32 {
    match client.inspect(name).await.unwrap() {
        Inspection::Held(holder) => holder.waiting,
        other => panic!("`{name}` is not held: {other:?}"),
    }
}

pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, poll).await.expect(what);
}

/// Polls `future` once, so that it takes its position, and returns it unfinished.
pub(crate) async fn started<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(fencelock::store::rt::once(future.as_mut()).await.is_none(), "it did not wait");
    future
}
