//! Checks the read-write lock model exhaustively, and that its deliberate bugs are found.

use fencelock_models::rwlock::{Access, Fault, RwLock};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

const THREE: RwLock =
    RwLock { wishes: Vec::new(), losses: 1, crashes: 0, give_up: false, fault: None };

#[test]
fn a_reader_and_a_writer_that_lose_requests_die_or_give_up() {
    explore(RwLock {
        wishes: vec![Access::Read, Access::WriteThenRead],
        losses: 1,
        crashes: 1,
        give_up: true,
        fault: None,
    });
}

#[test]
fn two_readers_and_a_writer_of_which_one_request_is_late_or_copied() {
    let wishes = vec![Access::Read, Access::Write, Access::Read];
    let count = explore(RwLock { wishes, ..THREE });
    assert!(count >= 100_000, "the model has become small: {count} states");
}

#[test]
fn two_writers_of_which_one_becomes_a_reader_beside_another_one() {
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
fn a_release_of_one_that_frees_the_name_of_all_is_found() {
    assert_found(Fault::ReleaseOfAll, &[Access::Read, Access::Read, Access::Write], EXCLUSION);
}

#[test]
fn a_writer_that_goes_on_while_it_becomes_a_reader_is_found() {
    assert_found(Fault::WritesOn, &[Access::WriteThenRead, Access::Read], EXCLUSION);
}

#[test]
fn a_late_copy_that_is_not_known_again_is_found() {
    let property = "a duplicate never restores a released share";
    assert_found(Fault::CopiesAreNew, &[Access::Read, Access::Read], property);
}

#[test]
fn a_waiter_that_relies_on_messages_is_found() {
    let property = "an eligible waiter is not delayed";
    assert_found(Fault::NoTimer, &[Access::Write, Access::Read], property);
}
