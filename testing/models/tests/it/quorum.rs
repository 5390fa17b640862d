//! Checks the quorum model exhaustively, and that its deliberate bugs are found.

use fencelock_models::quorum::{Fault, Quorum};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

const EXCLUSION: &str = "at most one client thinks that it holds the lock";

/// `FENCELOCK_SOAK` adds a node restart, which takes about 90 seconds for 6,518,011 states.
#[test]
fn two_clients_never_overlap() {
    let soak = std::env::var_os("FENCELOCK_SOAK").is_some();
    let (restarts, end) = if soak { (1, 4) } else { (0, 3) };
    let count = explore(Quorum { clients: 2, renewals: 0, restarts, end, fault: None });
    assert!(count >= 400_000, "the model has become small: {count} states");
}

#[test]
fn client_renews_and_heals_a_node() {
    explore(Quorum { clients: 1, renewals: 1, restarts: 1, end: 3, fault: None });
}

fn assert_found(fault: Fault, renewals: u8, restarts: u8) {
    let quorum = Quorum { clients: 2, renewals, restarts, end: 4, fault: Some(fault) };
    let search = quorum.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs();
    assert_violates(search, &[EXCLUSION]);
}

#[test]
fn missing_quarantine_is_detected() {
    assert_found(Fault::NoQuarantine, 0, 1);
}

#[test]
fn minority_grant_is_detected() {
    assert_found(Fault::HalfIsEnough, 0, 0);
}

#[test]
fn validity_from_reply_arrival_is_detected() {
    assert_found(Fault::ValidityFromReply, 0, 0);
}
