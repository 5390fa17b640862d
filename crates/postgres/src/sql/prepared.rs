//! Runs the statements of a lock transaction, and prepares them if the connection is direct.
//!
//! Parsing and planning cost more than the rest of a transaction. Behind a pooler they must be
//! repeated, because the next transaction may run in another backend.
//!
//! A pooler usually announces a process ID of its own at login, so a connection counts as direct
//! while its transactions run in the announced process. If that proves wrong, the transaction is
//! abandoned and the store never prepares again.

use std::{cell::RefCell, collections::HashMap, fmt, sync::atomic::Ordering::Relaxed};

use bytes::BytesMut;
use fencelock_store::StoreError;
use futures_util::{TryStreamExt, future::join};
use tokio_postgres::{
    Error, Row, Statement,
    error::SqlState,
    types::{IsNull, ToSql, Type, to_sql_checked},
};

use super::session::{Failure, Session};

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
    by_text: RefCell<HashMap<String, Statement>>,
    /// The number of transactions that ran in the announced process.
    direct_transactions: u32,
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
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Result<Vec<Row>, Error> {
        let prepared = async |statement| {
            let rows = self.client().query_raw(&statement, redacted(parameters)).await?;
            rows.try_collect().await
        };
        self.run(sql, parameters, prepared, self.client().query_typed(sql, parameters)).await
    }

    /// Returns the process in which the prepared statements exist, if there are any.
    pub(crate) fn prepared_in(&self) -> Option<i32> {
        if self.prepared.by_text.borrow().is_empty() {
            return None;
        }
        self.connection.announced_pid
    }

    /// Works like [`query`](Self::query), but returns the number of affected rows.
    pub(crate) async fn execute(
        &self,
        sql: &str,
        parameters: &Parameters<'_>,
    ) -> Result<u64, Error> {
        let prepared =
            async |statement| self.client().execute_raw(&statement, redacted(parameters)).await;
        self.run(sql, parameters, prepared, self.client().execute_typed(sql, parameters)).await
    }

    /// Records the process that runs the current transaction.
    ///
    /// Fails if statements were prepared in another one, because their names may mean something
    /// else here.
    pub(crate) fn check_backend(&mut self, pid: i32) -> Result<(), Failure> {
        if self.connection.first_pid != Some(pid) {
            // Any subscriptions are in the other process.
            self.connection.first_pid = None;
            self.connection.channels().clear();
        }

        let Prepared { by_text, direct_transactions } = &mut self.prepared;
        if self.connection.announced_pid == Some(pid) {
            *direct_transactions = direct_transactions.saturating_add(1);
            return Ok(());
        }

        self.settings.is_pooled.store(true, Relaxed);
        if by_text.get_mut().is_empty() {
            return Ok(());
        }

        let message = "a connection pooler moved the session to another server process";
        Err(StoreError::unavailable(message).reachable().into())
    }

    fn should_prepare(&self) -> bool {
        self.prepared.direct_transactions >= WARM_UP_TRANSACTIONS && !self.settings.is_pooled()
    }

    async fn run<T>(
        &self,
        sql: &str,
        parameters: &Parameters<'_>,
        prepared: impl AsyncFnOnce(Statement) -> Result<T, Error>,
        unprepared: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let statement = self.prepared.by_text.borrow().get(sql).cloned();
        let result = match statement {
            Some(statement) => prepared(statement).await,
            None if self.should_prepare() => {
                let (result, preparation) = join(unprepared, self.prepare(sql, parameters)).await;
                match (result, preparation) {
                    (Ok(value), Ok(())) => Ok(value),
                    (Err(error), _) | (_, Err(error)) => Err(error),
                }
            }
            None => unprepared.await,
        };

        if result.as_ref().is_err_and(shows_shared_session) {
            self.settings.is_pooled.store(true, Relaxed);
        }
        result
    }

    async fn prepare(&self, sql: &str, parameters: &Parameters<'_>) -> Result<(), Error> {
        let types: Vec<_> = parameters.iter().map(|(_, type_)| type_.clone()).collect();
        let statement = self.client().prepare_typed(sql, &types).await?;
        self.prepared.by_text.borrow_mut().insert(sql.to_owned(), statement);
        Ok(())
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
