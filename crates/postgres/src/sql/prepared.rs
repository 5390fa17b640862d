//! Runs the statements of a lock transaction, and prepares them where that works.
//!
//! Parsing and planning cost more than the rest of a transaction. Behind a pooler they must be
//! repeated, because the next transaction may run in another backend.
//!
//! A pooler usually announces a process ID of its own at login, so a connection counts as direct
//! while its transactions run in the announced process. If that proves wrong, the transaction is
//! abandoned and the store treats every later connection as pooled.
//!
//! `prepared_statements=true`, or the pooler's own announcement, says that it prepares a statement in
//! each backend that needs it. That is not trusted, so the statements there are
//! [checked](crate::table::preparable). After one has been lost or mixed up, the store never uses a
//! prepared statement again. It keeps its connection, because on a distant server a new one would
//! outlast a request or a short lease.
//!
//! The driver's futures are large, so they are boxed here, once it is known which one runs. Every
//! enclosing future would otherwise contain them all, and each request would copy them many times.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    fmt,
    sync::atomic::Ordering::Relaxed,
};

use bytes::BytesMut;
use fencelock_store::{StoreError, warn_once};
use futures_util::{TryStreamExt, future::join};
use tokio_postgres::{
    Error, Row, Statement,
    error::{Severity, SqlState},
    types::{IsNull, ToSql, Type, to_sql_checked},
};

use super::session::{Failure, Session};
use crate::{config::Preparing, table::preparable::Preparable};

/// Preparing starts after this many transactions, so short-lived processes leave no session state.
const WARM_UP_TRANSACTIONS: u32 = 8;
/// Makes the server plan each prepared statement only once. The plan must use the index even if
/// the table is tiny, because it stays in use while the table grows.
const KEEP_PLANS: &str =
    "SET LOCAL plan_cache_mode = force_generic_plan; SET LOCAL enable_seqscan = off";

type Parameters<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// The prepared statements of one connection.
#[derive(Default)]
pub(crate) struct Prepared {
    by_text: RefCell<HashMap<String, Named>>,
    transactions: u32,
    /// Whether the latest transaction failed because a name did not lead to its statement.
    has_just_lost: Cell<bool>,
}

/// A prepared statement, with what ensures that its name still means the same.
#[derive(Clone)]
enum Named {
    /// Each transaction checks that it runs in the announced process.
    Direct(Statement),
    /// The statement checks this digest, which is its last parameter.
    Pooled(Statement, i64),
}

impl Session {
    /// Returns the statements that start a transaction which uses the methods below.
    pub(crate) fn begin_prepared(&self) -> String {
        let begin = self.begin();
        if self.should_prepare() { format!("{begin}; {KEEP_PLANS}") } else { begin }
    }

    /// Returns the rows of a statement. Like the driver, this sends it when first polled.
    pub(crate) async fn query(
        &self,
        sql: &Preparable,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, Error> {
        let prepared = async |statement, parameters: &Parameters<'_>| {
            let rows = Box::pin(self.client().query_raw(&statement, redacted(parameters))).await?;
            rows.try_collect().await
        };
        let unprepared =
            async { Box::pin(self.client().query_typed(sql.text(), parameters)).await };
        self.run(sql, parameters, prepared, unprepared).await
    }

    /// Runs a query as [`without_flush`](Self::without_flush) does.
    ///
    /// It is prepared only behind a pooler, where waiters repeat it because they must poll.
    pub(crate) async fn query_without_flush(
        &self,
        sql: &Preparable,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, Failure> {
        if !self.settings.is_pooled() || !self.should_prepare() {
            return self
                .without_flush(Box::pin(self.client().query_typed(sql.text(), parameters)))
                .await;
        }

        self.without_flush_after(&self.begin_prepared(), self.query(sql, parameters)).await
    }

    /// Works like [`query`](Self::query), but returns the number of affected rows.
    pub(crate) async fn execute(
        &self,
        sql: &Preparable,
        parameters: &Parameters<'_>,
    ) -> Result<u64, Error> {
        let prepared = async |statement, parameters: &Parameters<'_>| {
            Box::pin(self.client().execute_raw(&statement, redacted(parameters))).await
        };
        let unprepared =
            async { Box::pin(self.client().execute_typed(sql.text(), parameters)).await };
        self.run(sql, parameters, prepared, unprepared).await
    }

    /// Returns the only process in which the prepared statements may run, if there is one.
    pub(crate) fn prepared_in(&self) -> Option<i32> {
        if self.depends_on_process() { self.connection.announced_pid } else { None }
    }

    /// Returns whether a transaction has failed because a name did not lead to its statement.
    ///
    /// This happens at most once for a store, and holds until [`resume`](Self::resume).
    pub(crate) fn has_just_lost_statement(&self) -> bool {
        self.prepared.has_just_lost.get()
    }

    /// Ends the open transaction if it has met a lost statement, so that the connection is usable.
    pub(crate) async fn roll_back_if_lost(&self) -> Result<(), Error> {
        if self.has_just_lost_statement() {
            self.client().batch_execute("ROLLBACK").await?;
        }
        Ok(())
    }

    /// Continues after a lost statement, once its transaction has been rolled back.
    pub(crate) fn resume(&self) {
        self.prepared.has_just_lost.set(false);
        self.committing.set(None);
    }

    /// Records the process that runs the current transaction.
    ///
    /// Fails if unchecked statements were prepared in another one, because their names may mean
    /// something else here.
    pub(crate) fn check_backend(&mut self, pid: i32) -> Result<(), Failure> {
        if self.connection.first_pid != Some(pid) {
            // Any subscriptions are in the other process.
            self.connection.first_pid = None;
            self.connection.channels().clear();
        }

        self.prepared.transactions = self.prepared.transactions.saturating_add(1);
        if self.connection.announced_pid == Some(pid) {
            return Ok(());
        }

        self.settings.is_pooled.store(true, Relaxed);
        if !self.depends_on_process() {
            return Ok(());
        }

        let message = "a connection pooler moved the session to another server process";
        Err(StoreError::unavailable(message).reachable().into())
    }

    fn depends_on_process(&self) -> bool {
        let is_direct = |named: &Named| matches!(named, Named::Direct(_));
        !self.has_lost_statement() && self.prepared.by_text.borrow().values().any(is_direct)
    }

    fn has_lost_statement(&self) -> bool {
        self.settings.has_lost_statement.load(Relaxed)
    }

    fn should_prepare(&self) -> bool {
        let is_allowed = match self.settings.connector.config().preparing {
            Preparing::Never => false,
            Preparing::IfSupported if !self.connection.pooler_keeps_statements => {
                !self.settings.is_pooled()
            }
            Preparing::IfSupported | Preparing::Always => !self.has_lost_statement(),
        };
        is_allowed && self.prepared.transactions >= WARM_UP_TRANSACTIONS
    }

    async fn run<T>(
        &self,
        sql: &Preparable,
        parameters: &Parameters<'_>,
        prepared: impl AsyncFnOnce(Statement, &Parameters<'_>) -> Result<T, Error>,
        unprepared: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // After a loss they are kept unused, because closing each would take a turn in the pool.
        let named = if self.has_lost_statement() {
            None
        } else {
            self.prepared.by_text.borrow().get(sql.text()).cloned()
        };
        let is_checked = matches!(named, Some(Named::Pooled(..)));

        let result = match named {
            Some(Named::Direct(statement)) => prepared(statement, parameters).await,
            Some(Named::Pooled(statement, digest)) => {
                let with_digest = [parameters, &[(&digest, Type::INT8)]].concat();
                prepared(statement, &with_digest).await
            }
            None if self.should_prepare() => {
                let (result, preparation) =
                    join(unprepared, Box::pin(self.prepare(sql, parameters))).await;
                match (result, preparation) {
                    (Ok(value), Ok(())) => Ok(value),
                    (Err(error), _) | (_, Err(error)) => Err(error),
                }
            }
            None => unprepared.await,
        };

        if let Err(error) = &result {
            self.note_error(error, is_checked);
        }
        result
    }

    async fn prepare(&self, sql: &Preparable, parameters: &Parameters<'_>) -> Result<(), Error> {
        let mut types: Vec<_> = parameters.iter().map(|(_, type_)| type_.clone()).collect();

        let named = if self.settings.is_pooled() {
            types.push(Type::INT8);
            let text = sql.checked_text(types.len());
            Named::Pooled(self.client().prepare_typed(&text, &types).await?, sql.digest())
        } else {
            Named::Direct(self.client().prepare_typed(sql.text(), &types).await?)
        };

        self.prepared.by_text.borrow_mut().insert(sql.text().to_owned(), named);
        Ok(())
    }

    /// Learns what the error of a statement reveals about a pooler.
    fn note_error(&self, error: &Error, is_checked: bool) {
        let is_wrong_name = shows_shared_session(error);
        if is_wrong_name {
            self.settings.is_pooled.store(true, Relaxed);
        }

        // PgBouncer reports its own errors, such as a full pool, as protocol violations too. They
        // end the connection, and so say nothing about the statement or its outcome.
        let is_wrong_digest = is_checked && rejects_parameter(error);
        let is_lost = (is_wrong_name || is_wrong_digest) && is_from_backend(error);
        if !is_lost || self.has_lost_statement() {
            return;
        }

        self.prepared.has_just_lost.set(true);
        self.settings.has_lost_statement.store(true, Relaxed);

        let store = self.settings.connector.config();
        if store.preparing == Preparing::Always
            && warn_once::record("postgres::pooler", &store.to_string())
        {
            // The command line shows this target by default.
            tracing::warn!(
                target: "fencelock_postgres::pooler",
                %store,
                "the pooler does not keep track of prepared statements, so this client has stopped \
                 using them; remove prepared_statements from the URL, or use PgBouncer 1.22 or \
                 newer with max_prepared_statements above zero"
            );
        }
    }
}

fn redacted<'a>(parameters: &'a Parameters<'_>) -> impl ExactSizeIterator<Item = Redacted<'a>> {
    parameters.iter().map(|(value, _)| Redacted(*value))
}

/// Keeps a parameter, which may contain tokens, out of the driver's debug log.
struct Redacted<'a>(&'a (dyn ToSql + Sync));

impl fmt::Debug for Redacted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

impl ToSql for Redacted<'_> {
    fn to_sql(
        &self,
        type_: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Send + Sync>> {
        self.0.to_sql_checked(type_, out)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// Returns whether a statement's name was unknown, in use, or that of a statement with other
/// parameters.
fn shows_shared_session(error: &Error) -> bool {
    const CODES: [SqlState; 3] = [
        SqlState::INVALID_SQL_STATEMENT_NAME,
        SqlState::DUPLICATE_PSTATEMENT,
        SqlState::PROTOCOL_VIOLATION,
    ];
    error.code().is_some_and(|code| CODES.contains(code))
}

/// Returns whether a value was invalid, as a wrong digest is, or a value for another statement.
fn rejects_parameter(error: &Error) -> bool {
    // The statements themselves divide by zero, to undo a write.
    let is_data_exception = |code: &SqlState| code.code().starts_with("22");
    error.code().is_some_and(|code| is_data_exception(code) && *code != SqlState::DIVISION_BY_ZERO)
}

/// Returns whether the server itself failed the statement, which rolls its transaction back.
fn is_from_backend(error: &Error) -> bool {
    // The server names the function that raised each error, and a pooler has none to name.
    error.as_db_error().is_some_and(|reply| {
        reply.parsed_severity() == Some(Severity::Error) && reply.routine().is_some()
    })
}
