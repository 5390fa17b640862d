//! Sends wakeups with `NOTIFY`, and reads them back.
//!
//! Each listener has its own channel. A payload is a list of hexadecimal
//! [messages](fencelock_store::transactional::message), separated by spaces.

use std::{collections::BTreeMap, time::Duration};

use fencelock_core::{ListenerId, Wakeup};
use fencelock_store::{
    rt::{self, sync::mpsc},
    transactional::message,
};
use tokio_postgres::{Error, error::SqlState, types::Type};

use super::session::{LOCK_TIMEOUT, Session};
use crate::{connect::Connection, table::rows::advisory_key};

/// Another application's commit can keep the server's notification lock indefinitely. Wakeups are
/// only hints, so they are dropped before that delays the replies beyond their deadlines.
const NOTIFY: &str =
    "SELECT set_config('lock_timeout', $3, true), pg_notify(unnest($1), unnest($2))";
/// How long nothing is sent after a wait for that lock has timed out.
const MUTE_TIME: Duration = Duration::from_secs(2);
const CHANNEL_PREFIX: &str = "fencelock_";
/// The server limits a payload to 8,000 bytes, and a message takes up to 125.
const MESSAGES_PER_PAYLOAD: usize = 60;

pub(crate) fn channel(listener: ListenerId) -> String {
    format!("{CHANNEL_PREFIX}{listener}")
}

/// Forwards the payloads for `listener`, and marks it as alive until the connection ends.
///
/// This leaves state in the session, so the connection must not be pooled by transaction.
pub(crate) async fn subscribe(
    connection: &Connection,
    listener: ListenerId,
    payloads: mpsc::UnboundedSender<String>,
) -> Result<(), Error> {
    let channel = channel(listener);
    let key = advisory_key(listener);

    // The server would otherwise end a waiter's idle connection, and with it its place in the queue.
    let sql = format!(
        "SET LOCAL statement_timeout = 0; SELECT pg_advisory_lock('{key}'::bigint), \
         CASE WHEN current_setting('idle_session_timeout', true) <> '0' \
         THEN set_config('idle_session_timeout', '0', false) END; LISTEN {channel}"
    );
    connection.client.batch_execute(&sql).await?;
    connection.channels().insert(channel, payloads);
    Ok(())
}

pub(crate) async fn unsubscribe(
    connection: &Connection,
    listener: ListenerId,
) -> Result<(), Error> {
    let channel = channel(listener);
    if connection.channels().remove(&channel).is_none() {
        return Ok(());
    }

    let key = advisory_key(listener);
    let sql = format!("SELECT pg_advisory_unlock('{key}'::bigint); UNLISTEN {channel}");
    connection.client.batch_execute(&sql).await
}

/// Sends the wakeups of a transaction that has committed. Those for this connection need no round trip.
///
/// `NOTIFY` takes a server-wide lock while it commits. Inside the transaction, it would hold that
/// lock during the wait for the disk and the replicas.
pub(crate) async fn wake(session: &mut Session, wakeups: &[(ListenerId, Wakeup)]) {
    let mut messages = BTreeMap::<_, Vec<_>>::new();
    for (listener, wakeup) in wakeups {
        messages.entry(*listener).or_default().extend(encode(wakeup));
    }

    let mut channels = Vec::new();
    let mut payloads = Vec::new();
    for (listener, messages) in messages {
        if let Some(own) = session.connection.channels().get(&channel(listener)) {
            let _ = own.send(messages.join(" "));
            continue;
        }
        for chunk in messages.chunks(MESSAGES_PER_PAYLOAD) {
            channels.push(channel(listener));
            payloads.push(chunk.join(" "));
        }
    }

    if !channels.is_empty()
        && let Err(error) = send(session, &channels, &payloads).await
    {
        tracing::debug!(%error, "failed to send wakeups");
    }
}

/// Sends each payload to its channel. Returns `false` if another transaction blocks notifications.
pub(crate) async fn send(
    session: &mut Session,
    channels: &[String],
    payloads: &[String],
) -> Result<bool, Error> {
    if rt::monotonic_now() < session.muted_until {
        return Ok(false);
    }

    let timeout = LOCK_TIMEOUT.as_millis().to_string();
    let parameters = [
        (&channels as _, Type::TEXT_ARRAY),
        (&payloads as _, Type::TEXT_ARRAY),
        (&timeout as _, Type::TEXT),
    ];

    match session.client().execute_typed(NOTIFY, &parameters).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE) => {
            tracing::debug!("another transaction blocks notifications; dropping wakeups");
            session.muted_until = rt::monotonic_now().saturating_add(MUTE_TIME);
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

fn encode(wakeup: &Wakeup) -> Option<String> {
    message::encode(wakeup).map(hex::encode)
}

/// Returns the wakeups in a payload, ignoring anything else.
pub(crate) fn decode(payload: &str) -> impl Iterator<Item = Wakeup> {
    payload.split(' ').filter_map(decode_one)
}

fn decode_one(text: &str) -> Option<Wakeup> {
    let bytes = hex::decode(text).ok()?;
    message::decode(&bytes)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use fencelock_core::{HandOff, StoreTime, Token};

    use super::*;

    #[test]
    fn a_full_payload_fits_and_round_trips() {
        let (token, time) = (Token::from_bytes([0xab; 16]), StoreTime::from_micros(5));
        let longest = Wakeup::Granted(HandOff::new(token, time, time, Duration::from_secs(1)));
        let payload = vec![encode(&longest).expect("an encoding"); MESSAGES_PER_PAYLOAD].join(" ");
        assert!(payload.len() < 8_000);
        assert_eq!(decode(&payload).collect::<Vec<_>>(), [longest; MESSAGES_PER_PAYLOAD]);
    }

    #[test]
    fn other_payloads_are_ignored() {
        for payload in ["", " ", "0", "zz", "é0", "0174"] {
            assert_eq!(decode(payload).count(), 0, "{payload}");
        }
    }
}
