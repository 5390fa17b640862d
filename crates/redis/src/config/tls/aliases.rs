//! Verifies a cluster node's certificate against all names of its cluster.
//!
//! Managed clusters often announce IP addresses but present a certificate for a host name. Every
//! alias comes from the URL or from a node that was already verified.

use std::sync::{Arc, RwLock};

use fencelock_store::rt::IgnorePoison;
use rustls::{
    CertificateError::{NotValidForName, NotValidForNameContext},
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

/// The names accepted in addition to the dialled one. Clones share updates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Aliases(Arc<RwLock<Vec<ServerName<'static>>>>);

impl Aliases {
    /// Replaces the names, skipping those that no certificate could contain.
    pub(crate) fn set<'h>(&self, hosts: impl Iterator<Item = &'h str>) {
        let names = hosts.filter_map(|host| host.to_owned().try_into().ok()).collect();
        *self.0.write().ignore_poison() = names;
    }

    /// Wraps a verifier so that it also accepts these names.
    pub(super) fn around(&self, inner: Arc<dyn ServerCertVerifier>) -> Arc<dyn ServerCertVerifier> {
        Arc::new(Verifier { inner, aliases: self.get() })
    }

    fn get(&self) -> Vec<ServerName<'static>> {
        self.0.read().ignore_poison().clone()
    }
}

impl PartialEq for Aliases {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for Aliases {}

#[derive(Debug)]
struct Verifier {
    inner: Arc<dyn ServerCertVerifier>,
    aliases: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |name: &ServerName<'_>| {
            self.inner.verify_server_cert(certificate, chain, name, ocsp, now)
        };

        match verify(name) {
            Err(
                error @ Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }),
            ) => self.aliases.iter().find_map(|alias| verify(alias).ok()).ok_or(error),
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
