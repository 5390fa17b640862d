//! Applies a batch of operations in one transaction of two round trips.
//!
//! 1. Begin, lock the rows in the order of their names, and read them with the server's time.
//! 2. Apply the rules in memory, write the rows that changed, and commit.
//!
//! Wakeups follow in a third round trip, if there are any.

use std::collections::BTreeSet;

use fencelock_core::{ListenerId, LockName};
use fencelock_store::{Outcome, Reply, StoreError, StoreErrorKind, rt, transactional::Call};
use futures_util::future::{join, join3};
use tokio_postgres::{AsyncMessage, Row, error::Severity, types::Type};

use super::job::{Answer, Job, Operation};
use crate::{
    sql::{
        notify,
        session::{Backend, Failure, Session},
    },
    table::rows::{Changes, Rows},
};

/// The names that a batch uses.
#[derive(Default)]
pub(crate) struct Scope {
    pub(crate) written: BTreeSet<LockName>,
    read: BTreeSet<LockName>,
}

impl Scope {
    /// Collects the names of `batch`, except those that are written and cannot be locked.
    pub(crate) fn of(batch: &[Job<Operation>], is_stuck: impl Fn(&LockName) -> bool) -> Self {
        let mut scope = Self::default();
        for job in batch {
            let names = job.work.names.iter().cloned();
            match *job.ticket.call {
                Call::Read => scope.read.extend(names),
                _ => scope.written.extend(names.filter(|name| !is_stuck(name))),
            }
        }
        scope
    }
}

/// The result of a transaction.
pub(crate) struct Committed {
    /// One reply for each job, or `None` if its caller gave up first.
    pub(crate) replies: Vec<Option<Reply<Answer>>>,
    /// The number of rows that the transaction added to the table.
    pub(crate) new_rows: usize,
}

pub(crate) async fn run(
    session: &mut Session,
    batch: &[Job<Operation>],
    scope: &Scope,
) -> Result<Committed, Failure> {
    if !session.has_table {
        let catalog = session.catalog().await?;
        if !catalog.has_table {
            // Create the table only if a trial on empty rows leaves something to store.
            let mut rows = session.rows(&catalog.row)?;
            rows.locked.clone_from(&scope.written);
            let replies =
                batch.iter().map(|job| Some(session.reply((job.work.apply)(&mut rows), &rows)));
            let replies = replies.collect();
            if rows.is_empty() {
                return Ok(Committed { replies, new_rows: 0 });
            }
            session.create_table().await?;
        }
    }
    let (mut rows, first) = read(session, scope).await?;
    let replies = apply(session, batch, &mut rows);
    if scope.written.is_empty() {
        return Ok(Committed { replies, new_rows: 0 });
    }
    commit(session, &rows.changes(), &first).await?;
    // Notify before replying, because the caller's process may exit as soon as it has the reply.
    notify::wake(session, &rows.take_wakeups()).await;
    Ok(Committed { replies, new_rows: rows.count_empty() })
}

/// Locks and reads the rows. Also returns the first result, which describes the transaction.
async fn read(session: &mut Session, scope: &Scope) -> Result<(Rows, Row), Failure> {
    let (client, sql) = (session.client(), &session.settings.sql);
    let written: Vec<_> = scope.written.iter().map(LockName::as_bytes).collect();
    let all: Vec<_> = scope.written.union(&scope.read).map(LockName::as_bytes).collect();
    let (written, all) = ([(&written as _, Type::BYTEA_ARRAY)], [(&all as _, Type::BYTEA_ARRAY)]);
    let sent = rt::monotonic_now();
    let results = if scope.written.is_empty() {
        session.without_flush(client.query_typed(&sql.read, &all)).await?
    } else {
        // The driver sends each statement when its future is first polled.
        let begin = session.begin_prepared();
        let (lock, read) = (session.execute(&sql.lock, &written), session.query(&sql.read, &all));
        let (begun, locked, results) = join3(client.batch_execute(&begin), lock, read).await;
        begun.and(locked).and(results)?
    };
    let first = results.first().cloned().ok_or_else(|| hidden_rows(session))?;
    session.note_round_trip(sent);
    session.check_backend(first.try_get("pid")?)?;
    let mut rows = session.rows(&first)?;
    for row in &results {
        rows.load(row)?;
        for key in row.try_get::<_, Vec<i64>>("gone")? {
            rows.set_gone(ListenerId::from_u64(key.cast_unsigned()));
        }
    }
    if !scope.written.iter().all(|name| rows.contains(name)) {
        return Err(hidden_rows(session));
    }
    rows.locked.clone_from(&scope.written);
    session.note_boot(&first)?;
    Ok((rows, first))
}

fn apply(
    session: &Session,
    batch: &[Job<Operation>],
    rows: &mut Rows,
) -> Vec<Option<Reply<Answer>>> {
    // The wait for the rows may have outlasted a deadline.
    let now = session.settings.clock.now();
    let apply = |job: &Job<Operation>| {
        let is_wanted = !job.ticket.is_abandoned(now) && job.ticket.status.claim();
        is_wanted.then(|| session.reply((job.work.apply)(rows), rows))
    };
    batch.iter().map(apply).collect()
}

async fn commit(session: &mut Session, changes: &Changes, first: &Row) -> Result<(), Failure> {
    if changes.names.is_empty() {
        return Ok(session.client().batch_execute("ROLLBACK").await?);
    }
    // The role may have weakened the setting. Only `remote_apply` is stronger than `on`.
    let level = match (changes.must_be_durable, first.try_get("level")?) {
        (false, _) => "off",
        (true, "remote_apply") => "remote_apply",
        (true, _) => "on",
    };
    let backend = Backend { pid: first.try_get("pid")?, started: first.try_get("started")? };
    let parameters = [
        (&changes.names as _, Type::BYTEA_ARRAY),
        (&changes.holders as _, Type::BYTEA_ARRAY),
        (&changes.fencing_tokens as _, Type::INT8_ARRAY),
        (&changes.expiries as _, Type::TIMESTAMPTZ_ARRAY),
        (&changes.deletions as _, Type::TIMESTAMPTZ_ARRAY),
        (&changes.records as _, Type::BYTEA_ARRAY),
        (&changes.queues as _, Type::BYTEA_ARRAY),
        (&changes.listeners as _, Type::TEXT_ARRAY),
        (&backend.started as _, Type::TIMESTAMPTZ),
    ];
    take_warning(session);
    session.committing = Some(backend);
    let (client, commit) =
        (session.client(), format!("SET LOCAL synchronous_commit = {level}; COMMIT"));
    let write = session.execute(&session.settings.sql.write, &parameters);
    let (written, committed) = join(write, client.batch_execute(&commit)).await;
    let written = written.and_then(|count| committed.map(|()| count))?;
    session.committing = None;
    if usize::try_from(written) != Ok(changes.names.len()) {
        return Err(hidden_rows(session));
    }
    // A cancelled wait for the synchronous replicas is reported as a success with a warning.
    match take_warning(session).filter(|_| changes.must_be_durable) {
        None => Ok(()),
        Some(warning) => {
            let message =
                format!("PostgreSQL did not confirm that the commit is durable: {warning}");
            Err(StoreError::unknown(message).reachable().into())
        }
    }
}

/// Discards the messages received so far, and returns the last warning among them.
fn take_warning(session: &mut Session) -> Option<String> {
    let messages = std::iter::from_fn(|| session.connection.messages.try_recv().ok());
    let warnings = messages.filter_map(|message| match message {
        AsyncMessage::Notice(notice) if notice.parsed_severity() == Some(Severity::Warning) => {
            Some(notice.message().to_owned())
        }
        _ => None,
    });
    warnings.last()
}

fn hidden_rows(session: &Session) -> Failure {
    let message = format!(
        "a transaction on {} did not see or write all of its rows; remove any trigger or row \
         security policy from the table, and use a pooler only in session or transaction mode",
        session.settings.sql.table
    );
    StoreError::new(StoreErrorKind::Protocol, Outcome::NotDone, message).into()
}
