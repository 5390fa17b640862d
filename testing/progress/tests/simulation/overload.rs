//! Fixed scenarios that few seeds draw: more calls than a lock or its server can serve.

use crate::{
    failure,
    history::Call,
    run::run,
    scenario::{
        Arrivals, BRIEF_WAIT, Disturbance, Link, Lock, Names, Patience, Scenario, Service,
        StoreKind::{self, HandOffs, Hints, PolledQueue, Quorum},
        ms,
    },
};

/// Starts 2,000 calls at once on a server that answers 500 requests a second.
fn burst(store: StoreKind, clients: usize, lock: Lock, names: Names) -> Scenario {
    let basic = Scenario::basic(ms(5));
    Scenario {
        store,
        link: Link { jitter: 0.3, service: Service::OneByOne(ms(2)), ..basic.link },
        clients,
        lock,
        names,
        arrivals: Arrivals::Burst { calls: 2_000 },
        ttl: ms(10_000),
        hold: ms(1),
        ..basic
    }
}

/// Starts five calls for one lock in each round trip, on a fast server.
fn excess(store: StoreKind, clients: usize, lock: Lock, patience: Patience) -> Scenario {
    let names = Names::Shared(if lock == Lock::Sets(2) { 2 } else { 1 });
    let link = Scenario::basic(ms(100)).link;
    let arrivals = Arrivals::Excess { interval: ms(20) };
    Scenario { link, arrivals, patience, ..burst(store, clients, lock, names) }
}

#[test]
fn hand_offs_skip_the_waiters_that_are_about_to_give_up() {
    for store in [HandOffs, PolledQueue] {
        for lock in [Lock::StrictMutex, Lock::Semaphore(1), Lock::Reentrant, Lock::Sets(2)] {
            for limit in [ms(500), ms(1_000)] {
                assert_eq!(failure(&excess(store, 4, lock, Patience::Wait(limit))), None);
            }
        }
    }
}

#[test]
fn a_wait_limit_does_not_waste_the_grant_of_a_retry() {
    assert_eq!(failure(&excess(HandOffs, 4, Lock::Registry, Patience::Wait(ms(1_000)))), None);
}

#[test]
fn waits_shorter_than_a_round_trip_do_not_block_each_other() {
    for lock in [Lock::Mutex, Lock::StrictMutex] {
        assert_eq!(failure(&excess(HandOffs, 20, lock, Patience::Wait(BRIEF_WAIT))), None);
    }
}

#[test]
fn pollers_do_not_keep_splitting_the_vote_of_a_distant_quorum() {
    let mut scenario = excess(Quorum, 60, Lock::Registry, Patience::Unlimited);
    scenario.link = Link { round_trip: ms(300), jitter: 0.3, ..scenario.link };
    scenario.arrivals = Arrivals::Loop { tasks: 60, pace: ms(1) };
    let grants = run(&scenario).history.calls.iter().filter_map(Call::granted_at).count();
    assert!(grants > 16, "{grants} grants");
}

#[test]
fn a_burst_of_composite_locks_mostly_waits_in_the_client() {
    let scenario = burst(PolledQueue, 1, Lock::AllOf, Names::Shared(3));
    let requests = run(&Scenario { hold: ms(200), ..scenario }).last_requests;
    assert!(requests < 700, "{requests} requests");
}

#[test]
fn polls_from_the_back_of_a_queue_do_not_delay_its_first_waiter() {
    assert_eq!(failure(&burst(PolledQueue, 1, Lock::Sets(4), Names::Shared(7))), None);
    assert_eq!(failure(&burst(HandOffs, 4, Lock::StrictMutex, Names::Shared(3))), None);
}

#[test]
fn clean_up_does_not_keep_a_server_saturated() {
    let scenario = burst(Hints, 20, Lock::Mutex, Names::Private);
    let patience = Patience::Wait(BRIEF_WAIT);
    assert_eq!(failure(&Scenario { patience, closes: false, ..scenario }), None);
}

#[test]
fn clean_up_does_not_keep_a_quorum_saturated() {
    let mut scenario = burst(Quorum, 1, Lock::Sets(4), Names::Shared(4));
    scenario.link = Link { round_trip: ms(1), outbound: 0.1, ..scenario.link };
    scenario.arrivals = Arrivals::Burst { calls: 300 };
    (scenario.disturbance, scenario.disturbed_for) = (Disturbance::LostReplies, ms(450));
    (scenario.drops_guards, scenario.closes, scenario.ttl) = (true, false, ms(30_000));
    for seed in 0..5 {
        assert_eq!(failure(&Scenario { seed, ..scenario.clone() }), None);
    }
}

#[test]
fn waiters_do_not_saturate_a_quorum_with_ballots() {
    assert_eq!(failure(&burst(Quorum, 20, Lock::Mutex, Names::Shared(3))), None);
}

#[test]
fn one_refusal_does_not_undo_the_room_that_many_readers_found() {
    let mut scenario = excess(HandOffs, 1, Lock::ReadersAndWriters, Patience::Wait(ms(1_000)));
    (scenario.arrivals, scenario.hold) = (Arrivals::Excess { interval: ms(2) }, ms(200));
    let calls = run(&scenario).history.calls;
    let grants = calls.iter().filter_map(Call::granted_at).count();
    assert!(grants > calls.len() / 3, "{grants} grants for {} calls", calls.len());
}

#[test]
fn timeouts_of_callers_cost_a_shared_lock_little_more_than_wait_limits() {
    for (lock, hold) in [(Lock::ReadersAndWriters, ms(0)), (Lock::Semaphore(40), ms(200))] {
        let grants = |patience| {
            let arrivals = Arrivals::Excess { interval: ms(4) };
            let scenario = Scenario { hold, arrivals, ..excess(HandOffs, 1, lock, patience) };
            let calls = run(&scenario).history.calls;
            calls.iter().filter(|call| call.granted_at() > Some(ms(5_000))).count()
        };
        let [own, limited] = [Patience::Timeout(ms(1_000)), Patience::Wait(ms(1_000))].map(grants);
        assert!(own > limited * 3 / 4, "{own} grants against {limited}");
    }
}
