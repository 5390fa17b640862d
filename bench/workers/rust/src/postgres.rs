//! The usual hand-written locks on PostgreSQL, with prepared statements and a connection per task.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::try_join;
use tokio_postgres::{Client, NoTls, Statement, types::ToSql};

use crate::{Lock, Result};

const RETRY_INTERVAL: Duration = Duration::from_millis(1);
const READ: &str = "SELECT * FROM leases WHERE name = $1 FOR UPDATE";

/// A lock whose statements take the name and perhaps an owner, and return a row if they succeed.
pub struct SqlLock {
    url: String,
    acquire: &'static str,
    release: &'static str,
    /// Whether each statement follows a locking read, in a transaction of two round trips.
    reads_first: bool,
    idle: Mutex<Vec<Connection>>,
}

pub struct Connection {
    client: Client,
    owner: i64,
    acquire: Statement,
    release: Statement,
    read: Option<Statement>,
}

impl SqlLock {
    /// A session-level advisory lock, which writes nothing and waits in the server.
    pub fn advisory(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            acquire: "SELECT pg_advisory_lock(hashtextextended($1, 0))",
            release: "SELECT WHERE pg_advisory_unlock(hashtextextended($1, 0))",
            reads_first: false,
            idle: Mutex::default(),
        }
    }

    /// A row with an owner and an expiry in the table `leases`, which waiters poll.
    pub fn lease(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            acquire: "INSERT INTO leases VALUES ($1, $2, now() + interval '30 s') \
                ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at \
                WHERE leases.expires_at < now() RETURNING name",
            release: "UPDATE leases SET expires_at = '-infinity' \
                WHERE name = $1 AND owner = $2 RETURNING name",
            reads_first: false,
            idle: Mutex::default(),
        }
    }

    /// The lease with the least that a client needs to apply its own rules to the row.
    pub fn transaction(url: &str) -> Self {
        Self { reads_first: true, ..Self::lease(url) }
    }

    async fn connection(&self) -> Result<Connection> {
        if let Some(connection) = self.idle.lock().expect("no task has panicked").pop() {
            return Ok(connection);
        }
        let (client, driver) = tokio_postgres::connect(&self.url, NoTls).await?;
        tokio::spawn(driver);
        let (acquire, release) =
            (client.prepare(self.acquire).await?, client.prepare(self.release).await?);
        let read = if self.reads_first { Some(client.prepare(READ).await?) } else { None };
        Ok(Connection { client, owner: new_owner(), acquire, release, read })
    }
}

/// Identifies a connection. Its backend's process ID cannot, because a pooler shares backends.
fn new_owner() -> i64 {
    static NEXT: AtomicU32 = AtomicU32::new(0);

    let process = i64::from(std::process::id());
    let connection = i64::from(NEXT.fetch_add(1, Ordering::Relaxed));
    (process << 32) | connection
}

impl Connection {
    /// Returns whether the statement succeeded.
    async fn run(&self, statement: &Statement, name: &str) -> Result<bool> {
        let client = &self.client;
        let values: [&(dyn ToSql + Sync); 2] = [&name, &self.owner];
        let parameters = |statement: &Statement| &values[..statement.params().len()];

        let write = client.execute(statement, parameters(statement));
        let Some(read) = &self.read else { return Ok(write.await? > 0) };

        try_join!(biased; client.batch_execute("BEGIN"), client.query(read, parameters(read)))?;
        Ok(try_join!(biased; write, client.batch_execute("COMMIT"))?.0 > 0)
    }
}

impl Lock for SqlLock {
    type Guard = Connection;

    async fn acquire(&self, name: &str) -> Result<Connection> {
        let connection = self.connection().await?;
        while !connection.run(&connection.acquire, name).await? {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(connection)
    }

    async fn release(&self, name: &str, connection: Connection) -> Result {
        if !connection.run(&connection.release, name).await? {
            return Err("the lock has another holder".into());
        }
        self.idle.lock().expect("no task has panicked").push(connection);
        Ok(())
    }
}
