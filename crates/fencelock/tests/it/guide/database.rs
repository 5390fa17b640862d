//! An account in PostgreSQL whose commits the test can hold up.

use std::sync::OnceLock;

use fencelock::Held;
use fencelock_testkit::Postgres;
use tokio_postgres::{Client, Error, NoTls};

/// The trigger runs during `COMMIT`, and waits while the test has the advisory lock.
const SET_UP: &str = "
    CREATE TABLE account AS SELECT 0::bigint AS balance;
    CREATE TABLE payments (invoice bigint, request_id text);
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
        AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER pause AFTER UPDATE ON account INITIALLY DEFERRED
        FOR EACH ROW EXECUTE FUNCTION pause();
    SELECT pg_advisory_lock(1);";

pub(super) struct Database {
    server: Postgres,
    control: Client,
    first_payer: OnceLock<Held>,
}

impl Database {
    /// Starts a server on which no deposit can commit until [`Database::allow_commits`].
    pub(super) async fn start() -> Self {
        let server = Postgres::start();
        let control = connect(&server).await;

        control.batch_execute(SET_UP).await.unwrap();
        Self { server, control, first_payer: OnceLock::new() }
    }

    pub(super) async fn allow_commits(&self) {
        self.control.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
    }

    pub(super) async fn has_payment(&self, invoice: u64, request_id: &str) -> Result<bool, Error> {
        let query = "SELECT FROM payments WHERE invoice = $1 AND request_id = $2";
        let payments = self.control.query(query, &[&invoice.cast_signed(), &request_id]).await?;
        Ok(!payments.is_empty())
    }

    /// Adds 1 to the balance without fencing, and commits inside the lock.
    pub(super) async fn add_payment(
        &self,
        invoice: u64,
        request_id: &str,
        held: Held,
    ) -> Result<(), Error> {
        self.first_payer.get_or_init(|| held.clone());

        let mut connection = connect(&self.server).await;
        let transaction = connection.transaction().await?;

        let balance: i64 = transaction.query_one("SELECT balance FROM account", &[]).await?.get(0);
        transaction.execute("UPDATE account SET balance = $1", &[&(balance + 1)]).await?;

        let insert = "INSERT INTO payments VALUES ($1, $2)";
        transaction.execute(insert, &[&invoice.cast_signed(), &request_id]).await?;

        assert!(held.is_valid());
        transaction.commit().await
    }

    /// Returns the lock under which the first payment began.
    pub(super) fn first_payer(&self) -> &Held {
        self.first_payer.get().expect("a payment has begun")
    }

    pub(super) async fn balance(&self) -> i64 {
        self.number("SELECT balance FROM account").await
    }

    /// Counts the transactions that wait, either to commit or for the account's row.
    pub(super) async fn blocked_transactions(&self) -> i64 {
        self.number("SELECT count(*) FROM pg_locks WHERE NOT granted").await
    }

    async fn number(&self, query: &str) -> i64 {
        self.control.query_one(query, &[]).await.unwrap().get(0)
    }
}

async fn connect(server: &Postgres) -> Client {
    let (client, connection) = tokio_postgres::connect(&server.url(), NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}
