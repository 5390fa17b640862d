//! Tests holders and waiters that are killed or frozen.

use std::time::Duration;

use fencelock_testkit::{Postgres, RedisServer, eventually};

use crate::{
    support::{TestStore, subscriptions},
    waiting::{
        child::{Child, LIMIT},
        driver::now,
    },
};

const TTL: Duration = Duration::from_secs(2);
/// A lower bound on the heartbeat interval.
const HEARTBEAT: Duration = Duration::from_secs(8);
/// The default claim is the whole of a TTL this short.
const CLAIM: Duration = TTL;
/// The extra delay that a loaded machine may cause.
const SLACK: Duration = Duration::from_millis(1_500);

/// Starts a holder and a subscribed waiter.
fn held(url: &str, ttl: Duration) -> (Child, Child) {
    let mut holder = Child::start(url);
    holder.lock("a", "job", "default", ttl);
    holder.granted("a");
    (holder, waiter(url, "b", 1))
}

/// Starts a process that is subscribed and waits at `position` in the queue.
fn waiter(url: &str, id: &str, position: u64) -> Child {
    let mut child = Child::start(url);
    child.lock(id, "job", "default", TTL);
    child.until_subscribed("job");
    assert_eq!(child.waiting("job"), position);
    assert!(child.seen("granted", id).is_none());
    child
}

/// Waits until a Redis server has only `left` subscriptions, and so has seen a process exit.
fn until_gone(store: &TestStore, left: usize) {
    if let TestStore::Redis(server, _) = store {
        eventually(LIMIT, "the server sees the closed socket", || subscriptions(server) == left);
    }
}

/// The holder is frozen first, so that its remaining TTL is known when it is killed.
#[test]
fn killed_holder_is_replaced_when_its_lease_ends() {
    for store in TestStore::with_queue() {
        let (holder, mut waiter) = held(&store.url(), TTL);
        holder.freeze();
        let asked = now();
        let left = remaining(&mut waiter);
        holder.kill();
        let killed = now();
        let granted = waiter.granted("b");
        let since_kill = Duration::from_nanos(granted.at.saturating_sub(killed));
        let late = i128::from(granted.at) - i128::from(asked) - left.as_nanos() as i128;
        println!(
            "{}: killed holder: followed {since_kill:?} after the kill (ttl {TTL:?}), {} us after \
             the end of its lease",
            store.url(),
            late / 1_000
        );
        assert!(since_kill < TTL + SLACK, "{since_kill:?}");
        // SQLite detects a dead process, but Redis must wait for the lease to expire.
        assert!(!store.is_redis() || late > -2_000_000, "{late} ns");
        assert_eq!(waiter.release("b").1.rest, "Held");
    }
}

/// Returns the remaining TTL of `job`.
fn remaining(child: &mut Child) -> Duration {
    let micros = child.ask("remaining", "job").rest;
    Duration::from_micros(micros.parse().expect("a number"))
}

/// The release must skip the dead waiter and notify the next. That waiter then either sends no
/// request, or acquires the lock before a claim could have expired.
fn skips_killed_waiter(before_kill: impl Fn(&mut Child)) {
    for store in TestStore::with_queue() {
        let (mut holder, mut first) = held(&store.url(), LIMIT);
        let mut second = waiter(&store.url(), "c", 2);
        let asked = second.requests();
        before_kill(&mut first);
        first.kill();
        until_gone(&store, 1);
        let (releasing, released) = holder.release("a");
        assert_eq!(released.rest, "Held");
        let granted = second.granted("c");
        let delay = granted.after(&releasing);
        println!("{}: killed first waiter: {delay:?} after the release", store.url());
        let more = second.requests() - asked;
        assert!(more == 0 || delay < CLAIM, "{more} requests, {delay:?}");
        assert!(delay < HEARTBEAT, "{delay:?}");
        second.release("c");
    }
}

#[test]
#[ignore = "slow"]
fn killed_first_waiter_causes_no_delay_needs_extended() {
    skips_killed_waiter(|_| {});
}

#[test]
#[ignore = "slow"]
fn killed_waiter_is_skipped_although_its_forked_child_lives_needs_extended() {
    skips_killed_waiter(|waiter| drop(waiter.ask("fork", "")));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn killed_waiter_stops_listening_although_its_forked_child_lives_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let listeners = || server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'");
    let (mut holder, mut waiter) = (Child::plain(&server.url()), Child::plain(&server.url()));
    holder.lock("a", "job", "default", LIMIT);
    holder.granted("a");
    waiter.lock("b", "job", "default", TTL);
    eventually(LIMIT, "the waiter listens", || listeners().trim() == "1");
    waiter.ask("fork", "");
    waiter.kill();
    eventually(LIMIT, "the server sees the closed socket", || listeners().trim() == "0");
}

#[test]
#[ignore = "slow"]
fn second_waiter_acquires_after_holder_and_first_are_killed_needs_extended() {
    for store in TestStore::with_queue() {
        let (holder, first) = held(&store.url(), TTL);
        let mut second = waiter(&store.url(), "c", 2);
        holder.freeze();
        let asked = now();
        let left = remaining(&mut second);
        first.kill();
        holder.kill();
        let granted = second.granted("c");
        let late = i128::from(granted.at) - i128::from(asked) - left.as_nanos() as i128;
        println!("{}: both killed: {} us after the end of the lease", store.url(), late / 1_000);
        assert!(late < SLACK.as_nanos() as i128, "{late} ns");
        second.release("c");
    }
}

/// The first waiter is frozen, so it cannot accept its hand-off, and is then killed.
#[test]
#[ignore = "slow"]
fn waiter_killed_during_a_hand_off_costs_one_claim_needs_extended() {
    for store in TestStore::with_queue() {
        let (mut holder, first) = held(&store.url(), LIMIT);
        let mut second = waiter(&store.url(), "c", 2);
        first.freeze();
        let (releasing, _) = holder.release("a");
        assert_eq!(second.waiting("job"), 1, "the lock was handed to the frozen waiter");
        first.kill();
        let granted = second.granted("c");
        let delay = granted.after(&releasing);
        println!("{}: killed when granted: {delay:?} after the release", store.url());
        assert!(delay < CLAIM + SLACK, "{delay:?}");
        assert!(!store.is_redis() || delay > CLAIM - Duration::from_millis(5), "{delay:?}");
        second.release("c");
    }
}

#[test]
fn frozen_holder_learns_of_its_loss() {
    for store in TestStore::with_queue() {
        let (mut holder, mut waiter) = held(&store.url(), Duration::from_secs(1));
        let first = holder.granted("a");
        holder.freeze();
        let second = waiter.granted("b");
        assert!(second.token() > first.token());
        holder.thaw();
        assert!(!holder.is_valid("a"));
        let lost = holder.wait("lost", "a");
        println!("{}: thawed holder: lost, {}", store.url(), lost.rest);
        let (_, released) = holder.release("a");
        assert!(["Taken", "Expired"].contains(&released.rest.as_str()), "{released:?}");
        assert!(waiter.is_valid("b"), "the new holder's lease is intact");
        assert_eq!(waiter.release("b").1.rest, "Held");
    }
}

#[test]
#[ignore = "slow"]
fn waiter_frozen_during_its_turn_queues_again_needs_extended() {
    for store in TestStore::with_queue() {
        let (mut holder, mut first) = held(&store.url(), LIMIT);
        let mut second = waiter(&store.url(), "c", 2);
        first.freeze();
        let asked = {
            let (releasing, _) = holder.release("a");
            let granted = second.granted("c");
            println!(
                "{}: frozen waiter: the next acquired after {:?}",
                store.url(),
                granted.after(&releasing)
            );
            first.thaw();
            granted
        };
        // The thawed waiter joins the queue again.
        eventually(LIMIT, "the waiter is queued again", || second.waiting("job") == 1);
        assert!(first.seen("granted", "b").is_none());
        assert!(second.is_valid("c"));
        let (releasing, _) = second.release("c");
        let granted = first.granted("b");
        assert!(granted.at > releasing.at && granted.token() > asked.token());
        assert!(first.is_valid("b"));
        assert_eq!(first.release("b").1.rest, "Held");
    }
}

#[test]
#[ignore = "slow"]
fn hand_off_completes_after_a_server_freeze_needs_extended() {
    let server = RedisServer::start();
    let (mut holder, mut first) = held(&server.url(), LIMIT);
    server.freeze();
    holder.send(format_args!("release a"));
    holder.wait("releasing", "a");
    server.resume();
    let granted = first.granted("b");
    println!(
        "frozen server: {:?} after the release",
        granted.after(&holder.wait("releasing", "a"))
    );
    assert!(first.is_valid("b"));
    first.release("b");
}
