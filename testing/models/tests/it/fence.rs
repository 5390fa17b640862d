//! Checks the fencing token model, and that its deliberate bugs are found.

use fencelock_models::fence::{Fault, Fences};
use stateright::{HasDiscoveries, Model as _};

use crate::checker::{assert_violates, explore};

/// An earlier lease wrote to a majority, so clients must raise their fencing tokens.
const LEFT: [u64; 3] = [1, 1, 0];

#[test]
fn two_clients_one_attempt_each() {
    let count = explore(Fences { attempts: vec![1, 1], left: LEFT, fault: None });
    assert!(count >= 1_000_000, "the model has become small: {count} states");
}

fn assert_found(fault: Fault, attempts: &[u8], properties: &[&'static str]) {
    let fences = Fences { attempts: attempts.to_vec(), left: LEFT, fault: Some(fault) };
    let search = fences.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs();
    assert_violates(search, properties);
}

const UNIQUE: &str = "no two leases have the same number";
const LARGER: &str = "a later lease has a larger number";

#[test]
fn per_node_counters_are_detected() {
    assert_found(Fault::HighestOfReplies, &[1, 1, 1], &[UNIQUE, LARGER]);
}

#[test]
fn unchecked_write_back_is_detected() {
    assert_found(Fault::PlainWriteBack, &[1, 1], &[UNIQUE, LARGER]);
}

#[test]
fn lost_node_record_is_detected() {
    assert_found(Fault::OneForgets, &[1, 1], &[UNIQUE, LARGER]);
}
