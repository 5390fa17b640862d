//! Checks the read-write lock model exhaustively, and that its deliberate bugs are found.

use fencelock_models::rwlock::{Access, Fault, RwLock};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

const THREE: RwLock =
    RwLock { wishes: Vec::new(), losses: 1, crashes: 0, give_up: false, fault: None };

#[test]
fn reader_and_writer_with_request_loss_crash_or_cancellation() {
    explore(RwLock {
        wishes: vec![Access::Read, Access::WriteThenRead],
        losses: 1,
        crashes: 1,
        give_up: true,
        fault: None,
    });
}

#[test]
fn two_readers_and_a_writer_with_a_late_or_duplicate_request() {
    let wishes = vec![Access::Read, Access::Write, Access::Read];
    let count = explore(RwLock { wishes, ..THREE });
    assert!(count >= 100_000, "the model has become small: {count} states");
}

#[test]
fn two_writers_and_a_reader_with_a_downgrade() {
    let wishes = vec![Access::WriteThenRead, Access::Read, Access::Write];
    explore(RwLock { wishes, losses: 0, ..THREE });
}

/// Uses depth-first search, which reaches these bugs quickly.
fn assert_found(fault: Fault, wishes: &[Access], property: &'static str) {
    let fault = Some(fault);
    let model = RwLock { wishes: wishes.to_vec(), losses: 1, crashes: 1, fault, ..THREE };
    let search = model.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_dfs();
    assert_violates(search, &[property]);
}

const EXCLUSION: &str = "a writer excludes all other holders";

#[test]
fn release_of_all_shares_is_detected() {
    assert_found(Fault::ReleaseOfAll, &[Access::Read, Access::Read, Access::Write], EXCLUSION);
}

#[test]
fn write_during_downgrade_is_detected() {
    assert_found(Fault::WritesOn, &[Access::WriteThenRead, Access::Read], EXCLUSION);
}

#[test]
fn unrecognised_duplicate_is_detected() {
    let property = "a duplicate never restores a released share";
    assert_found(Fault::CopiesAreNew, &[Access::Read, Access::Read], property);
}

#[test]
fn waiter_without_polling_is_detected() {
    let property = "an eligible waiter is not delayed";
    assert_found(Fault::NoTimer, &[Access::Write, Access::Read], property);
}
