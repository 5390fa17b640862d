//! Tests the checks, by altering the record of a run that passes.

use std::time::Duration;

use super::{Check, judge};
use crate::{
    failure,
    history::{Call, Outcome},
    run::run,
    scenario::{Arrivals, Disturbance, Patience, Scenario, Service, ms},
};

const LIMIT: Duration = ms(300);

fn burst(disturbance: Disturbance) -> Scenario {
    Scenario {
        arrivals: Arrivals::Burst { calls: 3 },
        patience: Patience::Wait(LIMIT),
        ttl: ms(10_000),
        hold: ms(20),
        disturbance,
        disturbed_for: if disturbance == Disturbance::None { ms(0) } else { ms(3_000) },
        ..Scenario::basic(ms(1))
    }
}

/// Returns the checks that fail after `alter` has changed the first call.
fn failed_checks(scenario: &Scenario, alter: impl FnOnce(&mut Call)) -> Vec<Check> {
    let mut outcomes = run(scenario);
    assert_eq!(judge(scenario, &outcomes), []);

    alter(&mut outcomes.history.calls[0]);
    judge(scenario, &outcomes).into_iter().map(|(check, _)| check).collect()
}

fn lose_lease(call: &mut Call) {
    call.result = Some((call.started + ms(1), Outcome::Granted(0)));
    call.ended = Some((call.started + ms(20), false));
}

fn return_late(by: Duration) -> impl FnOnce(&mut Call) {
    move |call| {
        call.result = Some((call.started + LIMIT + by, Outcome::Busy));
        call.ended = None;
    }
}

#[test]
fn a_call_of_a_small_burst_may_lose_its_lease_only_if_the_store_is_disturbed() {
    for disturbance in [Disturbance::None, Disturbance::LongHolder, Disturbance::BlockedRuntime] {
        assert_eq!(failed_checks(&burst(disturbance), lose_lease), [Check::Leases]);
    }
    assert_eq!(failed_checks(&burst(Disturbance::Stall), lose_lease), []);
}

#[test]
fn a_backlog_may_cost_a_lease_only_if_it_outlasts_a_claim() {
    let slow_burst = |calls| {
        let mut scenario = burst(Disturbance::None);
        scenario.link.service = Service::OneByOne(ms(2));
        Scenario { clients: 20, arrivals: Arrivals::Burst { calls }, ..scenario }
    };

    // Each call occupies the server for 4 ms.
    assert_eq!(failed_checks(&slow_burst(749), lose_lease), [Check::Leases]);
    assert_eq!(failed_checks(&slow_burst(750), lose_lease), []);
}

#[test]
fn a_blocked_task_may_lose_only_a_grant_that_it_had_not_read() {
    // This seed reads a grant with about one second left, which is less than its round trip.
    assert_eq!(failure(&Scenario::of(146_905_634)), None);

    let lose_held_lease = |call: &mut Call| {
        let resumed = call.started;
        call.started = ms(0);
        call.result = Some((ms(1), Outcome::Granted(0)));
        call.ended = Some((resumed, false));
    };
    let failed = failed_checks(&burst(Disturbance::BlockedRuntime), lose_held_lease);
    assert_eq!(failed, [Check::Leases]);
}

#[test]
fn a_stall_of_a_nearby_server_does_not_excuse_a_late_call() {
    assert_eq!(failed_checks(&burst(Disturbance::Stall), return_late(ms(100))), []);

    let failed = failed_checks(&burst(Disturbance::Stall), return_late(ms(110)));
    assert_eq!(failed, [Check::NearbyWait, Check::WaitLimit]);
}

#[test]
fn a_late_call_after_lost_replies_is_only_counted_up_to_the_ceiling() {
    let failed = failed_checks(&burst(Disturbance::LostReplies), return_late(ms(4_000)));
    assert_eq!(failed, [Check::WaitLimit]);

    let failed = failed_checks(&burst(Disturbance::LostReplies), return_late(ms(4_100)));
    assert_eq!(failed, [Check::Ceiling, Check::WaitLimit]);
}

#[test]
fn a_call_must_return_soon_after_its_client_is_closed() {
    // The burst starts 9 s before the end of the run.
    let scenario = burst(Disturbance::None);

    let failed = failed_checks(&scenario, return_late(ms(10_000)));
    assert!(!failed.contains(&Check::Closing));

    let failed = failed_checks(&scenario, return_late(ms(12_000)));
    assert!(failed.contains(&Check::Closing));
}
