//! Checks the `lacks` list of [`conformance_suite!`](crate::conformance_suite).

use std::collections::BTreeSet;

use super::{Harness, support::name};
use crate::{Modes, Store as _};

/// Panics unless `declared` names exactly the capabilities that the store lacks.
pub async fn check<H: Harness>(harness: &H, declared: &[&str]) {
    let store = harness.fresh().await;
    let can = store.capabilities();
    let all = [
        ("fencing", can.fencing),
        ("writes_fences", can.writes_fences),
        ("metadata", can.metadata),
        ("remembers_tokens", can.remembers_tokens),
        ("store_time", can.store_time),
        ("queue", can.queue),
        ("revoke", can.revoke),
        ("conditional", can.conditional),
        ("wakeups", can.wakeups),
        ("sets", can.max_names >= 3),
        ("shared", can.modes.shared),
        ("downgrade", can.modes.downgrade),
        ("owned", can.modes.owned),
        ("permits", can.modes.permits),
        ("latch", can.modes.latch),
        ("barrier", can.modes.barrier),
        ("all_modes", can.modes == Modes::ALL),
        ("foreign", harness.plant_foreign(&store, &name("k")).await),
    ];
    let lacking: BTreeSet<_> = all.iter().filter(|(_, has)| !has).map(|(name, _)| name).collect();
    assert_eq!(BTreeSet::from_iter(declared), lacking, "`lacks` differs from the capabilities");
}
