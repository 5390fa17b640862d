//! Finds the primary among the configured hosts and logs in to it.

mod backend_key;
mod connection;
mod login;
mod overrides;
mod socket;
mod tls;

use std::{
    error::Error,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
};

use fencelock_store::{Credentials, StoreError, rt};

pub(crate) use self::connection::{Connection, Transport};
use self::{
    login::{Login, Progress},
    socket::Resolver,
};
use crate::{
    config::{Config, Host},
    error,
};

/// Opens connections to the primary.
#[derive(Debug)]
pub(crate) struct Connector {
    config: Config,
    /// One for each host.
    resolvers: Vec<Resolver>,
    /// The index of the host to try first.
    first: AtomicUsize,
    /// How often a connection attempt has begun or ended.
    events: AtomicUsize,
    has_connected: AtomicBool,
    pub(crate) progress: Progress,
}

impl Connector {
    pub(crate) fn new(mut config: Config) -> Self {
        config.provider = config.provider.map(|provider| provider.for_store());
        let resolvers = config.hosts.iter().map(Resolver::new).collect();

        let uses_tcp = config.hosts.iter().any(|host| host.socket().is_none());
        if uses_tcp {
            tls::preload(&config.tls);
        }

        Self {
            config,
            resolvers,
            first: AtomicUsize::new(0),
            events: AtomicUsize::new(0),
            has_connected: AtomicBool::new(false),
            progress: Progress::default(),
        }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns whether the very first connection attempt has yet to end.
    pub(crate) fn is_starting(&self) -> bool {
        self.events.load(Ordering::Relaxed) <= 1
    }

    /// Connects to the first host that accepts writes, starting with the one that last did.
    pub(crate) async fn connect(&self) -> Result<Connection, StoreError> {
        self.events.fetch_add(1, Ordering::Relaxed);
        let result = self.search_with_credentials().await;
        self.events.fetch_add(1, Ordering::Relaxed);
        result
    }

    async fn search_with_credentials(&self) -> Result<Connection, StoreError> {
        let Some(provider) = &self.config.provider else { return self.search(None).await };
        let unavailable = |cause: String| {
            let message = format!("cannot get the credentials for {}", self.config);
            StoreError::unavailable(message).with_source(cause)
        };

        let used = provider.get().await.map_err(unavailable)?;
        let mut result = self.search(Some(&used)).await;
        if result.as_ref().is_err_and(error::is_rejected_login) {
            // The credentials may have been rotated since they were fetched.
            let fresh = provider.lookup().fresh().await.map_err(unavailable)?;
            if fresh.user != used.user || fresh.password != used.password {
                result = self.search(Some(&fresh)).await;
            }
        }

        match result {
            Ok(connection) => {
                provider.mark_accepted();
                Ok(connection)
            }
            Err(error)
                if error::is_rejected_login(&error)
                    && !error.is_transient()
                    && provider.has_worked() =>
            {
                let message = format!(
                    "{} rejected the login; an earlier login worked, so check that the password \
                     file, command or provider has the current password",
                    self.config
                );
                Err(StoreError::unavailable(message).with_source(cause(&error)).login_rejected())
            }
            Err(error) => Err(error),
        }
    }

    async fn search(&self, credentials: Option<&Credentials>) -> Result<Connection, StoreError> {
        let config = &self.config;
        let first = self.first.load(Ordering::Relaxed);
        let mut failures = Vec::new();

        for index in (first..config.hosts.len()).chain(0..first) {
            let host = &config.hosts[index];
            let attempt = Attempt { connector: self, index };
            let addresses = match self.resolvers[index].resolve(config).await {
                Ok(addresses) => addresses,
                Err(error) => {
                    failures.push((host, error));
                    continue;
                }
            };

            for address in &addresses {
                let login = Login { config, host, address, credentials, progress: &self.progress };
                match rt::timeout(config.connect_timeout, login.run()).await {
                    Some(Ok(connection)) => {
                        attempt.keep_host();
                        self.has_connected.store(true, Ordering::Relaxed);
                        return Ok(connection);
                    }
                    Some(Err(error)) => failures.push((host, error)),
                    None => {
                        let limit = config.connect_timeout;
                        let cause = format!("no reply within {limit:?}; {}", error::FULL_POOL);
                        let error = self.progress.mark(error::unreachable(config, cause));
                        failures.push((host, error));
                    }
                }
            }
        }

        Err(self.combine(failures))
    }

    /// Returns the error of a search in which every address failed.
    fn combine(&self, mut failures: Vec<(&Host, StoreError)>) -> StoreError {
        if !self.may_succeed_later(&failures)
            && let Some(index) = find_refusal(&failures)
        {
            let (_, refusal) = failures.swap_remove(index);
            return refusal;
        }
        if failures.len() == 1 {
            let (_, error) = failures.swap_remove(0);
            return error;
        }

        summarise(&self.config, &failures)
    }

    /// One host's refusal says nothing about another that is busy, or about one that is down if
    /// the settings have worked before.
    fn may_succeed_later(&self, failures: &Failures<'_>) -> bool {
        let any_is_busy = any_error(failures, StoreError::is_partial);
        let any_is_down = any_error(failures, StoreError::is_transient);
        any_is_busy || (any_is_down && self.has_connected.load(Ordering::Relaxed))
    }
}

/// The errors of one search, each with its host.
type Failures<'c> = [(&'c Host, StoreError)];

fn any_error(failures: &Failures<'_>, test: fn(&StoreError) -> bool) -> bool {
    failures.iter().any(|(_, error)| test(error))
}

/// Returns the index of the first rejected login, or else of the first permanent error.
fn find_refusal(failures: &Failures<'_>) -> Option<usize> {
    let rejected = failures.iter().position(|(_, error)| error::is_rejected_login(error));
    let permanent = failures.iter().position(|(_, error)| !error.is_transient());
    rejected.or(permanent)
}

/// Returns one error that lists the cause of each failure.
fn summarise(config: &Config, failures: &Failures<'_>) -> StoreError {
    let by_host: Vec<String> =
        failures.iter().map(|(host, error)| format!("{host}: {}", cause(error))).collect();
    let causes = by_host.join("; ");

    let summary = if any_error(failures, error::is_crowded) {
        error::crowded(config, causes)
    } else if any_error(failures, StoreError::is_reachable) {
        let message = format!("{config} has no host that accepts writes now");
        let error = StoreError::unavailable(message).with_source(causes);

        // A standby's refusal says nothing about another host that answered but was too slow.
        if any_error(failures, StoreError::is_partial) {
            error.partial()
        } else if any_error(failures, |error| error.is_reachable() && !error.is_refusal()) {
            error.reachable()
        } else {
            error.refused()
        }
    } else {
        error::unreachable(config, causes)
    };

    if any_error(failures, error::is_rejected_login) { summary.login_rejected() } else { summary }
}

fn cause(error: &StoreError) -> String {
    error.source().unwrap_or(error).to_string()
}

/// Makes the next search start after a host that failed, or that outlasted the caller's deadline.
/// A silent host would otherwise hide the later ones from callers with short deadlines.
struct Attempt<'c> {
    connector: &'c Connector,
    index: usize,
}

impl Attempt<'_> {
    fn keep_host(self) {
        self.connector.first.store(self.index, Ordering::Relaxed);
        std::mem::forget(self);
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let Connector { first, resolvers, .. } = self.connector;
        let next = (self.index + 1) % resolvers.len();
        let _ = first.compare_exchange(self.index, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}
