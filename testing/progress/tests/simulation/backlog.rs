//! Fixed scenarios for the backlogs that few seeds draw: many calls in flight, each with a limit.

use std::time::Duration;

use crate::{
    failure,
    history::Call,
    run::run,
    scenario::{
        Arrivals, Disturbance, Link, Lock, Names, Patience, Scenario, Service, StoreKind, ms,
    },
};

/// About 24 requests are in flight, and a stall outlasts every limit.
fn stalled(lock: Lock, names: Names, patience: Patience) -> Scenario {
    Scenario {
        lock,
        names,
        arrivals: Arrivals::Steady { interval: Duration::from_micros(6_600) },
        patience,
        disturbance: Disturbance::Stall,
        disturbed_for: ms(3_000),
        ..Scenario::basic(ms(160))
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

/// A queue of sets or of polling waiters is slower than the uncontended lock, so it may never drain.
#[test]
fn a_queue_that_does_not_drain_still_serves_callers_with_their_own_timeout() {
    use StoreKind::{HandOffs, Hints, PolledQueue, Quorum};
    for (store, lock, names, clients, interval) in [
        (HandOffs, Lock::Sets(2), 2, 4, 60),
        (HandOffs, Lock::AllOf, 2, 4, 60),
        (HandOffs, Lock::Registry, 1, 1, 60),
        (HandOffs, Lock::Semaphore(1), 1, 4, 30),
        (PolledQueue, Lock::Sets(2), 2, 1, 60),
        (PolledQueue, Lock::Semaphore(3), 1, 1, 30),
        (PolledQueue, Lock::Reentrant, 1, 4, 80),
        (Hints, Lock::AllOf, 2, 1, 80),
        (Quorum, Lock::Registry, 1, 1, 60),
    ] {
        let mut scenario = stalled(lock, Names::Shared(names), Patience::Timeout(ms(1_000)));
        (scenario.store, scenario.clients, scenario.hold) = (store, clients, ms(10));
        scenario.link = Link { round_trip: ms(40), jitter: 0.05, ..scenario.link };
        scenario.arrivals = Arrivals::Regular { interval: ms(interval) };
        let (end, calls) = (scenario.timeline().end, run(&scenario).history.calls);
        let grants = calls.iter().filter_map(Call::granted_at);
        let grants = grants.filter(|at| (end - ms(4_000)..end).contains(at)).count() as u64;
        assert!(grants * 2 > 4_000 / interval, "{grants} grants in {scenario:?}");
    }
}

#[test]
fn a_strict_queue_with_hand_offs_drains_although_its_callers_time_out() {
    for lock in [Lock::StrictMutex, Lock::Election] {
        let mut scenario = stalled(lock, Names::Shared(1), Patience::Timeout(ms(1_000)));
        (scenario.link.round_trip, scenario.clients, scenario.hold) = (ms(40), 4, ms(10));
        scenario.arrivals = Arrivals::Regular { interval: ms(60) };
        assert_eq!(failure(&scenario), None);
    }
}

#[test]
fn waiters_in_a_moving_queue_share_their_last_check() {
    let mut scenario = stalled(Lock::StrictMutex, Names::Shared(1), Patience::Wait(ms(2_000)));
    (scenario.link.round_trip, scenario.hold) = (ms(10), ms(100));
    scenario.arrivals = Arrivals::Regular { interval: ms(20) };
    // Each of the period's 100 calls joins the queue, and then leaves it or releases the lock.
    let requests = run(&scenario).last_requests;
    assert!(requests < 220, "{requests} requests");
}

#[test]
fn cancelled_calls_do_not_yield_to_other_clients_of_a_quorum_forever() {
    let mut scenario = stalled(Lock::Mutex, Names::Shared(1), Patience::Timeout(ms(1_700)));
    (scenario.store, scenario.disturbance) = (StoreKind::Quorum, Disturbance::None);
    scenario.arrivals = Arrivals::Excess { interval: ms(30) };
    assert_eq!(failure(&scenario), None);
}
