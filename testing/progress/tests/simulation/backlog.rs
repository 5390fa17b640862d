//! Fixed scenarios for the backlogs that few seeds draw: many calls in flight, each with a limit.

use std::time::Duration;

use crate::{
    failure,
    run::run,
    scenario::{
        Arrivals, Disturbance, Link, Lock, Names, Patience, Scenario, Service, StoreKind, ms,
    },
};

/// About 24 requests are in flight, and a stall outlasts every limit.
fn stalled(lock: Lock, names: Names, patience: Patience) -> Scenario {
    let service = Service::OneByOne(Duration::from_micros(20));
    Scenario {
        seed: 0,
        store: StoreKind::HandOffs,
        link: Link { round_trip: ms(160), outbound: 0.5, jitter: 0.0, service },
        clients: 1,
        lock,
        names,
        arrivals: Arrivals::Steady { interval: Duration::from_micros(6_600) },
        patience,
        ttl: ms(30_000),
        hold: ms(0),
        drops_guards: false,
        disturbance: Disturbance::Stall,
        disturbed_for: ms(3_000),
        closes: true,
    }
}

fn assert_recovery(patience: Patience) {
    let one = Names::Shared(1);
    for (lock, names) in [
        (Lock::Mutex, Names::Private),
        (Lock::Mutex, one),
        (Lock::Readers, one),
        (Lock::Semaphore(200), one),
    ] {
        let mut scenario = stalled(lock, names, patience);
        assert_eq!(failure(&scenario), None);
        if names != Names::Private {
            scenario.disturbance = Disturbance::LongHolder;
            assert_eq!(failure(&scenario), None);
        }
    }
}

#[test]
fn calls_with_a_wait_limit_recover() {
    assert_recovery(Patience::Wait(ms(2_000)));
}

#[test]
fn calls_under_their_own_timeout_recover() {
    assert_recovery(Patience::Timeout(ms(2_000)));
}

#[test]
fn cancelled_calls_do_not_keep_a_busy_server_saturated() {
    let mut scenario = stalled(Lock::Mutex, Names::Private, Patience::Timeout(ms(1_000)));
    // The load uses three quarters of the server.
    scenario.link.service = Service::OneByOne(Duration::from_micros(2_500));
    assert_eq!(failure(&scenario), None);
}

#[test]
fn cancelled_call_costs_no_more_than_a_successful_one() {
    let requests = |limit| {
        let mut scenario = stalled(Lock::Mutex, Names::Private, Patience::Timeout(ms(limit)));
        scenario.disturbance = Disturbance::None;
        run(&scenario).last_requests
    };
    let (cancelled, successful) = (requests(100), requests(2_000));
    assert!(cancelled < successful * 11 / 10, "{cancelled} requests against {successful}");
}
