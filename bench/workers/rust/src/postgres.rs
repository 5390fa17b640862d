//! The usual hand-written locks on PostgreSQL, with prepared statements and a connection per task.

use std::{sync::Mutex, time::Duration};

use tokio_postgres::{Client, NoTls, Statement};

use crate::{Lock, Result};

const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A lock whose statements take the name, and return a row if they succeed.
pub struct SqlLock {
    url: String,
    acquire: &'static str,
    release: &'static str,
    idle: Mutex<Vec<Connection>>,
}

pub struct Connection {
    client: Client,
    acquire: Statement,
    release: Statement,
}

impl SqlLock {
    /// A session-level advisory lock, which writes nothing and waits in the server.
    pub fn advisory(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            acquire: "SELECT pg_advisory_lock(hashtextextended($1, 0))",
            release: "SELECT WHERE pg_advisory_unlock(hashtextextended($1, 0))",
            idle: Mutex::default(),
        }
    }

    /// A row with an owner and an expiry in the table `leases`, which waiters poll.
    pub fn lease(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            acquire: "INSERT INTO leases VALUES ($1, pg_backend_pid(), now() + interval '30 s') \
                ON CONFLICT (name) DO UPDATE SET owner = excluded.owner, expires_at = excluded.expires_at \
                WHERE leases.expires_at < now() RETURNING name",
            release: "UPDATE leases SET expires_at = '-infinity' \
                WHERE name = $1 AND owner = pg_backend_pid() RETURNING name",
            idle: Mutex::default(),
        }
    }

    async fn connection(&self) -> Result<Connection> {
        if let Some(connection) = self.idle.lock().expect("no task has panicked").pop() {
            return Ok(connection);
        }
        let (client, driver) = tokio_postgres::connect(&self.url, NoTls).await?;
        tokio::spawn(driver);
        let (acquire, release) =
            (client.prepare(self.acquire).await?, client.prepare(self.release).await?);
        Ok(Connection { client, acquire, release })
    }
}

impl Lock for SqlLock {
    type Guard = Connection;

    async fn acquire(&self, name: &str) -> Result<Connection> {
        let connection = self.connection().await?;
        while connection.client.execute(&connection.acquire, &[&name]).await? == 0 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(connection)
    }

    async fn release(&self, name: &str, connection: Connection) -> Result {
        if connection.client.execute(&connection.release, &[&name]).await? == 0 {
            return Err("the lock has another holder".into());
        }
        self.idle.lock().expect("no task has panicked").push(connection);
        Ok(())
    }
}
