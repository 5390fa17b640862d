//! Configures rustls with trusted certificate authorities and a client certificate.
//!
//! This module loads and validates the files before anything is sent; `tls/failure.rs` explains
//! handshake errors.
//!
//! Trust roots come from one file or from the system (about 3 ms in the connect task for Debian's
//! 145). Files are reloaded for each connection, so the next one picks up a renewed certificate.
//! Outside Linux, [`authorities`] caches the system's roots.

mod aliases;
mod failure;
mod no_verify;
mod pem;
mod pinned;

use std::{borrow::Cow, path::Path, sync::Arc};

use fencelock_store::{Outcome, StoreError, StoreErrorKind, authorities};
use rustls::{
    ClientConfig, RootCertStore,
    client::WebPkiServerVerifier,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

pub(crate) use self::{
    aliases::Aliases,
    failure::{explain, overdue},
    pem::Pem,
};
use super::url::{boolean, config};
use crate::error::Failure;

/// The TLS settings of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// The trusted certificates, or `None` to trust the system's authorities.
    pub(crate) ca: Option<Pem>,
    pub(crate) identity: Option<Identity>,
    /// Disables certificate verification.
    pub(crate) accepts_any: bool,
    /// The other names that the certificate of a cluster node may have.
    pub(crate) aliases: Aliases,
}

/// The client's certificate chain and private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) certificate: Pem,
    pub(crate) key: Pem,
}

impl Tls {
    /// The query parameters that configure TLS.
    pub(crate) const SETTINGS: &[&str] =
        &["ca", "cert", "key", Self::DANGER, "ssl_cert_reqs", "ssl_check_hostname"];
    const DANGER: &str = "danger_accept_invalid_certificates";

    /// Parses the TLS parameters of a URL.
    pub(crate) fn named<'u>(setting: impl Fn(&str) -> Option<&'u str>) -> Result<Self, StoreError> {
        let path = |key: &str| match setting(key) {
            Some(path) if !Path::new(path).has_root() => {
                Err(config(format!("{key} in the Redis URL must be an absolute path")))
            }
            path => Ok(path.map(Pem::from)),
        };
        let certificate = path("cert")?;
        let key = path("key")?;
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (None, None) => None,
            _ => return Err(config("the Redis URL must set both cert and key, or neither")),
        };

        let danger = match setting(Self::DANGER) {
            None => false,
            Some("true") => true,
            Some(_) => {
                return Err(config(format!(
                    "{} in the Redis URL must be true or omitted",
                    Self::DANGER
                )));
            }
        };
        let accepts_any = redis_py_accepts_any(&setting, danger)?;

        let ca = path("ca")?;
        Ok(Self { ca, identity, accepts_any, ..Self::default() })
    }

    /// Applies the builder's settings, which override the URL's.
    pub(crate) fn add(&mut self, more: Self) {
        self.ca = more.ca.or(self.ca.take());
        self.identity = more.identity.or(self.identity.take());
        self.accepts_any |= more.accepts_any;
    }

    /// Loads the files, failing if one is missing or invalid. `at` names the store in errors.
    pub(crate) fn settings(&self, at: &str) -> Result<Arc<ClientConfig>, Failure> {
        self.read()
            .map(Arc::new)
            .map_err(|what| unusable(format!("cannot set up TLS for {at}: {what}")))
    }

    fn read(&self) -> Result<ClientConfig, String> {
        let provider = provider()?;

        let authorities = match &self.ca {
            Some(pem) => pem.read(certificates_in)?,
            None if self.accepts_any => Vec::new(),
            None => system()?,
        };
        let pins = if self.ca.is_some() { authorities.clone() } else { Vec::new() };
        let mut roots = RootCertStore::empty();
        // An unusable certificate does not invalidate the others.
        roots.add_parsable_certificates(authorities);
        let roots = Arc::new(roots);

        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("no supported protocol version is available: {error}"))?
            .with_root_certificates(Arc::clone(&roots));
        let mut settings = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let identity = SingleCertAndKey::from(identity.read(&provider)?);
                builder.with_client_cert_resolver(Arc::new(identity))
            }
        };

        if self.accepts_any {
            settings
                .dangerous()
                .set_certificate_verifier(Arc::new(no_verify::NoVerifier(provider)));
        } else if let Ok(verifier) =
            WebPkiServerVerifier::builder_with_provider(roots, provider).build()
        {
            let verifier = Arc::new(pinned::PinVerifier { pins, standard: verifier });
            settings.dangerous().set_certificate_verifier(self.aliases.around(verifier));
        }

        Ok(settings)
    }
}

/// Applies redis-py's verification parameters. `danger` is set if verification is already off.
fn redis_py_accepts_any<'u>(
    setting: &impl Fn(&str) -> Option<&'u str>,
    danger: bool,
) -> Result<bool, StoreError> {
    let required = setting("ssl_cert_reqs").map(str::to_ascii_lowercase);
    let accepts_any = match required.as_deref().map(|level| level.trim_start_matches("cert_")) {
        None => danger,
        Some("none") => true,
        // A server always presents a certificate, so these two are the same for a client.
        Some("required" | "optional") if !danger => false,
        Some(_) => {
            return Err(config(
                "ssl_cert_reqs in the Redis URL must be required or none, and agree with \
                 danger_accept_invalid_certificates",
            ));
        }
    };

    let checks_certificate = !accepts_any;
    if let Some(checks_host) = setting("ssl_check_hostname")
        && boolean(checks_host) != Some(checks_certificate)
    {
        return Err(config(
            "the host name is verified together with the certificate; remove ssl_check_hostname, \
             or disable both with danger_accept_invalid_certificates=true",
        ));
    }
    Ok(accepts_any)
}

type Chain = Vec<CertificateDer<'static>>;

impl Identity {
    fn read(&self, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
        let chain = self.certificate.read(certificates_in)?;
        let key = self.key.read(|pem| {
            let key = PrivateKeyDer::from_pem_slice(pem);
            key.map_err(|_| "no private key (passphrase-protected keys are not supported)")
        })?;
        let key = provider
            .key_provider
            .load_private_key(key)
            .map_err(|error| format!("cannot use the key in {}: {error}", self.key))?;

        if chain.first().is_some_and(|certificate| is_key_of(certificate, &*key)) {
            return Ok(CertifiedKey::new(chain, key));
        }
        let Self { certificate, key } = self;
        Err(format!("the key in {key} does not match the certificate in {certificate}"))
    }
}

/// Returns whether `certificate` contains the public half of `key`.
///
/// rustls's own check cannot parse X.509 version 1, which `openssl x509 -req` can produce. This one
/// only serves to report a mix-up early, because the server verifies the pair.
fn is_key_of(certificate: &[u8], key: &dyn SigningKey) -> bool {
    // A provider need not reveal the public key.
    let Some(public) = key.public_key() else { return true };
    certificate.windows(public.len()).any(|part| part == &*public)
}

/// The authorities that the system trusts.
fn system() -> Result<Chain, String> {
    let mut errors = Vec::new();
    let certificates = authorities::system(|| {
        let found = rustls_native_certs::load_native_certs();
        errors = found.errors;
        found.certs
    });

    match errors.first() {
        Some(error) if certificates.is_empty() => {
            Err(format!("cannot read the system's CA certificates: {error}"))
        }
        _ => Ok(certificates),
    }
}

fn certificates_in(pem: &[u8]) -> Result<Chain, &'static str> {
    let all: Result<Chain, _> = CertificateDer::pem_slice_iter(pem).collect();
    match all {
        Ok(all) if all.is_empty() => Err("no certificate"),
        Ok(all) => Ok(all),
        Err(_) => Err("a malformed certificate"),
    }
}

/// Returns the process-wide provider if there is one. Otherwise uses ring, without installing it.
///
/// rustls can also choose a provider from its Cargo features, but panics if they name none or two.
fn provider() -> Result<Arc<CryptoProvider>, &'static str> {
    match CryptoProvider::get_default() {
        Some(installed) => Ok(Arc::clone(installed)),
        // Newer rustls versions prefer another provider; DESIGN.md explains the choice of ring.
        #[cfg(feature = "ring")]
        #[allow(deprecated)]
        None => Ok(Arc::new(rustls::crypto::ring::default_provider())),
        #[cfg(not(feature = "ring"))]
        None => Err("the program has installed no rustls provider; call \
                     `rustls::crypto::aws_lc_rs::default_provider().install_default()` at \
                     start-up, or enable fencelock's `redis` feature, which includes one"),
    }
}

fn unusable(message: impl Into<Cow<'static, str>>) -> Failure {
    Failure {
        kind: StoreErrorKind::Config,
        outcome: Outcome::NotDone,
        message: message.into().into_owned(),
        cause: String::new(),
        retire: false,
        is_too_soon: false,
        is_refusal: false,
        is_answered: false,
        is_unreached: false,
        init_advice: None,
        permission_unknown: false,
    }
}
