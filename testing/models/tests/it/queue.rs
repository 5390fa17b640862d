//! Checks the wait queue model exhaustively, and that its deliberate bugs are found.

use fencelock_models::queue::{Fault, Queue, sets::Sets};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

#[test]
fn two_clients_with_message_loss_crash_or_cancellation() {
    explore(Queue {
        rates: vec![4, 3],
        attempts: 1,
        losses: 1,
        crashes: 1,
        give_up: true,
        fault: None,
    });
}

#[test]
fn three_clients_with_one_crash() {
    let count = explore(Queue {
        rates: vec![4, 3, 3],
        attempts: 1,
        losses: 0,
        crashes: 1,
        give_up: false,
        fault: None,
    });
    assert!(count >= 1_000_000, "the model has become small: {count} states");
}

/// Uses depth-first search, which reaches these bugs quickly.
fn assert_found(fault: Fault, property: &'static str) {
    let queue = Queue {
        rates: vec![4, 3],
        attempts: 2,
        losses: 1,
        crashes: 0,
        give_up: false,
        fault: Some(fault),
    };
    let search = queue.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs();
    assert_violates(search, &[property]);
}

const EXCLUSION: &str = "at most one client thinks that it holds the lock";
const IDLENESS: &str = "waiting for a free lock is bounded";

#[test]
fn validity_from_wakeup_arrival_is_detected() {
    assert_found(Fault::ValidityFromMessage, EXCLUSION);
}

#[test]
fn unmatched_wakeup_is_detected() {
    assert_found(Fault::AnyQuestion, EXCLUSION);
}

#[test]
fn validity_from_reply_arrival_is_detected() {
    assert_found(Fault::ValidityFromReply, EXCLUSION);
}

#[test]
fn unchecked_release_is_detected() {
    assert_found(Fault::ReleaseOfAnything, EXCLUSION);
}

#[test]
fn waiter_without_polling_is_detected() {
    assert_found(Fault::NoTimer, IDLENESS);
}

#[test]
fn one_of_several_overlapping_sets_always_wins() {
    for names in [["ab", "ab", "ab", "a", "b"], ["ab", "bc", "ac", "abc", "b"]] {
        let count = explore(Sets { clients: names.map(|names| (names, true)).to_vec() });
        assert!(count >= 100, "the model has become small: {count} states");
    }
}

#[test]
fn released_clients_and_one_that_keeps_reservations_do_not_deadlock() {
    explore(Sets { clients: vec![("ab", true), ("ab", false), ("ab", true), ("b", false)] });
    explore(Sets { clients: vec![("abc", true), ("bc", true), ("ac", false), ("b", false)] });
}

#[test]
fn sets_that_give_up_every_reservation_livelock() {
    let sets = Sets { clients: ["ab", "ab", "ab", "a", "b"].map(|names| (names, false)).to_vec() };
    assert_violates(sets.checker().spawn_bfs(), &[Sets::PROGRESS]);
}
