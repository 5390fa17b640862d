//! Describes the failures of all Sentinels as one.

use fencelock_store::StoreErrorKind::{self, Config, Denied, Unavailable};

use super::view::Address;
use crate::error::{self, Failure};

const UNKNOWN_SERVICE: &str = "it does not monitor this service";

/// Builds the failure of a Sentinel that works, but does not know the service.
pub(super) fn unknown_service(at: &str) -> Failure {
    Failure { kind: Config, ..error::unreachable(at, UNKNOWN_SERVICE) }
}

/// Combines the failure of each Sentinel. The cause lists them all.
pub(super) fn summarise(members: &[(&Address, &Failure)], service: &str, at: &str) -> Failure {
    let mut causes = Vec::new();
    let mut failures = Vec::new();
    for &((host, port), failure) in members {
        let cause = if failure.cause.is_empty() { &failure.message } else { &failure.cause };
        causes.push(format!("{host}:{port}: {cause}"));
        failures.push(failure);
    }

    Failure {
        kind: kind(&failures),
        message: message(&failures, service, at),
        is_answered: failures.iter().any(|failure| is_busy(failure)),
        ..error::unreachable(at, &causes.join("; "))
    }
}

fn kind(failures: &[&Failure]) -> StoreErrorKind {
    if failures.iter().all(|failure| failure.kind == Config) {
        Config
    } else if failures.iter().any(|failure| failure.kind == Denied) {
        Denied
    } else {
        Unavailable
    }
}

/// Names the problem that a user should correct first.
fn message(failures: &[&Failure], service: &str, at: &str) -> String {
    let find = |test: fn(&Failure) -> bool| failures.iter().find(|failure| test(failure));

    // A denial without a reply comes from the TLS handshake, and concerns a certificate.
    if find(|failure| failure.kind == Denied && failure.is_answered).is_some() {
        return format!("{at}: the Sentinels deny access; check sentinel_user and sentinel_pass");
    }
    if let Some(failure) = find(is_lasting).or_else(|| find(|failure| failure.is_answered)) {
        return format!("{} (while asking a Sentinel)", failure.message);
    }

    if failures.iter().all(|failure| lacks_service(failure)) {
        format!("{at}: no Sentinel monitors the service {service:?}")
    } else if find(lacks_service).is_some() {
        format!("{at}: no reachable Sentinel monitors the service {service:?}")
    } else {
        format!(
            "{at}: no Sentinel is reachable; check that they are running, and whether they require TLS"
        )
    }
}

/// Returns whether a setting other than the service is wrong, such as the trusted certificates.
fn is_lasting(failure: &Failure) -> bool {
    matches!(failure.kind, Config | Denied) && !lacks_service(failure)
}

/// Returns whether the Sentinel is running but cannot serve us now, as at its connection limit.
fn is_busy(failure: &Failure) -> bool {
    failure.kind == Unavailable && failure.is_answered
}

fn lacks_service(failure: &Failure) -> bool {
    failure.cause == UNKNOWN_SERVICE
}
