//! Classifies the errors of the driver and the server.

use std::{error::Error, fmt, io};

use fencelock_store::{
    Outcome, StoreError,
    StoreErrorKind::{self, Config as Invalid, Denied, Full, Protocol, Unavailable, Unsupported},
};
use tokio_postgres::error::DbError;

use crate::{config::Config, sys};

/// The kind of an error, and the words that follow the store's name.
type Class = (StoreErrorKind, &'static str);

/// A pooler accepts the login, and then queues each statement until a server connection is free.
pub(crate) const FULL_POOL: &str = "behind a pooler, the pool may be full";

const LOGIN: Class = (Denied, "rejected the login; check the user, the password and pg_hba.conf");
const NO_DATABASE: Class = (Invalid, "has no such database; create it, or correct the URL");
const NOT_NOW: Class = (Unavailable, "can't serve the request now");
const TOO_MANY: Class = (
    Unavailable,
    "has too many connections; raise the limit, use a pooler or queue fewer processes",
);
const MIXED_SET: Class = (
    Invalid,
    "is behind a pooler that rejects SET together with other statements; put this user in session \
     mode, or connect to the server directly",
);

/// How poolers report a connection limit. Their codes say nothing, because PgBouncer (08P01),
/// Supavisor (XX000) and pgcat (58000) use the same ones for a misspelt user. Odyssey and Pgpool-II
/// use the server's code, 53300.
const CONNECTION_LIMITS: &[&str] = &[
    // PgBouncer
    "no more connections allowed",
    "client connections exceeded",
    // Supavisor
    "max client connections reached",
    "max clients reached",
    // The server, quoted by a pooler
    "too many clients already",
    "too many connections for",
    "remaining connection slots are reserved",
];

/// How poolers report that no server connection became free in time.
const POOL_TIMEOUTS: &[&str] = &[
    // PgBouncer
    "query_wait_timeout",
    // Supavisor
    "unable to check out",
    // pgcat
    "could not get connection from the pool",
    // PgDog
    "checkout timeout",
    // RDS Proxy
    "timed-out waiting to acquire",
];

/// The cause of an error from [`crowded`].
#[derive(Debug)]
struct Crowded(String);

impl fmt::Display for Crowded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Crowded {}

/// Converts the error of a statement. A busy server or pool keeps every waiter waiting.
///
/// This does not apply to a login, which PgBouncer also queues while the server rejects its user or
/// database.
pub(crate) fn from_statement(config: &Config, error: tokio_postgres::Error) -> StoreError {
    let is_busy = error.as_db_error().is_some_and(is_busy);
    let error = from_driver(config, error);
    if is_busy { error.partial() } else { error }
}

/// Converts the driver's error, for a request that has not taken effect.
pub(crate) fn from_driver(config: &Config, error: tokio_postgres::Error) -> StoreError {
    if let Some(reply) = error.as_db_error() {
        // The reply's detail is omitted because it can quote a row, including a holder's token.
        let cause = format!("{} (SQLSTATE {})", reply.message(), reply.code().code());
        return match of_reply(reply) {
            TOO_MANY => crowded(config, cause),
            class if is_busy(reply) => classified(config, class, cause).reachable(),
            class => classified(config, class, cause).refused(),
        };
    }

    let summary = error.to_string();
    let is_broken =
        error.is_closed() || error.source().is_some_and(|cause| cause.is::<io::Error>());
    // The driver reveals the kind of these errors only through their text.
    let class = match (tls_error(&error), &*summary) {
        (Some(tls), _) => of_tls(tls),
        (_, "invalid configuration") => (Denied, sys::NO_PASSWORD),
        (_, "authentication error") => (
            Denied,
            "offers no acceptable way to log in; check channel_binding, sslmode and pg_hba.conf",
        ),
        _ if is_broken => (Unavailable, "can't be reached: the connection broke"),
        _ => (Protocol, "sent an unexpected reply"),
    };

    let cause = error.into_source().unwrap_or_else(|| summary.into());
    classified(config, class, cause)
}

/// Returns the error for a server that could not be contacted.
pub(crate) fn unreachable(config: &Config, cause: impl fmt::Display) -> StoreError {
    classified(config, (Unavailable, "can't be reached"), cause.to_string())
}

/// Returns the error for a server without a connection to spare. Every waiter keeps waiting.
pub(crate) fn crowded(config: &Config, cause: impl Into<String>) -> StoreError {
    classified(config, TOO_MANY, Crowded(cause.into())).partial()
}

/// Returns whether `error` came from [`crowded`].
pub(crate) fn is_crowded(error: &StoreError) -> bool {
    error.source().is_some_and(|cause| cause.is::<Crowded>())
}

/// Returns the text of `error`, followed by that of each cause.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        text = format!("{text}: {cause}");
        next = cause.source();
    }
    text
}

fn classified(
    config: &Config,
    (kind, text): Class,
    cause: impl Into<Box<dyn Error + Send + Sync>>,
) -> StoreError {
    StoreError::new(kind, Outcome::NotDone, format!("{config} {text}")).with_source(cause)
}

fn of_reply(reply: &DbError) -> Class {
    let code = reply.code().code();
    let category = code.get(..2).unwrap_or_default();
    let says = |text: &str| reply.message().contains(text);

    match (category, code) {
        ("28", _) => LOGIN,
        (_, "3D000") => NO_DATABASE,
        // PgBouncer uses one code for all its errors.
        (_, "08P01") if says("authentication failed") || says("no such user") => LOGIN,
        (_, "08P01") if says("SSL required") || says("login rejected") => LOGIN,
        (_, "08P01") if reply.message() == "not allowed" => LOGIN,
        (_, "08P01") if says("no such database") => NO_DATABASE,
        (_, "08P01") if says("unsupported startup parameter") => {
            (Invalid, "rejected a startup parameter; remove `options` and PGOPTIONS")
        }
        (_, "42501") => (Denied, "denied a privilege; grant it to this role"),
        (_, "3F000") => (Invalid, "has no such schema; create it, or correct the URL"),
        // PgDog reports this as a syntax error.
        (_, "42601") if says("cannot mix SET") => MIXED_SET,
        (_, "42601" | "42704" | "22023" | "55P02") if reply.severity() != "ERROR" => {
            (Invalid, "rejected a setting; check `options` and PGOPTIONS")
        }
        ("42", _) => (Invalid, "rejected a statement; check that Fencelock's table is unchanged"),
        (_, "53100" | "53200") => (Full, "is out of disk space or memory; free some"),
        (_, "53300") => TOO_MANY,
        ("08" | "58" | "XX", _) if says_any(reply, CONNECTION_LIMITS) => TOO_MANY,
        (_, "25006") => (Unavailable, "is read-only; list the primary in the URL"),
        ("0A", _) => (Unsupported, "lacks a feature that Fencelock needs"),
        ("08" | "25" | "40" | "53" | "55" | "57" | "58" | "72" | "XX", _) => NOT_NOW,
        // RDS Proxy does not document its codes.
        _ if says_any(reply, POOL_TIMEOUTS) => NOT_NOW,
        _ => (Protocol, "rejected the request"),
    }
}

/// Returns whether a statement failed only because of other clients' work.
fn is_busy(reply: &DbError) -> bool {
    // These are a serialization failure, a deadlock, a lock timeout and a statement timeout.
    matches!(reply.code().code(), "40001" | "40P01" | "55P03" | "57014")
        || says_any(reply, POOL_TIMEOUTS)
}

fn says_any(reply: &DbError, phrases: &[&str]) -> bool {
    let message = reply.message().to_ascii_lowercase();
    phrases.iter().any(|phrase| message.contains(phrase))
}

fn of_tls(error: &rustls::Error) -> Class {
    match error {
        rustls::Error::InvalidCertificate(_) => (
            Invalid,
            "has a certificate that cannot be verified; check sslrootcert and the host name",
        ),
        rustls::Error::AlertReceived(_) | rustls::Error::PeerIncompatible(_) => {
            (Denied, "rejected the TLS handshake; check sslcert and the protocol versions")
        }
        _ => (Unavailable, "can't be reached: TLS failed"),
    }
}

/// Returns whether the server itself refused a connection, so that another password may help.
pub(crate) fn is_rejected_login(error: &StoreError) -> bool {
    (error.kind() == Denied && error.is_reachable()) || error.is_login_rejected()
}

/// Returns whether a server or pooler has checked a login's password and found it wrong.
pub(crate) fn is_rejected_password(error: &tokio_postgres::Error) -> bool {
    // PgBouncer, and methods such as LDAP and PAM, have no code of their own for this.
    error.as_db_error().is_some_and(|reply| {
        reply.code().code() == "28P01" || reply.message().contains("authentication failed")
    })
}

/// Returns whether a login failed in TLS itself or for lack of a `pg_hba.conf` line.
pub(crate) fn depends_on_tls(error: &tokio_postgres::Error) -> bool {
    match error.as_db_error() {
        Some(reply) => reply.code().code() == "28000" || reply.message() == "SSL required",
        None => tls_error(error).is_some(),
    }
}

fn tls_error(error: &tokio_postgres::Error) -> Option<&rustls::Error> {
    let source = error.source()?;
    let io_error = source.downcast_ref::<io::Error>()?;
    let inner = io_error.get_ref()?;
    inner.downcast_ref()
}
