//! Starts and inspects the servers of each topology.
//!
//! Automatic failover is enabled only during the faults that need it, so that a slow machine cannot
//! cause data loss that the checker does not know about.

mod failover;
mod postgres;

use std::path::Path;

use fencelock::{Client, admin::IfUsed};
use fencelock_testkit::{RedisCluster, RedisServer, RedisServerBuilder, Replicated};

pub(crate) use self::postgres::Database;
use crate::{
    plan::{Store, Variant},
    random::Random,
    target::runtime,
    time::{MAX_TTL, ms, wait_for},
};

pub(crate) const USER: &str = "app";
pub(crate) const PASSWORD: &str = "initial";

const CONFIG: [(&str, &str); 6] = [
    ("user", "app on >initial ~* &* +@all"),
    // Writes reach the kernel before their reply, which is enough to survive SIGKILL.
    ("appendonly", "yes"),
    ("appendfsync", "no"),
    ("repl-diskless-sync-delay", "0"),
    ("cluster-replica-no-failover", "yes"),
    ("cluster-replica-validity-factor", "0"),
];

pub(crate) enum Servers {
    /// None for SQLite, one for Redis, or the nodes of a quorum.
    Independent(Vec<RedisServer>),
    Sentinel(Replicated),
    Cluster(RedisCluster),
    Postgres(Database),
}

impl Servers {
    pub(crate) fn start(store: Store, variant: Option<Variant>) -> Self {
        let configure = |builder: RedisServerBuilder| {
            CONFIG.iter().fold(builder.clock(), |builder, (key, value)| builder.config(key, value))
        };
        let start = || configure(RedisServer::builder()).start();
        let servers = match store {
            Store::Sqlite => Self::Independent(Vec::new()),
            Store::Redis => Self::Independent(vec![start()]),
            Store::Quorum => {
                Self::Independent((0..5).map(|_| start()).inspect(initialise).collect())
            }
            Store::Sentinel | Store::Acknowledged => {
                Self::Sentinel(Replicated::start_with(1, 3, true, configure))
            }
            Store::Cluster => {
                let builder = RedisCluster::builder().replicas(1).clock().node_timeout(ms(1500));
                let builder = CONFIG.iter().fold(builder, |it, (key, value)| it.config(key, value));
                Self::Cluster(builder.start())
            }
            Store::Postgres | Store::Pgbouncer | Store::PostgresSync | Store::PostgresAsync => {
                Self::Postgres(Database::start(store, variant))
            }
        };
        servers.sentinels().iter().for_each(|sentinel| servers.configure_sentinel(sentinel));
        servers.settle();
        servers
    }

    pub(crate) fn urls(&self, store: Store, directory: &Path) -> Vec<String> {
        let urls = match (self, store) {
            (_, Store::Sqlite) => vec![format!("sqlite:{}/store/locks.db", directory.display())],
            (Self::Independent(servers), _) => servers.iter().map(RedisServer::url).collect(),
            (Self::Sentinel(service), Store::Acknowledged) => {
                vec![format!("{}?replicas=1&acknowledge_within=300ms", service.url())]
            }
            (Self::Sentinel(service), _) => vec![service.url()],
            (Self::Cluster(cluster), _) => vec![cluster.url()],
            (Self::Postgres(database), _) => vec![database.url()],
        };
        urls.iter().map(|url| url.replace("://", &format!("://{USER}@"))).collect()
    }

    /// Returns the ports that clients send lock requests to.
    pub(crate) fn ports(&self) -> Vec<u16> {
        match self {
            Self::Postgres(database) => database.ports(),
            _ => self.all().iter().map(RedisServer::port).collect(),
        }
    }

    /// Returns the Redis servers that hold data.
    pub(crate) fn all(&self) -> &[RedisServer] {
        match self {
            Self::Independent(servers) => servers,
            Self::Sentinel(service) => service.servers(),
            Self::Cluster(cluster) => cluster.servers(),
            Self::Postgres(_) => &[],
        }
    }

    pub(crate) fn sentinels(&self) -> &[RedisServer] {
        if let Self::Sentinel(service) = self { service.sentinels() } else { &[] }
    }

    pub(crate) fn primaries(&self) -> Vec<&RedisServer> {
        self.all().iter().filter(|server| reports(server, "role:master")).collect()
    }

    /// Returns the primary that has most of the locks, or a random minority of a quorum.
    pub(crate) fn victims(&self, random: &mut Random) -> Vec<&RedisServer> {
        match self.pair() {
            Some((primary, _)) => vec![primary],
            None => random.shuffled(self.all()).into_iter().take(2).collect(),
        }
    }

    /// Returns the replicated primary and its replica, if the topology has them.
    pub(crate) fn pair(&self) -> Option<(&RedisServer, &RedisServer)> {
        match (self, self.all()) {
            (Self::Sentinel(_) | Self::Cluster(_), [first, .., last]) => {
                Some(if reports(first, "role:master") { (first, last) } else { (last, first) })
            }
            _ => None,
        }
    }

    /// Runs a command on every data server.
    pub(crate) fn broadcast(&self, command: &str) {
        for server in self.all() {
            execute(server, command);
        }
    }

    /// Waits until replication and persistence work, and the servers agree on their roles.
    pub(crate) fn settle(&self) {
        wait_for("replication", || {
            self.pair().is_none_or(|(primary, replica)| {
                reports(primary, "state=online") && reports(replica, "master_link_status:up")
            })
        });
        for state in ["rewrite_scheduled:0", "rewrite_in_progress:0", "last_write_status:ok"] {
            wait_for(state, || self.all().iter().all(|server| reports(server, state)));
        }
        match self {
            Self::Independent(_) => {}
            Self::Sentinel(service) => service.settle(),
            Self::Cluster(cluster) => cluster.wait_until_agreed(),
            Self::Postgres(database) => database.settle(),
        }
    }
}

pub(crate) fn execute(server: &RedisServer, command: &str) -> redis::Value {
    server.cli(&command.split(' ').collect::<Vec<_>>())
}

/// Returns `true` if the server is up and its `INFO` contains `text`.
pub(crate) fn reports(server: &RedisServer, text: &str) -> bool {
    let info = server.try_cli(&["INFO"]).ok().and_then(|it| redis::from_redis_value(it).ok());
    info.is_some_and(|info: String| info.contains(text))
}

/// Runs the equivalent of `fencelock init`, which leaves an initialised server unchanged.
pub(crate) fn initialise(server: &RedisServer) {
    let builder = Client::builder(server.url()).request_timeout(ms(30_000));
    let result = runtime().block_on(builder.initialise(MAX_TTL, IfUsed::Refuse));
    assert!(result.is_ok(), "{result:?}");
}
