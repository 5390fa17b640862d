//! The connection that carries requests, and what is known about its server and table.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, SystemTime},
};

use fencelock_core::{Incarnation, Moment, Rules, StoreTime};
use fencelock_store::{Clock, Outcome, Reply, StoreError, StoreErrorKind, rt};
use futures_util::future::try_join3;
use tokio_postgres::{Client, Row, error::SqlState, types::Type};

use super::prepared::Prepared;
use crate::{
    connect::{Connection, Connector},
    error,
    table::{
        rows::{self, Rows},
        schema::{KEY_PREFIX, LAYOUT, Sql, TABLE},
    },
};

/// How long a statement waits for a lock. It bounds the delay that one stuck row causes to others.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_millis(400);
/// The server ends a transaction that is idle for four round trips, within these bounds.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The advisory lock that serialises the creation of tables: `fencelck` in ASCII.
const CREATION_LOCK: i64 = 0x6665_6e63_656c_636b;

/// The settings of a store, shared by its connections.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) connector: Connector,
    pub(crate) sql: Sql,
    pub(crate) clock: Clock,
    pub(crate) rules: Rules,
    /// Whether a connection has turned out to lead through a pooler.
    pub(crate) is_pooled: AtomicBool,
}

impl Settings {
    /// Returns the time that replaces the server's if a test controls the clock.
    pub(crate) fn manual_time(&self) -> Option<SystemTime> {
        let time = || StoreTime::from_micros(self.clock.now().as_nanos() / 1_000);
        matches!(self.clock, Clock::Manual(_)).then(|| rows::timestamp(time()))
    }

    pub(crate) fn error(&self, failure: Failure) -> StoreError {
        match failure {
            Failure::Driver(it) => {
                error::from_driver(self.connector.config(), it, Outcome::NotDone)
            }
            Failure::Store(error) => error,
        }
    }
}

/// Why a statement or transaction failed.
#[derive(Debug)]
pub(crate) enum Failure {
    Driver(tokio_postgres::Error),
    Store(StoreError),
}

impl Failure {
    pub(crate) fn is(&self, code: &SqlState) -> bool {
        matches!(self, Self::Driver(error) if error.code() == Some(code))
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Driver(error)
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// Identifies a transaction on the server, even behind a pooler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backend {
    pub(crate) pid: i32,
    pub(crate) started: SystemTime,
}

/// What the catalog says about the table.
pub(crate) struct Catalog {
    pub(crate) has_schema: bool,
    pub(crate) has_table: bool,
    /// The result that this was read from, for [`Session::rows`].
    pub(crate) row: Row,
}

pub(crate) struct Session {
    pub(crate) connection: Connection,
    pub(crate) settings: Arc<Settings>,
    /// Whether the table is known to exist in the supported layout.
    pub(crate) has_table: bool,
    /// The run of the server that last replied.
    pub(crate) incarnation: Option<Incarnation>,
    /// The transaction that is committing.
    pub(crate) committing: Option<Backend>,
    pub(super) prepared: Prepared,
    /// Until when wakeups are dropped, because another transaction blocks notifications.
    pub(super) muted_until: Moment,
    idle_timeout: Duration,
}

impl Session {
    pub(crate) async fn open(settings: &Arc<Settings>) -> Result<Self, StoreError> {
        Ok(Self {
            connection: settings.connector.connect().await?,
            settings: Arc::clone(settings),
            has_table: false,
            incarnation: None,
            committing: None,
            prepared: Prepared::default(),
            muted_until: Moment::START,
            idle_timeout: MAX_IDLE_TIMEOUT,
        })
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Returns the statements that start a transaction. A pooler may change the server session
    /// between transactions, so every setting is local.
    pub(crate) fn begin(&self) -> String {
        format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL client_min_messages = warning; \
             SET LOCAL lock_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = {}",
            LOCK_TIMEOUT.as_millis(),
            self.idle_timeout.as_millis()
        )
    }

    /// Runs `statement` in a transaction whose commit does not wait for the disk, in one round trip.
    ///
    /// Reads use it for its lock timeout. A backend that waits for a locked table does not notice
    /// that its client has gone, so each retry would use up one more of the server's connections.
    pub(crate) async fn without_flush<T>(
        &self,
        statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Failure> {
        let begin = format!("{}; SET LOCAL synchronous_commit = off", self.begin());
        let (begin, commit) =
            (self.client().batch_execute(&begin), self.client().batch_execute("COMMIT"));
        Ok(try_join3(begin, statement, commit).await?.1)
    }

    /// Returns an empty set of rows at the time in the `clock` column of `row`.
    pub(crate) fn rows(&self, row: &Row) -> Result<Rows, Failure> {
        let now = self.settings.manual_time().map_or_else(|| row.try_get("clock"), Ok)?;
        Ok(Rows::new(self.settings.rules, rows::store_time(now)))
    }

    /// Records the run of the server from the `boot` column of `row`.
    pub(crate) fn note_boot(&mut self, row: &Row) -> Result<(), Failure> {
        self.incarnation = Some(incarnation(row)?);
        Ok(())
    }

    /// Adapts the idle timeout to the fastest reply so far. A slow one may have waited for a lock,
    /// or for a pooler's connection.
    pub(crate) fn note_round_trip(&mut self, sent: Moment) {
        let round_trip = rt::monotonic_now().saturating_since(sent);
        self.idle_timeout = (round_trip * 4).clamp(MIN_IDLE_TIMEOUT, self.idle_timeout);
    }

    pub(crate) fn reply<A>(&self, answer: A, rows: &Rows) -> Reply<A> {
        Reply::new(answer).at(rows.now.lease).with_incarnation(self.incarnation.clone()).once(true)
    }

    /// Looks the table up, and fails if it has another layout.
    pub(crate) async fn catalog(&mut self) -> Result<Catalog, Failure> {
        const QUERY: &str = "SELECT clock_timestamp() AS clock, pg_postmaster_start_time() AS boot, \
             n.oid IS NOT NULL AS has_schema, c.oid IS NOT NULL AS has_table, k.conname::text AS key \
             FROM (SELECT) one LEFT JOIN pg_namespace n ON n.nspname = $1::name \
             LEFT JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = $2::name \
             LEFT JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p'";
        let (sql, sent) = (&self.settings.sql, rt::monotonic_now());
        let row = self
            .client()
            .query_typed_one(QUERY, &[(&sql.schema, Type::TEXT), (&TABLE, Type::TEXT)])
            .await?;
        let has_table = row.try_get("has_table")?;
        if has_table {
            check_layout(sql, row.try_get("key")?)?;
        }
        self.note_round_trip(sent);
        self.has_table = has_table;
        self.note_boot(&row)?;
        Ok(Catalog { has_schema: row.try_get("has_schema")?, has_table, row })
    }

    /// Creates the schema and the table unless they exist. Returns whether it created the table.
    ///
    /// `IF NOT EXISTS` would not do: it fails when clients race, and for a role without `CREATE`.
    pub(crate) async fn create_table(&mut self) -> Result<bool, Failure> {
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; \
             SET LOCAL idle_in_transaction_session_timeout = {}; \
             SELECT pg_advisory_xact_lock({CREATION_LOCK})",
            MAX_IDLE_TIMEOUT.as_millis()
        );
        self.client().batch_execute(&begin).await?;
        let (catalog, sql) = (self.catalog().await?, &self.settings.sql);
        let statements = [
            (!catalog.has_schema).then(|| sql.create_schema()),
            (!catalog.has_table).then(|| sql.create_table()),
            // The durable commit of the first row covers this one.
            Some("SET LOCAL synchronous_commit = off; COMMIT".to_owned()),
        ];
        let statements: Vec<_> = statements.into_iter().flatten().collect();
        match self.client().batch_execute(&statements.join("; ")).await {
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                let message = format!(
                    "the table {} does not exist, and this role may not create it; run `fencelock \
                     init` as a role that may, or choose another schema with `?schema=NAME`",
                    sql.table
                );
                Err(StoreError::new(StoreErrorKind::Denied, Outcome::NotDone, message).into())
            }
            result => {
                result?;
                self.has_table = true;
                Ok(!catalog.has_table)
            }
        }
    }

    /// Cancels a commit that an earlier connection abandoned.
    ///
    /// A backend that waits for a synchronous replica does not notice that its client has gone, so
    /// each reconnection would otherwise use up one more of the server's connections.
    pub(crate) async fn cancel(&self, backend: Backend) {
        const CANCEL: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity \
             WHERE pid = $1 AND xact_start = $2";
        let Backend { pid, started } = backend;
        let parameters = [(&pid as _, Type::INT4), (&started as _, Type::TIMESTAMPTZ)];
        if let Err(error) = self.client().execute_typed(CANCEL, &parameters).await {
            tracing::debug!(%error, "failed to cancel an abandoned commit");
        }
    }
}

/// Identifies the run of a server by the `boot` column of `row`.
pub(crate) fn incarnation(row: &Row) -> Result<Incarnation, Failure> {
    Ok(Incarnation::new(&rows::store_time(row.try_get("boot")?).as_micros().to_string()))
}

fn check_layout(sql: &Sql, key: Option<&str>) -> Result<(), StoreError> {
    let table = &sql.table;
    let message = match key.and_then(|key| key.strip_prefix(KEY_PREFIX)?.parse::<u32>().ok()) {
        Some(LAYOUT) => return Ok(()),
        Some(layout) => format!(
            "the table {table} has layout {layout}, but this version of Fencelock supports only \
             layout {LAYOUT}; upgrade Fencelock"
        ),
        None => format!(
            "{table} is not a Fencelock table, because it has no primary key named \
             {KEY_PREFIX}{LAYOUT}; choose another schema with `?schema=NAME`"
        ),
    };
    Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message))
}
