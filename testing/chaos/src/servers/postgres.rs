//! Starts the PostgreSQL topologies, and changes which server is the primary.

use std::sync::atomic::{AtomicUsize, Ordering};

use fencelock_testkit::{PgBouncer, Postgres};

use super::{PASSWORD, USER};
use crate::{
    plan::{Store, Variant},
    time::wait_for,
};

/// The `application_name` of whichever server is the replica.
const REPLICA: &str = "replica";

pub(crate) struct Database {
    pub(crate) pooler: Option<PgBouncer>,
    /// One server, or a primary and its replica in either order.
    pub(crate) servers: Vec<Postgres>,
    primary: AtomicUsize,
    is_synchronous: bool,
    prepares: bool,
}

impl Database {
    pub(super) fn start(store: Store, variant: Option<Variant>) -> Self {
        // Without `fsync`, a commit reaches the kernel, which is enough to survive SIGKILL. SCRAM
        // would take much of the machine, because each command logs in with a debug build.
        let primary = (Postgres::builder().clock())
            .hba(&format!("host all {USER} samehost md5"))
            .setting("password_encryption", "md5")
            .setting("wal_writer_delay", "10s")
            .setting("wal_keep_size", "64MB")
            .setting("wal_retrieve_retry_interval", "100ms")
            .start();
        // A crash loses recent grants unless the clients override the role's setting.
        primary.sql(&format!(
            "CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'; GRANT CREATE ON SCHEMA public TO {USER};
             ALTER ROLE {USER} SET synchronous_commit = off"
        ));

        let prepares = variant == Some(Variant::PreparedStatements);
        let start_pooler =
            if prepares { PgBouncer::start_keeping_statements } else { PgBouncer::start_with };
        let pooling = ["auth_type = md5", "auth_user = postgres", "server_round_robin = 1"];
        let pooler = (store == Store::Pgbouncer).then(|| start_pooler(&primary, &pooling));

        let has_replica = matches!(store, Store::PostgresSync | Store::PostgresAsync);
        let replica = has_replica.then(|| primary.standby(REPLICA));
        let database = Self {
            pooler,
            servers: std::iter::once(primary).chain(replica).collect(),
            primary: AtomicUsize::new(0),
            is_synchronous: store == Store::PostgresSync,
            prepares,
        };
        database.require_replica();
        database
    }

    pub(super) fn ports(&self) -> Vec<u16> {
        match &self.pooler {
            Some(pooler) => vec![pooler.port()],
            None => self.servers.iter().map(Postgres::port).collect(),
        }
    }

    pub(super) fn url(&self) -> String {
        let hosts: Vec<_> = self.ports().iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let option = if self.prepares { "&prepared_statements=true" } else { "" };
        format!("postgres://{}/postgres?connect_timeout=2{option}", hosts.join(","))
    }

    pub(crate) fn primary(&self) -> &Postgres {
        &self.servers[self.primary.load(Ordering::Relaxed)]
    }

    pub(crate) fn replica(&self) -> Option<&Postgres> {
        self.servers.get(1 - self.primary.load(Ordering::Relaxed))
    }

    /// Waits until the replica has everything that the primary has flushed so far.
    pub(super) fn settle(&self) {
        if self.replica().is_none() {
            return;
        }
        let position = self.primary().sql("SELECT pg_current_wal_flush_lsn()");
        let state = format!(
            "SELECT sync_state FROM pg_stat_replication
             WHERE application_name = '{REPLICA}' AND state = 'streaming' AND flush_lsn >= '{position}'"
        );
        let expected = if self.is_synchronous { "sync" } else { "async" };
        wait_for("replication", || self.primary().sql(&state) == expected);
    }

    /// Closes every client connection.
    pub(crate) fn disconnect(&self) {
        self.primary().sql(&format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{USER}'"
        ));
        self.pooler.iter().for_each(PgBouncer::restart);
    }

    /// Makes the replica stop receiving changes.
    pub(crate) fn stop_replication(&self) {
        let replica = self.replica().expect("the topology has a replica");
        configure(replica, "primary_conninfo", "");
        wait_for("replication to stop", || {
            replica.sql("SELECT 1 FROM pg_stat_wal_receiver").is_empty()
        });
    }

    /// Promotes the replica.
    ///
    /// The new primary commits alone until [`rejoin`](Self::rejoin), so that it can grant locks
    /// while the earlier leases are still valid.
    pub(crate) fn promote(&self) {
        self.replica().expect("the topology has a replica").promote();
        self.primary.fetch_xor(1, Ordering::Relaxed);
    }

    /// Rebuilds the former primary as the replica.
    pub(crate) fn rejoin(&self) {
        self.replica().expect("the topology has a replica").follow(self.primary(), REPLICA);
        self.require_replica();
    }

    fn require_replica(&self) {
        if self.is_synchronous {
            configure(self.primary(), "synchronous_standby_names", REPLICA);
            self.settle();
            // Commits wait for the replica only once the checkpointer has read the setting.
            self.primary().sql("CHECKPOINT");
        }
    }
}

fn configure(server: &Postgres, setting: &str, value: &str) {
    server.sql(&format!("ALTER SYSTEM SET {setting} = '{value}'"));
    server.sql("SELECT pg_reload_conf()");
}
