//! Tests when a waiter takes over from a killed or frozen holder, and that the witness detects a
//! broken lock.

use std::time::{Duration, Instant};

use fencelock_testkit::process::{Signal, cont, group_members, stop_between_transactions};
use fencelock_testkit::{Process, RedisServer, Witness, eventually, witness};

use crate::support::exclusion::{check_tokens, group};
use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

/// The time that a waiter may need to wake, acquire and start its command on a busy machine.
const SLACK: Duration = Duration::from_secs(3);

const HOLD: &str = "trap '' TERM; echo $FENCELOCK_FENCING_TOKEN >>tokens; echo inside $PPID; \
                    (while :; do sleep 0.5; done) & while :; do sleep 0.5; done";
const PASS: &str = "echo $FENCELOCK_FENCING_TOKEN >>tokens; echo inside $PPID";

/// Starts a holder that runs until it is killed, and a waiter.
fn holder_and_waiter(fixture: &Fixture, witness: &Witness, ttl: &str) -> (Process, u32, Process) {
    let mut holder = fixture.run_inside(witness, &["job", "--ttl", ttl], HOLD);
    holder.wait_for_stdout(LIMIT, "inside ");
    let group = group(&holder).unwrap();
    let mut waiter = fixture.run_inside(witness, &["job"], PASS);
    wait_for_stderr(&mut waiter, "waiting for lock `job`");
    (holder, group, waiter)
}

/// Waits for the waiter to finish, and returns the time elapsed.
fn time_to_enter(waiter: &mut Process, since: Instant) -> Duration {
    let ended = finish(waiter);
    let took = since.elapsed();
    assert_eq!(ended.code, 0, "{ended:?}");
    took
}

fn assert_in_order(fixture: &Fixture, witness: &Witness, entries: usize) {
    let verdict = witness.check();
    verdict.assert_exclusive();
    assert_eq!(verdict.entries, entries);
    assert_eq!(check_tokens(&fixture.read("tokens")), Ok(entries));
}

#[test]
fn killed_holder_is_replaced_immediately_on_sqlite() {
    let fixture = Fixture::new();
    let witness = fixture.witness("job");
    for _ in 0..3 {
        let (mut holder, group, mut waiter) = holder_and_waiter(&fixture, &witness, "10m");
        let killed = Instant::now();
        holder.signal(Signal::KILL);
        // The waiter needs neither the ten-minute TTL nor the ten-second heartbeat.
        let took = time_to_enter(&mut waiter, killed);
        println!("free after {took:?}");
        assert!(took < Duration::from_secs(5), "{took:?}");
        assert_eq!(group_members(group), Vec::<u32>::new());
        assert_eq!(finish(&mut holder).code, 137);
    }
    assert_in_order(&fixture, &witness, 6);
}

#[test]
fn killed_holder_is_replaced_within_the_ttl_on_redis() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let witness = fixture.witness("job");
    let ttl = Duration::from_secs(2);
    for _ in 0..3 {
        let (mut holder, group, mut waiter) = holder_and_waiter(&fixture, &witness, "2s");
        let killed = Instant::now();
        holder.signal(Signal::KILL);
        let took = time_to_enter(&mut waiter, killed);
        println!("free after {took:?} of {ttl:?}");
        assert!(took < ttl + SLACK, "{took:?}");
        assert_eq!(group_members(group), Vec::<u32>::new());
        assert_eq!(finish(&mut holder).code, 137);
    }
    assert_in_order(&fixture, &witness, 6);
}

fn assert_frozen_holder_is_replaced(fixture: &Fixture) {
    let witness = fixture.witness("job");
    let ttl = Duration::from_secs(3);
    let (mut holder, group, mut waiter) = holder_and_waiter(fixture, &witness, "3s");
    stop_between_transactions(holder.pid());
    let frozen = Instant::now();
    let took = time_to_enter(&mut waiter, frozen);
    println!("free after {took:?} of {ttl:?}");
    assert!(took < ttl + SLACK, "{took:?}");
    assert_eq!(group_members(group), Vec::<u32>::new());
    cont(holder.pid());
    let ended = finish(&mut holder);
    assert_eq!(ended.code, 79, "{ended:?}");
    assert_in_order(fixture, &witness, 2);
}

#[test]
fn frozen_holder_is_replaced_without_overlap_on_sqlite() {
    assert_frozen_holder_is_replaced(&Fixture::new());
}

#[test]
fn frozen_holder_is_replaced_without_overlap_on_redis() {
    let server = RedisServer::start();
    assert_frozen_holder_is_replaced(&Fixture::on(&server));
}

#[test]
fn witness_detects_holders_in_separate_stores() {
    let fixture = Fixture::new();
    let witness = fixture.witness("job");
    let mut holder = fixture.run_inside(&witness, &["job"], HOLD);
    holder.wait_for_stdout(LIMIT, "inside ");
    let elsewhere = fixture.other_store("elsewhere");
    let mut other = fixture.run_inside(&witness, &["job", "--store", &elsewhere], PASS);
    let ended = finish(&mut other);
    assert_eq!(ended.code, witness::OVERLAP_EXIT, "{ended:?}");
    assert_eq!(witness.check().overlaps.len(), 1);
    let group = group(&holder).unwrap();
    holder.signal(Signal::KILL);
    eventually(LIMIT, "the holder's command is gone", || group_members(group).is_empty());
}

#[test]
fn non_increasing_tokens_are_detected() {
    assert_eq!(check_tokens("1\n2\n10\n"), Ok(3));
    for wrong in ["1\n1\n", "2\n1\n", "1\n\n2\n"] {
        assert!(check_tokens(wrong).is_err(), "{wrong:?}");
    }
}
