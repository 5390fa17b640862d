//! Builds a client from a URL and settings, without sending any request.

use std::{
    fmt,
    future::{Ready, ready},
    sync::Arc,
    time::Duration,
};

use fencelock_core::{Drift, Retain, Ttl};
#[cfg(feature = "redis-no-provider")]
use fencelock_redis::RedisStore;
use fencelock_store::{MemoryStore, Store};

use super::{Client, StoreKind, StoreUrl};
use crate::{engine::Settings, sys, types::Error};

/// Creates a client for the store at `url`, with default settings.
///
/// URL forms include `redis://host:port/db`, `rediss://host:port/db`,
/// `redis+sentinel://host1,host2/service`, `redis+cluster://host1,host2/`,
/// `redis+unix:///path/to/socket`, `postgres://user@host:port/database?schema=fencelock` (with the
/// `postgres` feature), `sqlite:path` and `memory:`. On PostgreSQL, every client needs the same
/// schema, which is `public` if the URL names none. On SQLite, locks need a file of their own.
///
/// The client connects on first use, or when you call [`Client::connect_now`].
///
/// The result can be awaited, but is not a [`Future`]. To initialise a `OnceCell` or a `LazyLock`,
/// use [`Client::builder(url).build()`](Client::builder), which is synchronous.
///
/// # Examples
///
/// ```
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let doubled = locks.mutex("counter").run(|_held| async { 21 * 2 }).await?;
/// assert_eq!(doubled, 42);
/// locks.close().await;
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
pub fn connect(url: impl AsRef<str>) -> Connect {
    Connect { builder: ClientBuilder::new(url.as_ref()) }
}

/// The value returned by [`connect`]. Await it to get a [`Client`].
#[derive(Debug)]
#[must_use = "`connect` does nothing until you `.await` it"]
pub struct Connect {
    builder: ClientBuilder,
}

impl IntoFuture for Connect {
    type Output = Result<Client, Error>;
    type IntoFuture = Ready<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        ready(self.builder.build())
    }
}

/// A builder for a [`Client`].
#[derive(Clone)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct ClientBuilder {
    pub(super) url: String,
    pub(super) password: Option<String>,
    dialect: Option<String>,
    pub(super) key_prefix: Option<String>,
    guard: Option<RestartGuard>,
    #[cfg(any(feature = "postgres-no-provider", feature = "redis-no-provider"))]
    pub(super) access: super::access::Access,
    #[cfg(feature = "postgres-no-provider")]
    pub(super) variables: fencelock_postgres::Variables,
    /// Whether the request timeout was set here, which overrides the URL.
    pub(super) has_request_timeout: bool,
    pub(crate) settings: Settings,
}

/// Stops a restarted Redis server from granting locks that it may have lost while they are still
/// held.
///
/// The duration is the maximum TTL and must be the same for all clients of the server. To use a new
/// server without the delay, run `fencelock init` or call [`ClientBuilder::initialise`].
///
/// There is no default value, because each variant replaces the protection that a builder has by
/// default. To keep that protection, do not call `restart_guard`.
///
/// ```compile_fail,E0599
/// let guard = fencelock::config::RestartGuard::default();
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestartGuard {
    /// No protection, not even the quarantine that a client has by default.
    Off,
    /// The client accepts no new grant until the server's uptime reaches this duration plus one
    /// second.
    Uptime(Duration),
    /// The server refuses grants for the same period as `Uptime`, starting from the first request
    /// that finds no marker for its current run.
    ///
    /// This also covers `FLUSHALL`, restoring an old snapshot, and a different server taking over
    /// the address.
    Strict(Duration),
}

impl ClientBuilder {
    pub(crate) fn new(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            password: None,
            dialect: None,
            key_prefix: None,
            guard: None,
            #[cfg(any(feature = "postgres-no-provider", feature = "redis-no-provider"))]
            access: Default::default(),
            #[cfg(feature = "postgres-no-provider")]
            variables: fencelock_postgres::Variables::All,
            has_request_timeout: false,
            settings: Settings::default(),
        }
    }

    /// Sets the password, replacing any in the URL. It never appears in messages.
    pub fn password(self, password: impl Into<String>) -> Self {
        Self { password: Some(password.into()), ..self }
    }

    /// Selects the Redis key format from [`dialects`]. The default is `native`.
    ///
    /// Use another library's format to share locks with it. Features that the format lacks return
    /// `Unsupported`; most formats have no fencing tokens.
    pub fn dialect(self, dialect: impl Into<String>) -> Self {
        Self { dialect: Some(dialect.into()), ..self }
    }

    /// Sets the prefix of Redis keys. All clients of a lock must use the same prefix.
    ///
    /// The default is `fencelock:` in the native dialect and empty in the plain one. To share locks
    /// with another library, use its prefix: for example, `mutex:` for redis-semaphore, or the
    /// registry key without a colon for Spring.
    pub fn key_prefix(self, prefix: impl Into<String>) -> Self {
        Self { key_prefix: Some(prefix.into()), ..self }
    }

    /// Sets the [`RestartGuard`]. Only the native dialect supports one that is not `Off`.
    ///
    /// This overrides the URL's `quarantine`. By default, a client that sees its server restart without
    /// the append-only file takes no lock for 31 s, but a new client is not protected.
    pub fn restart_guard(self, guard: RestartGuard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    /// Sets the allowed drift between this machine's clock and the store's.
    pub fn drift(mut self, drift: Drift) -> Self {
        self.settings.drift = drift;
        self
    }

    /// Sets the timeout for each store request, overriding the URL. The default is one second.
    ///
    /// A store that has been replying slowly gets three round trips instead. A call that waits also
    /// doubles the timeout after each request without a reply. Both stop at five times this value.
    /// The reply to an automatic renewal counts for as long as its lease is valid, and
    /// [`Guard::renew`](crate::Guard::renew) has its own limit.
    ///
    /// For a distant Redis Cluster, set `request_timeout` in the URL, because this method does not
    /// extend the time for fetching the slot map.
    pub fn request_timeout(mut self, request_timeout: Duration) -> Self {
        self.settings.request_timeout = request_timeout;
        self.has_request_timeout = true;
        self
    }

    /// Sets how long a waiting call retries a store that this client has never been able to use.
    /// The default is two seconds, because the cause is usually a wrong address.
    ///
    /// Once any server has replied, an explicit [`wait`](crate::Mutex::wait) applies instead. A
    /// shorter wait always takes precedence.
    pub fn connect_timeout(mut self, connect_timeout: Duration) -> Self {
        self.settings.connect_timeout = connect_timeout;
        self
    }

    /// Sets how long a call waits for a lock before the client logs a warning, with the holder or
    /// the outage. The default is 30 seconds, and zero disables the warning.
    ///
    /// A client warns once for each lock, however many tasks wait for it, and again after ten times
    /// this duration. Elections, latches and barriers are exempt.
    pub fn warn_after(mut self, warn_after: Duration) -> Self {
        self.settings.warn_after = warn_after;
        self
    }

    /// Sets how long the store keeps a name's record after its last use. The default is ten
    /// minutes.
    pub fn retain(mut self, retain: Duration) -> Self {
        self.settings.retain = Retain::new(retain);
        self
    }

    /// Sets a human-readable holder name for this process.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.settings.label = Some(label.into());
        self
    }

    /// Validates the settings and creates the client, without sending any request.
    ///
    /// # Errors
    ///
    /// Returns `Config` if the URL or a setting is invalid.
    pub fn build(mut self) -> Result<Client, Error> {
        self.apply_url();
        self.check()?;
        let url = StoreUrl::parse(&self.url)?;

        #[cfg(feature = "redis-no-provider")]
        if url.kind() == StoreKind::Redis {
            let store = self.redis_store(url.reveal(), Password::OfBuilder)?;
            let identity = store.identity();
            let client = Client::assemble(Arc::new(store.clone()), self.settings, Some(&identity));
            client.shared.redis.get_or_init(|| store);
            return Ok(client);
        }

        let store = self.open(&url)?;
        // Clients of the same servers share an identity, but each `memory:` store is distinct.
        let identity = match url.kind() {
            StoreKind::Memory => None,
            _ => Some(store.identity()),
        };
        Ok(Client::assemble(store, self.settings, identity.as_deref()))
    }

    /// Takes over the time limits that the URL sets or implies.
    pub(super) fn apply_url(&mut self) {
        let (request_timeout, discovery) = url_limits(&self.url);
        self.settings.discovery = discovery;

        #[cfg(feature = "redis-no-provider")]
        if self.url.parse::<fencelock_redis::RedisUrl>().is_ok() {
            self.settings.needs_warm_up = true;
        }

        if let Some(limit) = request_timeout
            && !self.has_request_timeout
        {
            self.settings.request_timeout = limit;
        }

        #[cfg(feature = "postgres-no-provider")]
        if let Ok(builder) =
            fencelock_postgres::PostgresStore::builder_with(&self.url, self.variables)
        {
            self.settings.discovery = builder.discovery_time();
            if let Some(limit) = builder.request_timeout()
                && !self.has_request_timeout
            {
                self.settings.request_timeout = limit;
            }
            self.settings.needs_warm_up = true;
        }
    }

    /// Validates the settings that do not depend on the store.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.settings.connect_timeout.is_zero() {
            return Err(Error::config("the connect timeout must be greater than zero"));
        }

        let limit = self.settings.request_timeout;
        if limit < Duration::from_millis(1) || limit > Ttl::MAX.as_duration() {
            let what = format!("the request timeout must be between 1ms and 24h, not {limit:?}");
            return Err(Error::config(what));
        }
        Ok(())
    }

    /// Returns `true` if the dialect has a restart guard marker, as only the native one does.
    #[cfg(feature = "quorum")]
    pub(crate) fn has_marker(&self) -> bool {
        self.dialect.as_deref().is_none_or(|dialect| dialect == "native")
    }

    /// Opens one node of a quorum. A password in its URL takes precedence.
    #[cfg(feature = "quorum")]
    pub(crate) fn open_node(&self, url: &StoreUrl) -> Result<Arc<dyn Store>, Error> {
        match url.kind() {
            StoreKind::Redis => self.redis(url.reveal(), Password::OfUrl),
            StoreKind::Postgres => Err(Error::config(
                "a postgres: store cannot be part of a quorum; for failover, list its hosts in one \
                 URL, as in postgres://host1,host2/database?schema=fencelock",
            )),
            _ => self.open(url),
        }
    }

    fn open(&self, url: &StoreUrl) -> Result<Arc<dyn Store>, Error> {
        match url.kind() {
            StoreKind::Redis => self.redis(url.reveal(), Password::OfBuilder),
            StoreKind::Postgres => self.postgres(url.reveal()),
            StoreKind::Sqlite => {
                self.refuse_server_settings("sqlite")?;
                let path = super::sqlite_url::checked_path(url)?;
                sys::open_sqlite(path)
            }
            StoreKind::Memory => {
                if !matches!(url.after_scheme().trim_ascii_end(), "" | "//") {
                    return Err(Error::config("unexpected text after `memory:`"));
                }
                self.refuse_server_settings("memory")?;
                Ok(Arc::new(MemoryStore::new()))
            }
        }
    }

    fn refuse_server_settings(&self, scheme: &str) -> Result<(), Error> {
        if self.password.is_some() {
            return Err(Error::config(format!("a {scheme}: store has no password")));
        }
        #[cfg(any(feature = "postgres-no-provider", feature = "redis-no-provider"))]
        if self.access != Default::default() {
            return Err(Error::config(format!("a {scheme}: store has no credentials or TLS")));
        }
        self.refuse_redis_settings(scheme)
    }

    pub(super) fn refuse_redis_settings(&self, scheme: &str) -> Result<(), Error> {
        if self.guard.is_some_and(|guard| guard != RestartGuard::Off) {
            return Err(Error::config(format!("a {scheme}: store has no restart guard")));
        }
        if self.key_prefix.is_some() {
            return Err(Error::config(format!("a {scheme}: store has no key prefix")));
        }

        match self.dialect.as_deref() {
            None | Some("native") => Ok(()),
            Some(other) => Err(Error::config(format!(
                "a {scheme}: store has no dialect {other:?}, only native"
            ))),
        }
    }

    #[cfg(not(feature = "postgres-no-provider"))]
    fn postgres(&self, _: &str) -> Result<Arc<dyn Store>, Error> {
        Err(Error::config("PostgreSQL support is not compiled in; enable the `postgres` feature"))
    }

    #[cfg(feature = "postgres-no-provider")]
    fn postgres(&self, url: &str) -> Result<Arc<dyn Store>, Error> {
        let store = self.postgres_store(url)?;
        Ok(Arc::new(store))
    }

    #[cfg(not(feature = "redis-no-provider"))]
    fn redis(&self, _: &str, _: Password) -> Result<Arc<dyn Store>, Error> {
        Err(Error::config("Redis support is not compiled in; enable the `redis` feature"))
    }

    #[cfg(feature = "redis-no-provider")]
    fn redis(&self, url: &str, own: Password) -> Result<Arc<dyn Store>, Error> {
        let store = self.redis_store(url, own)?;
        Ok(Arc::new(store))
    }

    /// Opens the store, which must be Redis.
    #[cfg(feature = "redis-no-provider")]
    pub(crate) fn only_redis(&self) -> Result<RedisStore, Error> {
        self.check()?;
        let url = StoreUrl::parse(&self.url)?;
        match url.kind() {
            StoreKind::Redis => self.redis_store(url.reveal(), Password::OfBuilder),
            _ => {
                let what = "only redis servers have a restart guard";
                Err(Error::new(crate::types::ErrorKind::Unsupported, what))
            }
        }
    }

    #[cfg(feature = "redis-no-provider")]
    fn redis_store(&self, url: &str, own: Password) -> Result<RedisStore, Error> {
        use fencelock_redis::Dialect;

        let dialect = match self.dialect.as_deref() {
            None => Dialect::Native,
            Some(name) => name.parse().map_err(|unknown| {
                let name = crate::types::display_safe(name);
                Error::config(format!("a redis store has no dialect {name:?}; {unknown}"))
            })?,
        };

        let url: fencelock_redis::RedisUrl = url.parse().map_err(Error::from_store)?;
        let is_quorum_member = own != Password::OfBuilder;
        let keeps_url_password = is_quorum_member && url.has_password();
        let mut builder = self.access.apply_to_redis(RedisStore::builder(url));
        if is_quorum_member {
            builder = builder.quorum_member();
        }
        if let Some(password) = &self.password
            && !keeps_url_password
        {
            builder = builder.password(password);
        }

        let max_ttl = |span: Duration| {
            Ttl::new(span).map_err(|error| {
                Error::config(format!("invalid restart guard duration {span:?}: {error}"))
            })
        };
        builder = match self.guard {
            None => builder,
            // A quorum has its own quarantine, and must see the URL's parameter to reject it.
            Some(RestartGuard::Off) if is_quorum_member => builder,
            Some(RestartGuard::Off) => builder.without_quarantine(),
            Some(RestartGuard::Uptime(span)) => {
                let ttl = max_ttl(span)?;
                builder.restart_guard(ttl)
            }
            Some(RestartGuard::Strict(span)) => {
                let ttl = max_ttl(span)?;
                builder.strict_restart_guard(ttl)
            }
        };

        if let Some(prefix) = &self.key_prefix {
            builder = builder.prefix(prefix);
        }
        builder.drift(self.settings.drift).dialect(dialect).build().map_err(Error::from_store)
    }
}

/// Returns the request timeout that a URL sets, and the time that it needs to discover its primary.
#[cfg_attr(not(feature = "redis-no-provider"), allow(unused_variables))]
pub(super) fn url_limits(url: &str) -> (Option<Duration>, Duration) {
    #[cfg(feature = "redis-no-provider")]
    if let Ok(url) = url.parse::<fencelock_redis::RedisUrl>() {
        return (url.request_timeout(), url.discovery_time());
    }
    (None, Duration::ZERO)
}

/// Returns the dialect names that [`ClientBuilder::dialect`] accepts, starting with `native`.
///
/// The list is empty without the `redis` feature.
#[must_use]
pub fn dialects() -> Vec<&'static str> {
    #[cfg(feature = "redis-no-provider")]
    let names = fencelock_redis::Dialect::ALL.iter().map(|dialect| dialect.name()).collect();
    #[cfg(not(feature = "redis-no-provider"))]
    let names = Vec::new();
    names
}

/// Selects the password to use if both the URL and the builder have one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Password {
    OfBuilder,
    #[cfg(feature = "quorum")]
    OfUrl,
}

impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The url may contain a password, too.
        f.debug_struct("ClientBuilder")
            .field("dialect", &self.dialect)
            .field("key_prefix", &self.key_prefix)
            .field("guard", &self.guard)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
