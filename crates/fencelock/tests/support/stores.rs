//! The fixture for real stores.
//!
//! To test another kind of store, add a variant, its URL, and an entry in
//! [`TestStore::with_queue`]. PostgreSQL has no such entry, because it may not be installed.

use std::{sync::Arc, time::Duration};

use fencelock::{Client, admin::IfUsed, testing::MemoryStore};
use fencelock_testkit::{PgBouncer, Postgres, RedisServer};
use tempfile::TempDir;

use crate::support::{LONG_TIMEOUT, runtime, secs};

/// A store that is private to one test, and is removed when dropped.
pub(crate) enum TestStore {
    Memory(MemoryStore),
    Sqlite(TempDir),
    /// A server, and the dialect of its clients.
    Redis(RedisServer, &'static str),
    RedisSocket(RedisServer),
    Quorum(Vec<RedisServer>),
    Postgres(Box<Postgres>),
    /// A pooler in transaction mode, and the server behind it.
    PgBouncer(PgBouncer, Box<Postgres>),
}

impl TestStore {
    /// Creates the stores that have a wait queue and that several processes can share.
    pub(crate) fn with_queue() -> Vec<Self> {
        vec![Self::redis("native"), Self::sqlite()]
    }

    /// Creates one store of each kind: those of [`Self::with_queue`] and the memory store.
    pub(crate) fn all() -> Vec<Self> {
        Self::with_queue().into_iter().chain([Self::memory()]).collect()
    }

    /// Creates the stores of [`Self::all`], Redis on a Unix socket, and Redis in the plain dialect.
    pub(crate) fn all_variants() -> Vec<Self> {
        let variants = [Self::RedisSocket(RedisServer::start()), Self::redis("plain")];
        Self::all().into_iter().chain(variants).collect()
    }

    pub(crate) fn memory() -> Self {
        Self::Memory(MemoryStore::new())
    }

    /// Creates a SQLite store, on a memory file system if there is one. A stalled disk would turn
    /// an expected wait timeout into a store error.
    pub(crate) fn sqlite() -> Self {
        Self::Sqlite(tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap())
    }

    pub(crate) fn redis(dialect: &'static str) -> Self {
        Self::Redis(RedisServer::start(), dialect)
    }

    pub(crate) fn postgres() -> Self {
        Self::Postgres(Box::new(Postgres::start()))
    }

    /// Creates a pooler whose few server connections take turns, so that session state cannot work.
    pub(crate) fn pgbouncer() -> Self {
        let (server, pool) =
            (Postgres::start(), ["default_pool_size = 3", "server_round_robin = 1"]);
        Self::PgBouncer(PgBouncer::start_with(&server, &pool), Box::new(server))
    }

    pub(crate) async fn quorum() -> Self {
        let servers: Vec<_> = (0..3).map(|_| RedisServer::start()).collect();
        for server in &servers {
            let builder = Client::builder(server.url()).request_timeout(LONG_TIMEOUT);
            builder.initialise(secs(60), IfUsed::Refuse).await.unwrap();
        }
        Self::Quorum(servers)
    }

    /// Returns the store's URL. Panics for a memory store or a quorum.
    pub(crate) fn url(&self) -> String {
        match self {
            Self::Sqlite(folder) => format!("sqlite:{}", folder.path().join("locks.db").display()),
            Self::Redis(server, _) => server.url(),
            Self::RedisSocket(server) => server.unix_url(),
            Self::Postgres(server) => server.url(),
            Self::PgBouncer(pooler, _) => pooler.url(),
            Self::Memory(_) | Self::Quorum(_) => panic!("this store has no single URL"),
        }
    }

    /// Creates a client with the default settings.
    pub(crate) fn client(&self) -> Client {
        self.build_client(None)
    }

    /// Creates a client whose requests do not time out on a loaded machine.
    pub(crate) fn tolerant_client(&self) -> Client {
        self.client_with_timeout(secs(10))
    }

    pub(crate) fn client_with_timeout(&self, request_timeout: Duration) -> Client {
        self.build_client(Some(request_timeout))
    }

    fn build_client(&self, timeout: Option<Duration>) -> Client {
        let mut builder = match self {
            Self::Memory(memory) => return Client::with_store(Arc::new(memory.new_client())),
            Self::Quorum(servers) => {
                let mut builder = Client::quorum_builder(servers.iter().map(RedisServer::url));
                if let Some(timeout) = timeout {
                    builder = builder.node_timeout(timeout).request_timeout(timeout);
                    builder = builder.connect_timeout(LONG_TIMEOUT);
                }
                return builder.build().unwrap();
            }
            Self::Redis(_, dialect) => Client::builder(self.url()).dialect(*dialect),
            _ => Client::builder(self.url()),
        };
        if let Some(timeout) = timeout {
            builder = builder.request_timeout(timeout).connect_timeout(LONG_TIMEOUT);
        }
        builder.build().unwrap()
    }

    /// Creates two connected clients, which stand in for two processes.
    pub(crate) fn pair(&self) -> (Client, Client) {
        Self::connected((self.client(), self.client()))
    }

    /// Works like [`Self::pair`], with [tolerant clients](Self::tolerant_client).
    pub(crate) fn tolerant_pair(&self) -> (Client, Client) {
        Self::connected((self.tolerant_client(), self.tolerant_client()))
    }

    fn connected(pair: (Client, Client)) -> (Client, Client) {
        // A client that does not know the store's clock cannot give its request a deadline. The
        // keeper would have to track such a request for the whole TTL if it were cancelled.
        let connect = || {
            runtime().block_on(async {
                super::until_connected(&pair.0).await;
                super::until_connected(&pair.1).await;
            });
        };
        std::thread::scope(|scope| scope.spawn(connect).join().unwrap());
        pair
    }

    /// Returns the store's Redis servers, if it has any.
    pub(crate) fn redis_servers(&self) -> &[RedisServer] {
        match self {
            Self::Redis(server, _) | Self::RedisSocket(server) => std::slice::from_ref(server),
            Self::Quorum(servers) => servers,
            _ => &[],
        }
    }

    pub(crate) fn postgres_server(&self) -> Option<&Postgres> {
        match self {
            Self::Postgres(server) | Self::PgBouncer(_, server) => Some(server),
            _ => None,
        }
    }

    /// Returns a count that grows with each Redis script or PostgreSQL write transaction.
    pub(crate) fn requests(&self) -> u64 {
        let transactions = |server: &Postgres| server.sql("SELECT txid_current()").parse().unwrap();
        self.postgres_server().map_or_else(|| self.scripts(), transactions)
    }

    pub(crate) fn is_redis(&self) -> bool {
        !self.redis_servers().is_empty()
    }

    /// Counts the clients' connections to Redis. The testkit's own connections have another user.
    pub(crate) fn connections(&self) -> usize {
        let list = |server: &RedisServer| format!("{:?}", server.cli(&["CLIENT", "LIST"]));
        let count = |server| list(server).matches(" user=default ").count();
        self.redis_servers().iter().map(count).sum()
    }

    /// Returns the number of scripts that the busiest Redis server has run.
    pub(crate) fn scripts(&self) -> u64 {
        self.redis_servers().iter().map(scripts).max().unwrap_or(0)
    }
}

fn scripts(server: &RedisServer) -> u64 {
    let stats: String =
        redis::cmd("INFO").arg("commandstats").query(&mut server.connect()).unwrap();
    let calls = |line: &str| line.split_once("calls=")?.1.split(',').next()?.parse::<u64>().ok();
    stats.lines().filter(|line| line.starts_with("cmdstat_eval")).filter_map(calls).sum()
}

/// Counts the server's channels that have a subscriber.
pub(crate) fn subscriptions(server: &RedisServer) -> usize {
    let channels: Vec<String> =
        redis::cmd("PUBSUB").arg("CHANNELS").query(&mut server.connect()).expect("a list");
    channels.len()
}
