//! Builder settings for rotating credentials and in-memory certificates.

#[cfg(feature = "redis-no-provider")]
use fencelock_redis::RedisStoreBuilder;
use fencelock_store::CredentialsProvider;

use super::ClientBuilder;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Access {
    pub(super) provider: Option<CredentialsProvider>,
    authority: Option<Vec<u8>>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Access {
    #[cfg(feature = "redis-no-provider")]
    pub(super) fn apply_to_redis(&self, mut builder: RedisStoreBuilder) -> RedisStoreBuilder {
        if let Some(provider) = &self.provider {
            builder = builder.credentials(provider.clone());
        }
        if let Some(pem) = &self.authority {
            builder = builder.certificate_authority_pem(pem);
        }
        if let Some((certificate, key)) = &self.identity {
            builder = builder.client_certificate_pem(certificate, key);
        }
        builder
    }

    #[cfg(feature = "postgres-no-provider")]
    pub(super) fn apply_to_postgres(
        &self,
        mut builder: fencelock_postgres::Builder,
    ) -> fencelock_postgres::Builder {
        if let Some(provider) = &self.provider {
            builder = builder.credentials(provider.clone());
        }
        if let Some(pem) = &self.authority {
            builder = builder.certificate_authority_pem(pem);
        }
        if let Some((certificate, key)) = &self.identity {
            builder = builder.client_certificate_pem(certificate, key);
        }
        builder
    }
}

impl ClientBuilder {
    /// Takes the store's credentials from `provider`, overriding any fixed password.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use fencelock::{
    ///     Client,
    ///     config::{Credentials, CredentialsProvider},
    /// };
    ///
    /// let provider = CredentialsProvider::new(|| async {
    ///     let token = std::fs::read_to_string("/run/secrets/redis-token")?;
    ///     std::io::Result::Ok(Credentials::new(token.trim()).expires_in(Duration::from_secs(900)))
    /// });
    /// let locks = Client::builder("rediss://app@locks.example").credentials(provider).build()?;
    /// # Ok::<(), fencelock::Error>(())
    /// ```
    pub fn credentials(mut self, provider: CredentialsProvider) -> Self {
        self.access.provider = Some(provider);
        self
    }

    /// Trusts these PEM certificates instead of the default ones.
    ///
    /// Pass the server's own certificate to pin it. Redis requires a `rediss://` URL. On
    /// PostgreSQL, the default `sslmode` becomes `verify-full`.
    pub fn certificate_authority_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.access.authority = Some(pem.as_ref().to_vec());
        self
    }

    /// Sets the client's PEM certificate chain and private key.
    ///
    /// Redis requires a `rediss://` URL. On PostgreSQL, the default `sslmode` becomes `require`.
    pub fn client_certificate_pem(
        mut self,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Self {
        self.access.identity = Some((certificate.as_ref().to_vec(), key.as_ref().to_vec()));
        self
    }
}

#[cfg(all(feature = "quorum", feature = "redis-no-provider"))]
impl super::QuorumBuilder {
    /// Chooses each server's credentials provider by the index of its URL.
    ///
    /// A server with `None` uses its fixed password. See [`ClientBuilder::credentials`].
    pub fn credentials(
        mut self,
        provider: impl FnMut(usize) -> Option<CredentialsProvider>,
    ) -> Self {
        self.providers = (0..self.urls.len()).map(provider).collect();
        self
    }

    /// Uses `provider` for every Redis URL that has no password, for a binding with one setting.
    #[doc(hidden)]
    pub fn default_credentials(mut self, provider: &CredentialsProvider) -> Self {
        let provider_for = |url: &String| match url.parse::<fencelock_redis::RedisUrl>() {
            Ok(url) if !url.has_password() => Some(provider.clone()),
            _ => None,
        };
        self.providers = self.urls.iter().map(provider_for).collect();
        self
    }

    /// Sets the trusted certificates. See [`ClientBuilder::certificate_authority_pem`].
    pub fn certificate_authority_pem(mut self, pem: impl AsRef<[u8]>) -> Self {
        self.each = self.each.certificate_authority_pem(pem);
        self
    }

    /// Sets the client certificate. See [`ClientBuilder::client_certificate_pem`].
    pub fn client_certificate_pem(
        mut self,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Self {
        self.each = self.each.client_certificate_pem(certificate, key);
        self
    }
}
