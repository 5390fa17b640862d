//! Finds the primary among the configured hosts and logs in to it.

mod backend_key;
mod connection;
mod login;
mod overrides;
mod socket;
mod tls;

use std::{
    error::Error,
    sync::atomic::{AtomicUsize, Ordering},
};

use fencelock_store::{Credentials, StoreError, rt};

pub(crate) use self::connection::{Connection, Transport};
use self::{login::Login, socket::Resolver};
use crate::{config::Config, error};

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
}

impl Connector {
    pub(crate) fn new(mut config: Config) -> Self {
        config.provider = config.provider.map(|provider| provider.for_store());
        let resolvers = config.hosts.iter().map(Resolver::new).collect();
        Self { config, resolvers, first: AtomicUsize::new(0), events: AtomicUsize::new(0) }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns whether the very first connection attempt has yet to end.
    pub(crate) fn is_starting(&self) -> bool {
        self.events.load(Ordering::Relaxed) <= 1
    }

    /// Connects to the first host that accepts writes, starting with the one that last did.
    ///
    /// As in libpq, a rejected login ends the search.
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
            if (&fresh.user, &fresh.password) != (&used.user, &used.password) {
                result = self.search(Some(&fresh)).await;
            }
        }
        match result {
            Err(error) if error::is_rejected_login(&error) && provider.has_worked() => {
                let message = format!(
                    "{} rejected the login; an earlier login worked, so check that the password \
                     file, command or provider has the current password",
                    self.config
                );
                Err(StoreError::unavailable(message).with_source(cause(&error)).login_rejected())
            }
            result => result.inspect(|_| provider.mark_accepted()),
        }
    }

    async fn search(&self, credentials: Option<&Credentials>) -> Result<Connection, StoreError> {
        let (config, first) = (&self.config, self.first.load(Ordering::Relaxed));
        let mut failures = Vec::new();
        for index in (first..config.hosts.len()).chain(0..first) {
            let (host, attempt) = (&config.hosts[index], Attempt { connector: self, index });
            let addresses = self.resolvers[index].resolve(config).await.unwrap_or_else(|error| {
                failures.push((host, error));
                Vec::new()
            });
            for address in &addresses {
                let login = Login { config, host, address, credentials };
                match rt::timeout(config.connect_timeout, login.run()).await {
                    Some(Err(error)) if error.is_transient() => failures.push((host, error)),
                    Some(result) => {
                        attempt.keep_host();
                        return result;
                    }
                    None => {
                        let limit = config.connect_timeout;
                        let cause = format!("no reply within {limit:?}; {}", error::FULL_POOL);
                        failures.push((host, error::unreachable(config, cause)));
                    }
                }
            }
        }
        if failures.len() == 1 {
            return Err(failures.remove(0).1);
        }
        let causes: Vec<String> =
            failures.iter().map(|(host, error)| format!("{host}: {}", cause(error))).collect();
        Err(if failures.iter().any(|(_, error)| error.is_reachable()) {
            let message = format!("{config} has no host that accepts writes now");
            let error = StoreError::unavailable(message).with_source(causes.join("; ")).reachable();
            if failures.iter().any(|(_, it)| it.is_partial()) { error.partial() } else { error }
        } else {
            error::unreachable(config, causes.join("; "))
        })
    }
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
