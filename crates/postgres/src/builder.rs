//! Configures a PostgreSQL store.

use std::{path::PathBuf, time::Duration};

use fencelock_core::Rules;
use fencelock_store::{Clock, CredentialsProvider, StoreError, credentials::Password};

use crate::{
    config::{
        Config, Variables,
        tls::{Mode, Pem, Roots},
    },
    connect::Connector,
    store::PostgresStore,
};

/// Configures and builds a [`PostgresStore`].
///
/// Its settings override the URL, which overrides the `PG*` environment variables.
///
/// # TLS
///
/// The store uses rustls, and differs from `psql` in these cases:
///
/// - Files that you name must exist and be PEM. A key must be unencrypted, and its permissions are
///   not checked.
/// - The common name counts as the host name only in a certificate without alternative names, never
///   as a wildcard, and not with `sslrootcert=system`.
/// - A server key on the curve P-521 fails the handshake. An X.509 version 1 server certificate
///   needs TLS 1.3, and cannot be verified.
/// - With `prefer`, a refused login is repeated without TLS only after SQLSTATE 28000, as when
///   `pg_hba.conf` rejects it.
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct Builder {
    config: Config,
    /// The `sslmode` that the given certificates imply if none is set.
    implied_mode: Option<Mode>,
    clock: Clock,
    rules: Rules,
}

impl PostgresStore {
    /// Returns a builder for the database at `url`.
    ///
    /// # Errors
    ///
    /// Fails if the URL or a `PG*` environment variable is invalid.
    pub fn builder(url: &str) -> Result<Builder, StoreError> {
        Self::builder_with(url, Variables::All)
    }

    /// Works like [`builder`](Self::builder), but reads only these variables.
    #[doc(hidden)] // For the command line.
    pub fn builder_with(url: &str, variables: Variables) -> Result<Builder, StoreError> {
        let config = Config::parse(url, variables)?;
        Ok(Builder { config, implied_mode: None, clock: Clock::Boottime, rules: Rules::default() })
    }
}

impl Builder {
    /// Sets the password.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.config.password = Some(Password::new(password));
        self
    }

    /// Takes the credentials of each new connection from `provider`, overriding any fixed password.
    pub fn credentials(mut self, provider: CredentialsProvider) -> Self {
        self.config.provider = Some(provider);
        self
    }

    /// Trusts the certificate authorities in a PEM file, which is reloaded for each connection.
    ///
    /// The default `sslmode` becomes `verify-full`.
    pub fn certificate_authority(self, file: impl Into<PathBuf>) -> Self {
        self.trust(Pem::File(file.into()))
    }

    /// Works like [`certificate_authority`](Self::certificate_authority), with PEM data in memory.
    pub fn certificate_authority_pem(self, pem: impl AsRef<[u8]>) -> Self {
        self.trust(Pem::Memory(pem.as_ref().into()))
    }

    /// Sets the PEM files with the client certificate, including any intermediates, and its key.
    ///
    /// The default `sslmode` becomes at least `require`.
    pub fn client_certificate(
        self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.identify(Pem::File(certificate.into()), Pem::File(key.into()))
    }

    /// Works like [`client_certificate`](Self::client_certificate), with PEM data in memory.
    pub fn client_certificate_pem(
        self,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Self {
        self.identify(Pem::Memory(certificate.as_ref().into()), Pem::Memory(key.as_ref().into()))
    }

    /// Sets the local clock for lease deadlines, for tests. The default is [`Clock::Boottime`].
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Sets the limits of the lock rules. All clients of a table should use the same ones.
    pub fn rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    /// Returns how much longer than other requests the first one may take to find the primary.
    #[must_use]
    pub fn discovery_time(&self) -> Duration {
        self.config.discovery
    }

    /// Returns the URL's `request_timeout`. The store's caller applies it, by choosing deadlines.
    #[must_use]
    pub fn request_timeout(&self) -> Option<Duration> {
        self.config.request_timeout
    }

    /// Builds the store without connecting.
    ///
    /// # Errors
    ///
    /// Fails if a certificate was set and `sslmode` is `disable`, `allow` or `prefer`.
    pub fn build(mut self) -> Result<PostgresStore, StoreError> {
        if let Some(mode) = self.implied_mode {
            self.config.tls.require(mode)?;
        }
        Ok(PostgresStore::new(Connector::new(self.config), self.clock, self.rules))
    }

    fn trust(mut self, authorities: Pem) -> Self {
        self.config.tls.roots = Roots::Given(Some(authorities));
        self.implied_mode = Some(Mode::VerifyFull);
        self
    }

    fn identify(mut self, certificate: Pem, key: Pem) -> Self {
        self.config.tls.certificate = Some(certificate);
        self.config.tls.key = Some(key);
        self.implied_mode.get_or_insert(Mode::Require);
        self
    }
}
