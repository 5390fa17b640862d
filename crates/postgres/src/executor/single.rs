//! Acquires, renews or releases an uncontended lock in one round trip.
//!
//! The rules run on the row as this client last saw it, at an estimate of the server's time. One
//! conditional statement then writes the result. It applies only if
//!
//! - the row is unchanged, and
//! - the server's time is at the estimate or slightly after it. Nothing in the row expires in that
//!   range, so the rules would decide the same at any time in it.
//!
//! A lease then counts from the estimate, so the reply deducts the difference. In any other case
//! the row keeps its contents, and the request runs in a transaction. A statement that loses a race
//! has still locked the row, so its commit is a real one and can wait for a synchronous replica.

use std::{collections::HashMap, time::Duration};

use fencelock_core::{Acquired, Moment, Renewed, StoreTime};
use fencelock_store::{Reply, rt, transactional::Call};
use futures_util::future::join;
use tokio_postgres::{Error, Row, error::Severity, types::Type};

use super::{
    commit,
    job::{Answer, Job, Operation},
};
use crate::{
    sql::session::{Backend, Failure, Session},
    table::rows::{self, Changes},
};

/// A lease must outlast the uncertainty of the time by this factor, which bounds the deduction.
const SHORTEST_LEASE: u32 = 20;

/// Returns the reply, or `None` if the job had no effect and needs a transaction.
pub(super) async fn run(
    session: &mut Session,
    Job { work, responder }: &Job<Operation>,
) -> Result<Option<Reply<Answer>>, Failure> {
    let [name] = &*work.names else { return Ok(None) };
    if !matches!(*responder.call, Call::Acquire(_) | Call::Renew(_) | Call::Release(_)) {
        return Ok(None);
    }

    let round_trip = session.round_trip.max(session.last_round_trip.get());
    let Some((earliest, slack)) = session.server_clock.range(rt::monotonic_now(), round_trip)
    else {
        return Ok(None);
    };
    let manual_time = session.settings.manual_time().map(rows::store_time);
    let mut rows = session.rows_at(manual_time.unwrap_or(earliest));
    if work.exact_from.is_some_and(|from| from <= rows.now.lease.saturating_add(slack)) {
        return Ok(None);
    }

    let horizon = rows.now.lease.saturating_add(slack * SHORTEST_LEASE);
    let is_known = session.known.take(name, &mut rows);
    if !is_known || rows.has_expiry_by(horizon) {
        return Ok(None);
    }

    rows.locked.insert(name.clone());
    let mut answer = (work.apply)(&mut rows);
    let changes = rows.changes();

    // Without a write, nothing would check the prediction. A waiter needs the exact time.
    let is_suitable = !changes.names.is_empty()
        && rows.table.waiting(name) == 0
        && rows.take_wakeups().is_empty()
        && !rows.has_expiry_by(horizon);
    if !is_suitable || !responder.claim(session.settings.clock.now()) {
        return Ok(None);
    }

    commit::take_warning(session);
    let range = [earliest, earliest.saturating_add(slack)];
    let sent = rt::monotonic_now();
    let attempt = write(session, &changes, range).await;

    if attempt.is_unwritten {
        responder.status.unclaim();
    }
    let is_committed = matches!(attempt.result, Ok(Some(_)));
    if !is_committed {
        session.note_round_trip(rt::monotonic_now().saturating_since(sent));
    }
    let Some((row, received)) = attempt.result? else {
        session.server_clock.forget();
        return Ok(None);
    };

    commit::check_durable(session, &changes)?;
    note_server(session, &row, sent, received)?;
    let version = row.try_get("version")?;
    let versions = HashMap::from([(name.as_bytes(), version)]);
    session.known.update(&rows, &changes, &versions);

    let executed = session.rows(&row)?;
    let lag = executed.now.lease.saturating_since(rows.now.lease);
    deduct(&mut answer, lag);
    Ok(Some(session.reply(answer, &executed)))
}

/// Records the server's process, run and time from the result of a write.
fn note_server(
    session: &mut Session,
    row: &Row,
    sent: Moment,
    received: Moment,
) -> Result<(), Failure> {
    session.check_backend(row.try_get("pid")?)?;
    session.note_boot(row)?;

    let time = rows::store_time(row.try_get("clock")?);
    session.server_clock.note(time, received);
    session.note_round_trip(received.saturating_since(sent));
    Ok(())
}

/// What became of a write.
struct Attempt {
    /// The returned row and its time of arrival, or `None` if a condition of the write did not hold.
    result: Result<Option<(Row, Moment)>, Error>,
    /// Whether the contents of the row are certainly unchanged, which an error may leave unknown.
    is_unwritten: bool,
}

/// Sends the whole transaction at once.
async fn write(session: &Session, changes: &Changes, range: [StoreTime; 2]) -> Attempt {
    let [from, to] = range.map(rows::timestamp);
    let pid = session.prepared_in();
    let mut parameters = changes.columns();
    parameters.extend([
        (&changes.versions[0] as _, Type::BYTEA),
        (&from as _, Type::TIMESTAMPTZ),
        (&to as _, Type::TIMESTAMPTZ),
        (&session.commit_level as _, Type::TEXT),
        (&pid as _, Type::INT4),
    ]);

    let mut is_unwritten = false;
    let write = async {
        let result = session.query(&session.settings.sql.write_one, &parameters).await;
        is_unwritten = had_no_effect(&result);

        let mut written = result?;
        let Some(row) = written.pop() else { return Ok(None) };
        let backend = Backend { pid: row.try_get("pid")?, started: row.try_get("started")? };
        session.committing.set(Some(backend));
        Ok(Some((row, rt::monotonic_now())))
    };

    let begin = session.begin_prepared();
    let (begun, row) =
        join(session.client().batch_execute(&begin), commit::after(session, changes, write)).await;
    Attempt { result: begun.and(row), is_unwritten }
}

/// Returns whether the result of a write proves that it changed nothing.
fn had_no_effect(result: &Result<Vec<Row>, Error>) -> bool {
    match result {
        Ok(rows) => rows.is_empty(),
        Err(error) => {
            // Anything worse than `ERROR` ends the session, perhaps after the commit.
            let severity = error.as_db_error().and_then(|reply| reply.parsed_severity());
            severity == Some(Severity::Error)
        }
    }
}

/// Corrects the remaining time in an answer that was computed `lag` before the write.
fn deduct(answer: &mut Answer, lag: Duration) {
    if let Some(Acquired::Granted(grant)) = answer.downcast_mut() {
        grant.remaining = grant.remaining.saturating_sub(lag);
    }

    if let Some(renewals) = answer.downcast_mut::<Vec<Renewed>>()
        && let [Renewed::Extended { remaining, .. }] = renewals.as_mut_slice()
    {
        *remaining = remaining.saturating_sub(lag);
    }
}
