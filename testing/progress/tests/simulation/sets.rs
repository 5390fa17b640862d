//! Fixed scenarios for many sets on few names, which can pass their reservations to each other.

use crate::{
    failure,
    scenario::{Arrivals, Lock, Names, Scenario, StoreKind, ms},
};

/// Each call waits for two of eight names.
fn crowded(store: StoreKind, arrivals: Arrivals) -> Scenario {
    Scenario {
        store,
        clients: 4,
        lock: Lock::Sets(2),
        names: Names::Shared(8),
        arrivals,
        ..Scenario::basic(ms(5))
    }
}

#[test]
fn a_burst_of_sets_is_served() {
    for store in [StoreKind::PolledQueue, StoreKind::HandOffs] {
        let scenario = crowded(store, Arrivals::Burst { calls: 500 });

        assert_eq!(failure(&scenario), None);
    }
}

#[test]
fn hundreds_of_looping_sets_are_served() {
    for store in [StoreKind::PolledQueue, StoreKind::HandOffs] {
        for hold in [ms(0), ms(200)] {
            let scenario = crowded(store, Arrivals::Loop { tasks: 500, pace: ms(1) });

            assert_eq!(failure(&Scenario { hold, ..scenario }), None);
        }
    }
}
