//! Sends a write together with its commit, and decides whether that was durable.

use fencelock_store::StoreError;
use futures_util::future::join;
use tokio_postgres::{AsyncMessage, Error, error::Severity};

use crate::{
    sql::session::{Failure, Session},
    table::rows::Changes,
};

/// The server's functions that warn of an approaching wraparound, at each write. Unlike the text of
/// a warning they are not translated, and its code is the same as that of a cancelled commit.
const HARMLESS_SOURCES: [&str; 2] = ["GetNewTransactionId", "GetNewMultiXactId"];

/// Runs `write` and commits, in one round trip.
pub(super) async fn after<T>(
    session: &Session,
    changes: &Changes,
    write: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    // The role may have weakened the setting. Only `remote_apply` is stronger than `on`.
    let level = if !changes.must_be_durable {
        "off"
    } else if session.commit_level == "remote_apply" {
        "remote_apply"
    } else {
        "on"
    };
    let commit = format!("SET LOCAL synchronous_commit = {level}; COMMIT");

    let (written, committed) = join(write, session.client().batch_execute(&commit)).await;
    // After an error, the server rejects the `SET` and so never reaches the `COMMIT`.
    session.roll_back_if_lost().await?;
    let written = written?;
    committed?;

    session.committing.set(None);
    Ok(written)
}

/// Fails if the wait for the synchronous replicas was cancelled, which the server reports as a
/// success with a warning.
pub(super) fn check_durable(session: &mut Session, changes: &Changes) -> Result<(), Failure> {
    let Some(warning) = take_warning(session) else { return Ok(()) };
    if !changes.must_be_durable {
        return Ok(());
    }

    let message = format!("PostgreSQL did not confirm that the commit is durable: {warning}");
    Err(StoreError::unknown(message).reachable().into())
}

/// Discards the messages received so far, and returns the last warning that may concern a commit.
pub(super) fn take_warning(session: &mut Session) -> Option<String> {
    let mut warning = None;
    while let Ok(message) = session.connection.messages.try_recv() {
        let AsyncMessage::Notice(notice) = message else { continue };

        let is_harmless = notice.routine().is_some_and(|source| HARMLESS_SOURCES.contains(&source));
        if notice.parsed_severity() == Some(Severity::Warning) && !is_harmless {
            warning = Some(notice.message().to_owned());
        }
    }
    warning
}
