//! Opens a connection and performs the handshake, for every topology.
//!
//! The caller supplies the address, and a URL with the credentials and TLS settings. TLS files are
//! reloaded for each connection.

use std::{io, sync::Arc, time::Duration};

use fencelock_core::Moment;
use fencelock_store::{StoreErrorKind, rt};
use redis::RedisError;
use rustls::ClientConfig;

pub(crate) use super::setup::Queries;
use super::{
    dns::{self, Resolved},
    setup::{self, Greeting},
    stream::Stream,
};
use crate::{
    config::{
        credentials::{self, CredentialsProvider},
        tls,
        url::{Endpoint, RedisUrl},
    },
    error::{self, Contact, Credentials, Failure},
    notice,
};

/// Validates the URL's TLS files without connecting. Where the system's authorities are cached, this
/// also reads them before any deadline or fork.
pub(crate) fn check(url: &RedisUrl, endpoint: &Endpoint, at: &str) -> Result<(), Failure> {
    security(url, endpoint, at).map(drop)
}

/// An authenticated stream.
pub(crate) struct Opened {
    pub(crate) stream: Stream,
    pub(crate) greeting: Greeting,
    pub(crate) resolved: Resolved,
    /// When to re-authenticate.
    pub(crate) refresh_at: Option<Moment>,
    /// How long connecting and the handshake took.
    pub(crate) took: Duration,
}

/// Connects to an endpoint with the credentials, database and TLS settings of `url`.
///
/// `within` excludes DNS and the credentials provider, which have their own limits.
pub(crate) async fn connect(
    url: &RedisUrl,
    endpoint: &Endpoint,
    queries: Queries<'_>,
    within: Duration,
    contact: Contact,
    at: &str,
) -> Result<Opened, Failure> {
    let resolved =
        dns::resolve(endpoint, &url.network, at).await.map_err(Failure::of_connecting)?;

    let no_credentials = |cause: String| Failure {
        message: format!("cannot get the credentials for {at}"),
        ..error::unreachable(at, &cause)
    };
    let mut provided = None;
    if let Some(provider) = &url.provider {
        let credentials = provider.get().await.map_err(no_credentials)?;
        provided = Some(credentials);
    }

    let mut has_refetched = false;
    loop {
        let url = with_credentials(url, provided.as_ref());
        let start = rt::boottime_now();
        let failure = match dial(&url, endpoint, &resolved, queries, within, contact, at).await {
            Ok((stream, greeting)) => {
                if let Some(provider) = &url.provider {
                    provider.mark_accepted();
                }
                let refresh_at = provided.and_then(|provided| provided.refresh_at);
                let took = rt::boottime_now().saturating_since(start);
                return Ok(Opened { stream, greeting, resolved, refresh_at, took });
            }
            Err(failure) => failure.of_connecting(),
        };

        // The credentials may have been rotated since they were fetched.
        let provider = match &url.provider {
            Some(provider) if failure.kind == StoreErrorKind::Denied && !has_refetched => provider,
            _ => return Err(allow_for_rotation(failure, &url)),
        };
        let fresh = provider.lookup().fresh().await.map_err(no_credentials)?;
        provided = Some(fresh);
        has_refetched = true;

        let is_unchanged = with_credentials(&url, provided.as_ref()) == url;
        if is_unchanged {
            return Err(allow_for_rotation(failure, &url));
        }
    }
}

/// Makes a rejected password transient if it comes from a provider that has worked before.
fn allow_for_rotation(failure: Failure, url: &RedisUrl) -> Failure {
    let has_worked = url.provider.as_ref().is_some_and(CredentialsProvider::has_worked);
    if !has_worked || !failure.cause.starts_with("WRONGPASS") {
        return failure;
    }

    let message = format!(
        "{}; an earlier login worked, so check that the password file, command or provider has \
         the current password",
        failure.message
    );
    Failure { kind: StoreErrorKind::Unavailable, message, ..failure }
}

fn with_credentials(url: &RedisUrl, provided: Option<&credentials::Credentials>) -> RedisUrl {
    let mut url = url.clone();
    if let Some(provided) = provided.cloned() {
        url.user = provided.user.or(url.user);
        url.password = Some(provided.password);
    }
    url
}

async fn dial(
    url: &RedisUrl,
    endpoint: &Endpoint,
    resolved: &Resolved,
    queries: Queries<'_>,
    within: Duration,
    contact: Contact,
    at: &str,
) -> Result<(Stream, Greeting), Failure> {
    let security = security(url, endpoint, at)?;
    let opening = async {
        let mut stream = Stream::connect(endpoint, &resolved.addresses, security).await?;
        let greeting = setup::run(&mut stream, url, queries).await?;
        Ok::<_, RedisError>((stream, greeting))
    };

    let result = match rt::timeout(within, rt::first(opening, resolved.moved())).await {
        Some(Some(result)) => result,
        Some(None) => {
            let failure = error::unreachable(at, "its address changed while connecting");
            return Err(Failure { retire: true, ..failure });
        }
        None => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    };

    if result.is_ok() && url.user.is_some() && !url.has_password() {
        notice::once(at, notice::LONE_USER);
    }

    result.map_err(|error| {
        if let Some(failure) = tls::explain(url, endpoint, &error, contact, at) {
            return failure;
        }
        let given = if url.has_password() { Credentials::Given } else { Credentials::None };
        let failure = error::from_connect(&error, at, given);
        match &url.password {
            Some(password) => failure.of_login_with(password),
            None if url.user.is_some() => failure.of_lone_user(),
            None => failure,
        }
    })
}

fn security(
    url: &RedisUrl,
    endpoint: &Endpoint,
    at: &str,
) -> Result<Option<Arc<ClientConfig>>, Failure> {
    if url.tls.as_ref().is_some_and(|tls| tls.accepts_any) {
        notice::once(at, notice::UNVERIFIED);
    }
    if url.has_password() && url.tls.is_none() && !endpoint.is_local() {
        notice::once(at, notice::CLEAR_PASSWORD);
    }

    let Some(tls) = &url.tls else { return Ok(None) };
    tls.settings(at).map(Some)
}
