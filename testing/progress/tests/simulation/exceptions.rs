//! Tests the checks: a documented exception needs its condition, and ends at its bound.
//!
//! Each test alters the record of a run that passes. If a change to the client makes a seed miss its
//! exception, disable that exception to find another seed.

use std::time::Duration;

use crate::{
    call::{Access, Task},
    checks::{Check, judge},
    history::{Call, Outcome},
    run::{CleanUp, Outcomes, run},
    scenario::{Disturbance, Lock, Names, Patience, Scenario, StoreKind, ms},
    traffic::{Acquire, Answer, SlowReply},
};

const LOST_REPLIES: u64 = 475;
const SEEMS_BLOCKED: u64 = 3_413;
const SEEMS_BLOCKED_ON_A_QUORUM: u64 = 122_914_014;
const REPEATS_A_RELEASE: u64 = 282_440_947;
const SLEEPS_AFTER_A_SLOW_SPELL: u64 = 282_442_325;
const EXPIRED_CLAIMS: [u64; 2] = [55_239_977, 200_787_407];
const REJOINS_AT_THE_BACK: u64 = 122_918_284;
const TWO_ROUND_TRIPS: u64 = 60_131_182;
const SUBSCRIBES_WITHOUT_A_WAIT: u64 = 60_133_021;
const RESERVED_UNTIL_A_POLL: u64 = 60_135_551;
const SEEMS_TO_REENTER: u64 = 200_781_295;

#[track_caller]
fn assert_fails(scenario: &Scenario, check: Check, alter: impl FnOnce(&mut Outcomes)) {
    let mut outcomes = run(scenario);
    assert_eq!(judge(scenario, &outcomes), []);

    alter(&mut outcomes);
    assert_violates(scenario, &outcomes, check);
}

#[track_caller]
fn assert_violates(scenario: &Scenario, outcomes: &Outcomes, check: Check) {
    let violations = judge(scenario, outcomes);
    assert!(violations.iter().any(|it| it.0 == check), "no {check:?} in {violations:?}");
}

fn slowest_call(outcomes: &mut Outcomes) -> &mut Call {
    let waited = |call: &&mut Call| call.result.as_ref().map(|(at, _)| *at - call.started);
    outcomes.history.calls.iter_mut().max_by_key(waited).expect("a call")
}

fn clean_up(outcomes: &mut Outcomes) -> &mut CleanUp {
    outcomes.clean_up.as_mut().expect("a run whose calls finished")
}

fn end_after(call: &mut Call, wait: Duration) {
    call.result = Some((call.started + wait, Outcome::Busy));
    call.ended = None;
}

/// Makes the first call find its lock busy without a subscription, and end after `wait`.
fn subscribe_and_end_after(outcomes: &mut Outcomes, wait: Duration) {
    let call = outcomes.history.calls.iter_mut().find(|it| it.request.group == 0);
    let call = call.expect("a call");
    end_after(call, wait);

    let acquire = outcomes.traffic.acquires.iter_mut().find(|it| it.call == Some(call.number));
    let acquire = acquire.expect("a request");
    acquire.answer = Answer::NotGranted;
    acquire.is_subscribed = false;
}

fn lengthen_claims(outcomes: &mut Outcomes) {
    for acquire in &mut outcomes.traffic.acquires {
        if let Answer::Granted { remaining } = &mut acquire.answer {
            *remaining = ms(30_000);
        }
    }
}

#[test]
fn lost_replies_excuse_one_request_timeout() {
    assert_fails(&Scenario::of(LOST_REPLIES), Check::WaitLimit, |outcomes| {
        end_after(slowest_call(outcomes), ms(1_010));
    });
}

#[test]
fn lost_replies_excuse_nothing_after_a_prompt_grant() {
    assert_fails(&Scenario::of(LOST_REPLIES), Check::WaitLimit, |outcomes| {
        end_after(outcomes.history.calls.last_mut().expect("a call"), ms(110));
    });
}

#[test]
fn slow_link_excuses_one_request_timeout_after_a_missed_deadline() {
    let scenario = Scenario::of(SEEMS_BLOCKED);
    // Four round trips take up to 6.25 s, and the request timeout is at most 5 s.
    assert_fails(&scenario, Check::WaitLimit, |it| end_after(slowest_call(it), ms(11_300)));
}

#[test]
fn missed_deadline_excuses_only_the_call_whose_first_request_missed_it() {
    for seed in [SEEMS_BLOCKED, SEEMS_BLOCKED_ON_A_QUORUM] {
        assert_fails(&Scenario::of(seed), Check::WaitLimit, |outcomes| {
            // The slowest call now meets its first deadline, and misses only a later one.
            let call = slowest_call(outcomes).number;
            let first = outcomes.traffic.first_requests.remove(&call).expect("a request");
            for name in first.keys() {
                outcomes.traffic.record_request(call, name, Duration::ZERO);
                outcomes.traffic.record_request(call, name, ms(1_000));
            }
        });
    }
}

#[test]
fn slow_reply_excuses_only_its_own_client_once_it_has_arrived() {
    let patience = Patience::OneAttempt;
    let scenario = Scenario { lock: Lock::Mutex, patience, ..Scenario::of(LOST_REPLIES) };

    for (is_own, read) in [(false, Duration::ZERO), (true, scenario.timeline().end)] {
        assert_fails(&scenario, Check::WaitLimit, |outcomes| {
            let call = &mut outcomes.history.calls[0];
            end_after(call, ms(1_010));

            let client = if is_own { call.request.client } else { call.request.client + 1 };
            outcomes.traffic.record_reply(client, SlowReply { read, took: ms(2_000) });
        });
    }
}

#[test]
fn blocked_runtime_excuses_only_its_own_client_until_soon_after_it_resumes() {
    let disturbance = Disturbance::BlockedRuntime;
    let scenario = Scenario { disturbance, ..Scenario::of(LOST_REPLIES) };
    let disturbed = scenario.timeline().disturbed;

    for (client, wait) in [(0, scenario.disturbed_for + ms(5_500)), (1, ms(500))] {
        assert_fails(&scenario, Check::WaitLimit, |outcomes| {
            let mut calls = outcomes.history.calls.iter_mut();
            let last = calls.rfind(|it| it.request.client == client && it.started < disturbed);
            end_after(last.expect("a call"), wait);
        });
    }
}

#[test]
fn blocked_runtime_excuses_no_further_attempt_of_a_call_that_has_had_one() {
    let disturbance = Disturbance::BlockedRuntime;
    let scenario = Scenario { disturbance, ..Scenario::of(LOST_REPLIES) };
    let timeline = scenario.timeline();

    assert_fails(&scenario, Check::WaitLimit, |outcomes| {
        // The first call finds its lock busy, and ends half a second after its runtime resumes.
        let call = outcomes.history.calls.iter_mut().find(|it| it.request.client == 0);
        let call = call.expect("a call");
        end_after(call, timeline.healed + ms(500) - call.started);

        let acquire = outcomes.traffic.acquires.iter_mut().find(|it| it.call == Some(call.number));
        acquire.expect("a request").answer = Answer::NotGranted;
    });
}

#[test]
fn single_attempt_gets_one_request_timeout() {
    let patience = Patience::OneAttempt;
    let scenario = Scenario { lock: Lock::Mutex, patience, ..Scenario::of(LOST_REPLIES) };
    assert_fails(&scenario, Check::WaitLimit, |it| end_after(&mut it.history.calls[0], ms(1_010)));
}

#[test]
fn reentrant_mutex_on_a_quorum_gets_eight_round_trips() {
    // Call 47 has a limit of 2 s, and eight round trips take up to 650 ms.
    let scenario = Scenario::of(TWO_ROUND_TRIPS);
    assert_fails(&scenario, Check::WaitLimit, |it| end_after(&mut it.history.calls[47], ms(2_660)));
}

#[test]
fn eight_round_trips_must_fit_in_one_request_timeout() {
    // The limit is 2 s and the request timeout is 1 s, which now fits four round trips but not eight.
    let mut scenario = Scenario::of(TWO_ROUND_TRIPS);
    scenario.link.round_trip = ms(140);

    assert_fails(&scenario, Check::WaitLimit, |it| end_after(&mut it.history.calls[0], ms(3_010)));
}

#[test]
fn other_locks_and_stores_get_four_round_trips() {
    let mutex = Scenario { lock: Lock::Mutex, ..Scenario::of(TWO_ROUND_TRIPS) };
    let one_server = Scenario { store: StoreKind::HandOffs, ..Scenario::of(TWO_ROUND_TRIPS) };

    for scenario in [mutex, one_server] {
        assert_fails(&scenario, Check::WaitLimit, |outcomes| {
            end_after(&mut outcomes.history.calls[47], ms(2_345));
        });
    }
}

#[test]
fn enqueue_without_a_wait_gets_more_time_only_to_subscribe() {
    let scenario = Scenario::of(SUBSCRIBES_WITHOUT_A_WAIT);
    assert_fails(&scenario, Check::WaitLimit, |outcomes| {
        outcomes.traffic.acquires.iter_mut().for_each(|it| it.is_subscribed = true);
    });

    // `enqueue` and `granted` each get two requests of 1 s, and one subscription of 5 s.
    assert_fails(&scenario, Check::WaitLimit, |outcomes| {
        end_after(&mut outcomes.history.calls[21], ms(14_100));
    });

    // On a healthy store, a subscription has the configured timeout too.
    let healthy = Scenario { disturbance: Disturbance::None, ..scenario };
    assert_fails(&healthy, Check::WaitLimit, |it| subscribe_and_end_after(it, ms(8_100)));
}

#[test]
fn enqueue_with_a_wait_gets_no_time_to_subscribe() {
    let scenario = Scenario {
        patience: Patience::Wait(ms(2_000)),
        disturbance: Disturbance::None,
        ..Scenario::of(SUBSCRIBES_WITHOUT_A_WAIT)
    };

    // `enqueue` and `granted` each get the limit and the usual overrun.
    assert_fails(&scenario, Check::WaitLimit, |it| subscribe_and_end_after(it, ms(4_300)));
}

#[test]
fn only_polling_sets_leave_their_names_unused_for_seconds() {
    // Nothing is held from 43.4 to 46.9 s.
    let scenario = Scenario::of(RESERVED_UNTIL_A_POLL);
    let mut outcomes = run(&scenario);
    assert_eq!(judge(&scenario, &outcomes), []);

    let notified = Scenario { store: StoreKind::HandOffs, ..scenario.clone() };
    assert_violates(&notified, &outcomes, Check::Livelock);
    let without_sets = Scenario { lock: Lock::AllOf, ..scenario.clone() };
    assert_violates(&without_sets, &outcomes, Check::Livelock);

    let idle = ms(43_500)..ms(50_500);
    outcomes.history.calls.retain(|it| it.granted_at().is_none_or(|at| !idle.contains(&at)));
    assert_violates(&scenario, &outcomes, Check::Livelock);

    // More sets for each name do not extend the exception beyond 5 s.
    let crowded = Scenario { names: Names::Shared(1), ..scenario };
    assert_violates(&crowded, &outcomes, Check::Livelock);
}

#[test]
fn waiter_gets_a_second_turn_only_after_a_late_grant() {
    for seed in EXPIRED_CLAIMS {
        assert_fails(&Scenario::of(seed), Check::Lockout, lengthen_claims);
    }
}

#[test]
fn waiter_loses_its_place_only_after_a_late_grant() {
    assert_fails(&Scenario::of(REJOINS_AT_THE_BACK), Check::Starvation, lengthen_claims);
}

#[test]
fn waiter_keeps_its_place_before_a_late_grant_and_after_it_has_rejoined() {
    // Call 43 gets a late grant at 127.9 s and rejoins at 131.8 s. Call 53 then passes it.
    let scenario = Scenario::of(REJOINS_AT_THE_BACK);
    assert_fails(&scenario, Check::Starvation, |it| it.history.calls[53].started = ms(140_000));

    assert_fails(&scenario, Check::Starvation, |outcomes| {
        let call = &mut outcomes.history.calls[53];
        call.started = ms(110_000);
        call.result.as_mut().expect("a grant").0 = ms(127_000);
    });
}

#[test]
fn only_an_owner_that_has_just_held_the_lock_may_pass() {
    assert_fails(&Scenario::of(SEEMS_TO_REENTER), Check::Lockout, |outcomes| {
        for (number, call) in (0..).zip(&mut outcomes.history.calls) {
            call.request.access = Access::Owner(Task { group: 0, number });
        }
    });
}

#[test]
fn client_of_a_distant_quorum_repeats_a_release_for_one_maximum_ttl() {
    let scenario = Scenario::of(REPEATS_A_RELEASE);
    assert_fails(&scenario, Check::Cost, |it| _ = clean_up(it).lasted.insert(11, ms(70_001)));

    // The run has 12 calls, which may cause six requests each.
    assert_fails(&scenario, Check::Cost, |it| clean_up(it).requests = 73);
}

#[test]
fn only_a_client_whose_first_acquire_timed_out_may_repeat_a_release() {
    // Client 11 repeats a release, and client 19 makes no call.
    let scenario = Scenario::of(REPEATS_A_RELEASE);
    assert_fails(&scenario, Check::Cost, |it| _ = clean_up(it).lasted.insert(19, ms(40_001)));

    assert_fails(&scenario, Check::Cost, |outcomes| {
        // Two servers now answer client 11 before it misses their replies.
        let acquires = &mut outcomes.traffic.acquires;
        let first = acquires.iter().position(|it| it.connection.client == 11).expect("a request");
        let answered = [first, first + 1]
            .map(|index| Acquire { answer: Answer::NotGranted, ..acquires[index].clone() });
        acquires.splice(first..first, answered);
    });
}

#[test]
fn slow_spell_excuses_no_waiter_whose_entry_has_not_expired() {
    assert_fails(&Scenario::of(SLEEPS_AFTER_A_SLOW_SPELL), Check::Livelock, |outcomes| {
        for acquire in &mut outcomes.traffic.acquires {
            acquire.entry_lifetime = Some(ms(60_000));
        }
    });
}

#[test]
fn slow_spell_excuses_a_waiter_that_queued_in_it_for_one_ttl() {
    // Call 24 queues at 14.6 s, and wakes at 44.1 s.
    let scenario = Scenario::of(SLEEPS_AFTER_A_SLOW_SPELL);
    assert_fails(&scenario, Check::Livelock, |outcomes| {
        outcomes.traffic.acquires.retain(|it| it.call != Some(24));
    });

    // Its first request now queues it, so its excuse ends about 7 s earlier.
    assert_fails(&scenario, Check::Livelock, |outcomes| {
        let acquires = &mut outcomes.traffic.acquires;
        acquires.retain(|it| it.call != Some(24) || it.time.end < ms(8_000));
        for acquire in acquires.iter_mut().filter(|it| it.call == Some(24)) {
            acquire.answer = Answer::NotGranted;
            acquire.entry_lifetime = Some(ms(3_000));
        }
    });
}

#[test]
fn lost_lease_fails_beside_an_exception() {
    assert_fails(&Scenario::of(LOST_REPLIES), Check::Leases, |it| it.kept_bystander = false);
}
