//! Checks the wait queue model exhaustively, and that its deliberate bugs are found.

use fencelock_models::queue::{Fault, Queue};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

#[test]
fn two_clients_that_lose_a_message_die_or_give_up() {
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
fn three_clients_of_which_one_may_die() {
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
fn validity_from_the_arrival_of_a_message_is_found() {
    assert_found(Fault::ValidityFromMessage, EXCLUSION);
}

#[test]
fn a_start_without_the_matching_question_is_found() {
    assert_found(Fault::AnyQuestion, EXCLUSION);
}

#[test]
fn validity_from_the_arrival_of_an_answer_is_found() {
    assert_found(Fault::ValidityFromReply, EXCLUSION);
}

#[test]
fn a_release_that_does_not_look_at_the_token_is_found() {
    assert_found(Fault::ReleaseOfAnything, EXCLUSION);
}

#[test]
fn a_waiter_that_relies_on_messages_is_found() {
    assert_found(Fault::NoTimer, IDLENESS);
}
