//! Converts TLS failures into messages that state the cause and a remedy.
//!
//! Errors are classified by the type of the wrapped rustls error, not by their text. If the server
//! closes the connection without an alert, the cause is inferred from when it did so.

use std::{error::Error, io, sync::Arc};

use fencelock_store::{StoreError, StoreErrorKind};
use redis::RedisError;
use rustls::{AlertDescription, CertificateError, Error as TlsError, InvalidMessage};

use super::{pinned::is_untrusted, unusable};
use crate::{
    config::url::{Endpoint, RedisUrl},
    error::{Contact, Failure},
};

/// Explains a failed connection attempt. Returns `None` if TLS is not the cause.
pub(crate) fn explain(
    url: &RedisUrl,
    endpoint: &Endpoint,
    error: &RedisError,
    contact: Contact,
    at: &str,
) -> Option<Failure> {
    let Some(tls) = &url.tls else { return missing_tls(error, contact, at) };
    let host = match endpoint {
        Endpoint::Tcp(host, _) => host.as_str(),
        Endpoint::Unix(_) | Endpoint::Sentinels(_) | Endpoint::Cluster(_) => return None,
    };
    let client_cert_hint = match &tls.identity {
        None => "it may require a client certificate, which you can set with ?cert=/path&key=/path",
        Some(_) => "it may have rejected the client certificate given in ?cert=/path",
    };

    match tls_error(error) {
        Some(why) => {
            let (kind, description) = classify(why, host, tls.ca.is_some(), client_cert_hint);
            let cause = why.to_string();
            Some(Failure { kind, cause, ..unusable(format!("{at} {description}")) })
        }
        None if error.is_timeout() => {
            let kind = StoreErrorKind::Unavailable;
            Some(Failure { kind, ..unusable(overdue(at).to_string()) })
        }
        None if was_cut_off(error) => {
            let kind = StoreErrorKind::Unavailable;
            let description = format!(
                "{at} closed the connection during the TLS handshake; it may be a proxy whose \
                 server is down, it may have reached its connection limit (maxclients), or \
                 {client_cert_hint}"
            );
            // A full server hangs up before it can say so, and is worth waiting for.
            Some(Failure {
                kind,
                cause: error.to_string(),
                is_answered: true,
                ..unusable(description)
            })
        }
        None => None,
    }
}

fn classify(
    why: &TlsError,
    host: &str,
    has_ca_file: bool,
    client_cert_hint: &str,
) -> (StoreErrorKind, String) {
    use StoreErrorKind::{Config, Denied};

    match why {
        TlsError::InvalidCertificate(reason) => {
            let problem = certificate_problem(reason, host, has_ca_file);
            (Config, format!("presented a certificate {problem}"))
        }
        TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => (
            Config,
            "does not use TLS on this port; use redis:// or the server's TLS port".to_owned(),
        ),
        TlsError::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::HandshakeFailure
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::UnsupportedCertificate
            // The certificate was not signed by the issuer that it names.
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied,
        ) => (Denied, format!("refused the TLS connection; {client_cert_hint}")),
        _ => (Config, "failed to negotiate TLS with this client".to_owned()),
    }
}

/// Completes the sentence "The server presented a certificate".
fn certificate_problem(reason: &CertificateError, host: &str, has_ca_file: bool) -> String {
    if is_untrusted(reason) || *reason == CertificateError::BadSignature {
        let why = if has_ca_file { "is not in the CA file" } else { "this system does not trust" };
        return format!("from an authority that {why}; set ?ca=/path to the issuer's certificate");
    }

    match reason {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "that has expired; renew it, or correct this machine's clock".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "that is not valid yet; check the clocks on both machines".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!(
                "that is not valid for {host}; connect with a host name listed in the \
                 certificate's subjectAltName, or reissue it with that name"
            )
        }
        _ => "that failed verification".to_owned(),
    }
}

/// A server that expects TLS closes a plaintext connection, usually without a reply. So does a proxy
/// that has no server.
fn missing_tls(error: &RedisError, contact: Contact, at: &str) -> Option<Failure> {
    if !was_cut_off(error) {
        return None;
    }

    let mut message = format!(
        "{at} closed the connection without replying; if it is a proxy, its server may be down"
    );
    if contact == Contact::First {
        message += "; if this port requires TLS, use rediss://; if it is a proxy without HELLO \
            support, such as twemproxy, connect directly to the server";
    }

    Some(Failure {
        kind: StoreErrorKind::Unavailable,
        cause: error.to_string(),
        ..unusable(message)
    })
}

/// Builds the error for a connect timeout. A server without TLS treats the handshake as an
/// incomplete command and never replies.
pub(crate) fn overdue(at: &str) -> StoreError {
    StoreError::unavailable(format!(
        "{at} could not be reached in time; check that this port uses TLS"
    ))
}

fn was_cut_off(error: &RedisError) -> bool {
    error.is_connection_dropped() && !error.is_connection_refusal()
}

/// Finds the rustls error in a chain of causes.
fn tls_error(error: &RedisError) -> Option<&TlsError> {
    let mut cause: Option<&(dyn Error + 'static)> = error.source();
    for _ in 0..CAUSES_MAX {
        let this = cause?;
        if let Some(found) = this.downcast_ref::<TlsError>() {
            return Some(found);
        }

        let shared = this.downcast_ref::<Arc<dyn Error + Send + Sync>>();
        let this: &(dyn Error + 'static) = match shared {
            Some(shared) => &**shared,
            None => this,
        };
        if let Some(found) = this.downcast_ref::<TlsError>() {
            return Some(found);
        }

        let inner = this.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause = match inner {
            Some(inner) => Some(inner),
            None => this.source(),
        };
    }
    None
}

/// The longest chain of causes that is followed.
const CAUSES_MAX: usize = 8;
