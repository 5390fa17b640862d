//! Tests the hidden methods with which a binding counts the hold limits from the start of its work.

use std::{future::pending, pin::pin, time::Duration};

use fencelock::{
    Held, LossReason, Mutex,
    store::StoreErrorKind,
    sync::{LeaseState, Moment},
    testing::{Fault, Operation},
};
use tokio::{sync::oneshot, task::JoinHandle};

use crate::support::{Simulation, millis, poll_once, secs, take, until, within};

/// A little more than a third of every term here, so that each step makes one renewal due.
const STEP: Duration = secs(4);
const TTL: Duration = secs(10);
const MAX_HOLD: Duration = secs(11);

/// One of these TTLs is below `MAX_HOLD`, and the other is capped by it.
const TTLS: [Duration; 2] = [TTL, secs(60)];

/// A lock whose work does nothing, as a binding holds it.
struct Holder {
    held: Held,
    run: JoinHandle<()>,
}

impl Holder {
    async fn of(mutex: Mutex) -> Self {
        let (sender, receiver) = oneshot::channel();
        let run = tokio::spawn(async move {
            let work = |held| {
                sender.send(held).unwrap();
                pending::<()>()
            };
            mutex.run(work).await.unwrap_err();
        });

        let held = within(receiver).await.unwrap();
        Self { held, run }
    }
}

fn after(sim: &Simulation, span: Duration) -> Moment {
    sim.clock.now().saturating_add(span)
}

fn begin_outage(sim: &Simulation) {
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
}

/// Advances the clock by one step, and waits for the keeper's renewal.
async fn renew(sim: &Simulation, held: &Held) {
    let before = held.deadline();

    sim.clock.advance(STEP);
    until("the lease is renewed", || held.deadline() > before).await;

    assert!(held.validity_left() <= sim.ttl_left("job"), "the store keeps the lock for longer");
    // The margin is the allowance for drift.
    assert!(sim.ttl_left("job") < MAX_HOLD + MAX_HOLD / 50, "the TTL is capped at `max_hold`");
}

/// Checks that renewals keep the lease until exactly `end`, when it reaches `max_hold`.
async fn check_max_hold_ends_at(sim: &Simulation, held: &Held, end: Moment) {
    while held.deadline() < end {
        renew(sim, held).await;
    }
    assert_eq!(held.deadline(), end);

    sim.clock.advance(held.validity_left());

    assert_eq!(within(held.lost()).await, LossReason::MaxHold);
    until("the lock is released", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn deferred_lease_is_renewed_until_max_hold_after_the_latest_start() {
    for ttl in TTLS {
        let sim = Simulation::new();
        let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(ttl).max_hold(MAX_HOLD)).await;

        held.defer_limits(MAX_HOLD);

        check_max_hold_ends_at(&sim, &held, after(&sim, 2 * MAX_HOLD)).await;
    }
}

#[tokio::test]
async fn deferral_resumes_renewals_that_the_keeper_has_ruled_out() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(secs(60)).max_hold(MAX_HOLD)).await;
    // The keeper plans its new leases in the tick that sends this release.
    drop(take(sim.mutex("other")).await);
    until("the keeper has caught up", || !sim.is_held("other")).await;

    held.defer_limits(MAX_HOLD);

    renew(&sim, &held).await;
}

#[tokio::test]
async fn max_hold_counts_from_the_start() {
    for ttl in TTLS {
        for steps in 0..3 {
            let sim = Simulation::new();
            let mutex = sim.mutex("job").ttl(ttl).max_hold(MAX_HOLD);
            let Holder { held, .. } = Holder::of(mutex).await;
            held.defer_limits(MAX_HOLD);
            for _ in 0..steps {
                renew(&sim, &held).await;
            }

            held.start_limits();

            check_max_hold_ends_at(&sim, &held, after(&sim, MAX_HOLD)).await;
        }
    }
}

#[tokio::test]
async fn late_start_does_not_move_max_hold_later() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL).max_hold(MAX_HOLD)).await;
    let span = STEP / 2;
    let end = after(&sim, span + MAX_HOLD);
    held.defer_limits(span);
    renew(&sim, &held).await;

    held.start_limits();

    check_max_hold_ends_at(&sim, &held, end).await;
}

#[tokio::test]
async fn second_start_does_not_move_max_hold_later() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL).max_hold(MAX_HOLD)).await;
    let end = after(&sim, MAX_HOLD);
    held.defer_limits(MAX_HOLD);
    held.start_limits();
    renew(&sim, &held).await;

    held.start_limits();

    check_max_hold_ends_at(&sim, &held, end).await;
}

#[tokio::test]
async fn only_a_renewal_extends_validity() {
    for ttl in TTLS {
        let sim = Simulation::new();
        let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(ttl).max_hold(MAX_HOLD)).await;
        let deadline = held.deadline();
        begin_outage(&sim);

        held.defer_limits(MAX_HOLD);
        assert_eq!(held.deadline(), deadline);

        sim.clock.advance(STEP);
        held.start_limits();
        assert_eq!(held.deadline(), deadline);

        sim.clock.advance(held.validity_left());
        assert_eq!(within(held.lost()).await, LossReason::Expired);
    }
}

#[tokio::test]
async fn lease_that_has_reached_max_hold_is_not_revived() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(secs(60)).max_hold(MAX_HOLD)).await;
    sim.clock.advance(MAX_HOLD);

    held.defer_limits(MAX_HOLD);
    held.start_limits();

    assert_eq!(held.state(), LeaseState::Lost(LossReason::MaxHold));
    until("the lock is released", || !sim.is_held("job")).await;
    assert_eq!(sim.faulty.calls(Operation::Renew), 0);
}

#[tokio::test]
async fn lost_lease_is_not_revived() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL).max_hold(MAX_HOLD)).await;
    sim.delete("job");
    sim.clock.advance(STEP);
    let reason = within(held.lost()).await;

    held.defer_limits(MAX_HOLD);
    held.start_limits();

    assert_eq!(held.state(), LeaseState::Lost(reason));
    assert!(!held.is_valid());
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn progress_is_required_only_from_the_start() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL).progress_within(secs(5))).await;
    held.defer_limits(secs(600));
    for _ in 0..4 {
        renew(&sim, &held).await;
    }

    held.start_limits();

    // The start counts as a report, which allows one more renewal.
    renew(&sim, &held).await;
    let deadline = held.deadline();
    sim.advance_until(TTL, "the lease is lost", || !held.is_valid()).await;
    assert_eq!(held.state(), LeaseState::Lost(LossReason::NoProgress));
    assert!(sim.clock.now() <= deadline.saturating_add(millis(50)));
}

#[tokio::test]
async fn renewed_lease_is_never_about_to_expire() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL)).await;

    for _ in 0..4 {
        renew(&sim, &held).await;

        assert!(!held.is_about_to_expire());
        assert_eq!(poll_once(held.renewed_or_ended()), Some(()));
    }
}

#[tokio::test]
async fn lease_is_about_to_expire_once_less_than_half_of_its_term_is_left() {
    let sim = Simulation::new();
    let Holder { held, .. } = Holder::of(sim.mutex("job").ttl(TTL)).await;
    renew(&sim, &held).await;
    begin_outage(&sim);

    sim.clock.advance(held.validity_left() - TTL / 2);
    assert!(!held.is_about_to_expire());

    sim.clock.advance(millis(1));
    assert!(held.is_about_to_expire());
}

#[tokio::test]
async fn slow_grant_is_about_to_expire_only_after_half_of_its_validity() {
    let sim = Simulation::connected().await;
    let ttl = secs(1);
    sim.faulty.inject(Operation::Acquire, Fault::HoldReply);
    let acquire = tokio::spawn(Holder::of(sim.mutex("job").ttl(ttl)));
    until("the store has granted the lock", || sim.is_held("job")).await;
    begin_outage(&sim);

    sim.clock.advance(millis(600));
    sim.faulty.resume();
    let Holder { held, .. } = acquire.await.unwrap();
    assert!(held.validity_left() < ttl / 2);

    sim.clock.advance(held.validity_left() / 2);
    assert!(held.is_valid());
    assert!(!held.is_about_to_expire());

    sim.clock.advance(millis(1));
    assert!(held.is_about_to_expire());
}

async fn about_to_expire(sim: &Simulation) -> Holder {
    let holder = Holder::of(sim.mutex("job").ttl(TTL)).await;
    begin_outage(sim);
    sim.clock.advance(secs(6));

    let has_failed = || holder.held.state() == LeaseState::Suspect;
    until("a renewal has failed", has_failed).await;
    holder
}

#[tokio::test]
async fn renewal_ends_the_wait() {
    let sim = Simulation::new();
    let Holder { held, .. } = about_to_expire(&sim).await;
    let mut wait = pin!(held.renewed_or_ended());
    assert_eq!(poll_once(wait.as_mut()), None);

    sim.faulty.inject_all(None);
    sim.clock.advance(secs(2));

    within(wait).await;
    assert!(held.validity_left() > TTL / 2);
}

#[tokio::test]
async fn loss_ends_the_wait() {
    let sim = Simulation::new();
    let Holder { held, .. } = about_to_expire(&sim).await;
    let mut wait = pin!(held.renewed_or_ended());
    assert_eq!(poll_once(wait.as_mut()), None);

    sim.clock.advance(held.validity_left());

    within(wait).await;
    assert_eq!(held.state(), LeaseState::Lost(LossReason::Expired));
}

#[tokio::test]
async fn release_ends_the_wait() {
    let sim = Simulation::new();
    let Holder { held, run } = about_to_expire(&sim).await;
    let mut wait = pin!(held.renewed_or_ended());
    assert_eq!(poll_once(wait.as_mut()), None);

    run.abort();

    within(wait).await;
    assert_eq!(held.state(), LeaseState::Released);
}
