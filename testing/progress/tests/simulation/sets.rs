//! Fixed scenarios for many sets on few names, which can pass their reservations to each other.

use std::time::Duration;

use crate::{
    failure,
    scenario::{
        Arrivals, Disturbance, Link, Lock, Names, Patience, Scenario, Service, StoreKind, ms,
    },
};

/// Each call waits for two of eight names.
fn crowded(store: StoreKind, arrivals: Arrivals) -> Scenario {
    let service = Service::OneByOne(Duration::from_micros(20));
    Scenario {
        seed: 0,
        store,
        link: Link { round_trip: ms(5), outbound: 0.5, jitter: 0.0, service },
        clients: 4,
        lock: Lock::Sets(2),
        names: Names::Shared(8),
        arrivals,
        patience: Patience::Unlimited,
        ttl: ms(30_000),
        hold: ms(0),
        drops_guards: false,
        disturbance: Disturbance::None,
        disturbed_for: ms(0),
        closes: true,
        neighbours: None,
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
