//! Configures rustls. The files are read for each connection, so renewed ones take effect.

use std::{
    fs::File,
    io::{self, Read},
    sync::Arc,
};

use fencelock_store::{authorities, byte_order_mark};
use rustls::{
    ALL_VERSIONS, CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys,
    ProtocolVersion, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
};
use x509_cert::{
    Certificate,
    der::{Decode, Encode, oid::db::rfc4519::COMMON_NAME},
    ext::pkix::SubjectAltName,
};

use crate::{
    config::tls::{Mode, Pem, Roots, Tls, Version},
    sys,
};

/// Far larger than any CA bundle, so a bigger file is the wrong one.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Loads the files, or says which one is missing or invalid.
pub(super) fn settings(tls: &Tls) -> Result<ClientConfig, String> {
    let provider = provider()?;
    let allowed = tls.versions.map(|version| match version {
        Version::Tls12 => ProtocolVersion::TLSv1_2,
        Version::Tls13 => ProtocolVersion::TLSv1_3,
    });
    // rustls has TLS 1.2 only if some crate enables that feature.
    let versions: Vec<_> = ALL_VERSIONS
        .iter()
        .copied()
        .filter(|supported| allowed.contains(&supported.version))
        .collect();

    let verifier = Verifier::new(tls, &provider)?;
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions)
        .map_err(|error| error.to_string())?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));

    let mut settings = match load(tls.certificate.as_ref(), "certificate")? {
        None => builder.with_no_client_auth(),
        Some(chain) => {
            let identity = client_identity(tls, chain, &provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        }
    };

    settings.enable_sni = tls.sends_name;
    settings.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(settings)
}

/// Reads the system's authorities before any deadline or fork, if they are needed and will be
/// cached. After a failure, the first connection reads again and reports it.
pub(super) fn preload(tls: &Tls) {
    if tls.roots == Roots::System && authorities::are_cached() {
        system_roots();
    }
}

fn system_roots() -> Vec<CertificateDer<'static>> {
    authorities::system(|| rustls_native_certs::load_native_certs().certs)
}

/// Pairs the client's certificate `chain` with its private key.
fn client_identity(
    tls: &Tls,
    chain: Vec<CertificateDer<'static>>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    let keys = load::<PrivateKeyDer<'_>>(tls.key.as_ref(), "unencrypted private key")?;
    let Some(key) = keys.into_iter().flatten().next() else {
        return Err(
            "the client certificate needs an sslkey; an authority belongs in sslrootcert".into()
        );
    };
    let key = provider
        .key_provider
        .load_private_key(key)
        .map_err(|error| format!("cannot use the client's key: {error}"))?;

    let identity = CertifiedKey::new(chain, key);
    // Other errors only mean that webpki cannot parse a certificate of X.509 version 1.
    if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
        return Err("the client's key does not match its certificate".into());
    }
    Ok(identity)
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
        None => Ok(Arc::new(crypto::ring::default_provider())),
        #[cfg(not(feature = "ring"))]
        None => Err("the program has installed no rustls provider; call \
                     `rustls::crypto::aws_lc_rs::default_provider().install_default()` at \
                     start-up, enable fencelock's `postgres` feature, which includes one, or \
                     set sslmode=disable"),
    }
}

/// Returns the items in `pem`, or `None` if it is a default file that does not exist.
fn load<T: PemObject>(pem: Option<&Pem>, what: &str) -> Result<Option<Vec<T>>, String> {
    let Some(pem) = pem else { return Ok(None) };

    let mut bytes = Vec::new();
    let read = match pem {
        Pem::Memory(data) => (&**data).read_to_end(&mut bytes),
        Pem::Default(path) if !path.exists() => return Ok(None),
        Pem::File(path) | Pem::Default(path) => {
            File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        }
    };
    read.map_err(|error: io::Error| format!("cannot read {pem:?}: {error}"))?;

    let bytes = byte_order_mark::strip(&bytes);
    match T::pem_slice_iter(bytes).collect::<Result<Vec<T>, _>>() {
        Ok(items) if !items.is_empty() => Ok(Some(items)),
        _ => Err(format!("found no {what} in PEM format in {pem:?}")),
    }
}

/// Verifies as libpq does: the chain whenever there are roots, and the name under `verify-full`.
#[derive(Debug)]
struct Verifier {
    chain: Option<Arc<WebPkiServerVerifier>>,
    /// The roots that the user named. Empty for the system's.
    roots: Vec<CertificateDer<'static>>,
    mode: Mode,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(tls: &Tls, provider: &Arc<CryptoProvider>) -> Result<Self, String> {
        let mode = tls.mode();
        let algorithms = provider.signature_verification_algorithms;

        let roots = match &tls.roots {
            Roots::System => Some(system_roots()),
            Roots::Given(pem) => load(pem.as_ref(), "certificate")?,
        };
        let Some(roots) = roots else {
            if mode >= Mode::VerifyCa {
                return Err(format!(
                    "{} does not exist; set sslrootcert to the file of the server's certificate \
                     authority, or to `system`",
                    sys::SHOWN_ROOT_CERTIFICATE
                ));
            }
            return Ok(Self { chain: None, roots: Vec::new(), mode, algorithms });
        };

        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());
        let revocations = load(tls.revocations.as_ref(), "revocation list")?;
        let chain = WebPkiServerVerifier::builder_with_provider(store.into(), Arc::clone(provider))
            .with_crls(revocations.unwrap_or_default())
            .enforce_revocation_expiration()
            .build()
            .map_err(|error| format!("cannot use sslrootcert or sslcrl: {error}"))?;

        let roots = if tls.roots == Roots::System { Vec::new() } else { roots };
        Ok(Self { chain: Some(chain), roots, mode, algorithms })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(chain) = &self.chain else { return Ok(ServerCertVerified::assertion()) };

        // webpki checks the dates first, then the chain, and the name last.
        match chain.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            Ok(_)
            | Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            // `openssl req -x509` marks a self-signed certificate as a CA, which webpki rejects for
            // a server. rustls does not export the type of that error.
            Err(Error::InvalidCertificate(CertificateError::Other(other)))
                if format!("{:?}", other.0) == "CaUsedAsEndEntity"
                    && self.roots.contains(certificate) => {}
            Err(error) => return Err(error),
        }

        if self.mode == Mode::VerifyFull {
            let has_own_roots = !self.roots.is_empty();
            let is_named = has_own_roots && has_common_name(certificate, &name.to_str());
            if !is_named {
                let parsed = ParsedCertificate::try_from(certificate)?;
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    // Channel binding relies on these signatures even if the certificate is not verified.
    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // Unlike webpki, this parser accepts version 1, which `openssl x509 -req` can produce.
        let key = Certificate::from_der(certificate)
            .and_then(|parsed| parsed.tbs_certificate.subject_public_key_info.to_der());

        let algorithms = &self.algorithms;
        match key {
            Ok(key) => crypto::verify_tls13_signature_with_raw_key(
                message,
                &key.into(),
                signed,
                algorithms,
            ),
            Err(_) => crypto::verify_tls13_signature(message, certificate, signed, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns whether a certificate without alternative names has `host` as its common name. libpq
/// accepts that, and PostgreSQL's manual creates such certificates.
fn has_common_name(certificate: &[u8], host: &str) -> bool {
    let Ok(Certificate { tbs_certificate: parsed, .. }) = Certificate::from_der(certificate) else {
        return false;
    };
    if !matches!(parsed.get::<SubjectAltName>(), Ok(None)) {
        return false;
    }

    let mut subject = parsed.subject.0.iter().flat_map(|part| part.0.iter());
    let common_name = subject.find(|attribute| attribute.oid == COMMON_NAME);
    common_name.is_some_and(|name| name.value.value().eq_ignore_ascii_case(host.as_bytes()))
}
