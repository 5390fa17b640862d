//! Background work on an open connection: heartbeats and re-authentication.
//!
//! These tasks hold a weak reference while they sleep, and end with the connection.

use std::{sync::Weak, time::Duration};

use fencelock_core::Moment;
use fencelock_store::rt;
use redis::Value;

use super::Session;
use crate::{
    config::{
        credentials::Credentials,
        url::{Network, RedisUrl},
    },
    error,
    protocol::command::Command,
};

/// Outlasts a server stall of two seconds.
const REPLY_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Lets the I/O task read a reply that arrived while this process was paused.
const CATCH_UP: Duration = Duration::from_millis(100);
/// The range of pauses while a provider fails or returns credentials that are already due.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Retires a connection with subscribers once it stops replying, so that they resubscribe.
///
/// This also keeps the count of replicas current for waiters that send no request.
pub(super) async fn heartbeat(session: Weak<Session>, network: Network) {
    let interval = network.health_check_interval;
    let mut pause = interval;

    loop {
        rt::sleep(pause).await;
        let Some(session) = session.upgrade().filter(|session| !session.has_ended()) else {
            return;
        };

        let quiet = session.quiet_for();
        pause = if quiet <= interval { interval - quiet } else { interval };
        let must_recount = session.is_recount_due();
        let is_due = quiet >= interval || must_recount;
        if !is_due || session.subscribers().is_empty() {
            continue;
        }

        let probe = async {
            if must_recount {
                session.recount().await;
            } else {
                session.ping().await;
            }
        };
        let timeout = reply_timeout(&network);
        if rt::timeout(timeout, probe).await.is_none() {
            rt::sleep(CATCH_UP).await;
            if session.quiet_for() >= timeout {
                session.retire();
                return;
            }
        }
    }
}

/// Sends new credentials whenever the current ones are due, starting at `due`.
pub(super) async fn reauthenticate(session: Weak<Session>, url: RedisUrl, mut due: Moment) {
    let Some(provider) = &url.provider else { return };
    let mut pause = PAUSE_MIN;
    let mut has_failed = false;

    loop {
        let left = due.saturating_since(rt::boottime_now());
        // Back off while the refresh stays due, as it does after a failure.
        pause = if left > PAUSE_MIN { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
        rt::sleep(left.max(pause)).await;

        let fetched = match provider.cached() {
            Some(cached) if !has_failed => Ok(cached),
            _ => provider.lookup().fresh().await,
        };
        let Some(session) = session.upgrade().filter(|session| !session.has_ended()) else {
            return;
        };

        let result = match fetched {
            Ok(credentials) => authenticate(&session, &url, credentials).await,
            Err(error) => Err(error),
        };
        has_failed = result.is_err();
        match result {
            Ok(Some(next)) => due = next,
            Ok(None) => return,
            // A failed `AUTH` leaves the connection authenticated as before.
            Err(error) => tracing::warn!(store = %url, error, "failed to refresh the credentials"),
        }
    }
}

/// Sends `AUTH` and returns when to do so again.
async fn authenticate(
    session: &Session,
    url: &RedisUrl,
    credentials: Credentials,
) -> Result<Option<Moment>, String> {
    let user = credentials.user.as_deref().or(url.user.as_deref()).unwrap_or("default");
    let reply = session.send(Command::new("AUTH").arg(user).arg(credentials.password.reveal()));

    match rt::timeout(reply_timeout(&url.network), reply).await {
        Some(Ok(Value::ServerError(refused))) => {
            let text = refused.details().unwrap_or_default();
            let (code, _) = error::unwrap_login_error(refused.code(), text);
            let failure = error::from_server(code, "", "the server");
            Err(failure.of_login_with(&credentials.password).message)
        }
        Some(Ok(_)) => Ok(credentials.refresh_at),
        Some(Err(_)) | None => Err("the server did not reply".to_owned()),
    }
}

fn reply_timeout(network: &Network) -> Duration {
    network.request_timeout.unwrap_or_default().max(REPLY_TIMEOUT)
}
