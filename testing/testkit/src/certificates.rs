//! Generates a certificate authority and certificates for one test.
//!
//! None are stored in the repository, so none can expire or leak.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
    SanType, SigningKey as _, date_time_ymd,
};
use tempfile::TempDir;
use x509_cert::der::{Decode as _, Encode as _, asn1::BitString};

/// A certificate authority, and a directory with the certificates that it has issued.
#[derive(Debug)]
pub struct Authority {
    directory: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The PEM files of a certificate and its key. They are deleted with their authority.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

impl Authority {
    /// Creates a self-signed authority.
    ///
    /// # Panics
    ///
    /// Panics if its files can't be written.
    #[must_use]
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory for certificates");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "an authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().expect("a key");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("a valid authority");
        fs::write(directory.path().join("ca.pem"), issuer.pem()).expect("the CA file is writable");
        Self { directory, issuer }
    }

    /// Returns the path of the CA certificate.
    #[must_use]
    pub fn file(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// Issues a certificate for `localhost` and `127.0.0.1`.
    #[must_use]
    pub fn issue(&self) -> Certificate {
        self.issue_with("local", |_| {})
    }

    /// Issues an expired certificate for `localhost` and `127.0.0.1`.
    #[must_use]
    pub fn issue_expired(&self) -> Certificate {
        self.issue_with("expired", |params| {
            (params.not_before, params.not_after) =
                (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
        })
    }

    /// Issues a certificate for an unrelated host.
    #[must_use]
    pub fn issue_for_another_host(&self) -> Certificate {
        self.issue_for("redis.example.com")
    }

    /// Issues a certificate for one host name and no IP address.
    #[must_use]
    pub fn issue_for(&self, host: &str) -> Certificate {
        self.issue_with(host, |params| {
            let name = host.try_into().expect("a host name");
            params.subject_alt_names = vec![SanType::DnsName(name)];
        })
    }

    /// Issues a client certificate of X.509 version 1, as `openssl x509 -req` did before OpenSSL 3.2.
    #[must_use]
    pub fn issue_version_1(&self, name: &str) -> Certificate {
        let files = self.issue_with(name, |_| {});
        let text = fs::read(&files.certificate).expect("the certificate was written");
        let block = pem::parse(text).expect("valid PEM");
        let mut certificate =
            x509_cert::Certificate::from_der(block.contents()).expect("valid DER");

        // rcgen writes only version 3, so its certificate is changed and signed again.
        certificate.tbs_certificate.version = x509_cert::Version::V1;
        certificate.tbs_certificate.extensions = None;
        let signed_part = certificate.tbs_certificate.to_der().expect("valid fields");
        let signature = self.issuer.key().sign(&signed_part).expect("a signature");
        certificate.signature = BitString::from_bytes(&signature).expect("a short signature");

        let block = pem::Pem::new(block.tag(), certificate.to_der().expect("valid fields"));
        fs::write(&files.certificate, pem::encode(&block)).expect("a file for the certificate");
        files
    }

    fn issue_with(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> Certificate {
        let mut params = CertificateParams::default();
        // With the same name as its authority, the certificate would look self-signed.
        params.distinguished_name.push(DnType::CommonName, name);
        let localhost = "localhost".try_into().expect("a host name");
        params.subject_alt_names =
            vec![SanType::DnsName(localhost), SanType::IpAddress(IpAddr::V4(Ipv4Addr::LOCALHOST))];
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let signed = params.signed_by(&key, &self.issuer).expect("a valid certificate");
        let path = |what: &str| self.directory.path().join(format!("{name}.{what}.pem"));
        let files = Certificate { certificate: path("cert"), key: path("key") };
        fs::write(&files.certificate, signed.pem()).expect("a file for the certificate");
        fs::write(&files.key, key.serialize_pem()).expect("a file for its key");
        files
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}
