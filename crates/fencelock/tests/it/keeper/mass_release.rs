//! Tests that thousands of releases at once neither flood the store nor delay renewals.

use fencelock::{
    Guard,
    testing::{Fault, Operation},
};

use crate::support::{Simulation, millis, secs, take, until};

const LEASES: u64 = 5_000;
/// The most releases that the keeper sends at once.
const IN_FLIGHT_MAX: u64 = 128;

/// Acquires many locks, whose first releases the store holds back.
async fn stalling_guards(sim: &Simulation) -> Vec<Guard> {
    let mut guards = Vec::new();
    for number in 0..LEASES {
        guards.push(take(sim.mutex(&format!("job:{number}")).ttl(secs(3_600))).await);
    }
    (0..IN_FLIGHT_MAX).for_each(|_| sim.faulty.inject(Operation::Release, Fault::HoldRequest));
    guards
}

#[tokio::test]
#[ignore = "slow"]
async fn renewal_overtakes_the_releases_of_dropped_guards_needs_extended() {
    let sim = Simulation::connected().await;
    let bystander = take(sim.mutex("bystander").ttl(secs(2))).await;
    drop(stalling_guards(&sim).await);
    until("the releases stall", || sim.faulty.calls(Operation::Release) >= IN_FLIGHT_MAX).await;
    let deadline = bystander.deadline();
    // The renewal is due, and no release has timed out.
    sim.clock.advance(secs(2) * 2 / 5);
    until("the bystander is renewed", || bystander.deadline() > deadline).await;
    assert_eq!(sim.faulty.calls(Operation::Release), IN_FLIGHT_MAX);
    sim.faulty.resume();
    until("all are released", || sim.keeper_counts() == (1, 0)).await;
    assert_eq!(sim.faulty.calls(Operation::Release), LEASES);
}

#[tokio::test]
#[ignore = "slow"]
async fn releases_that_outlast_close_stay_bounded_and_are_completed_needs_extended() {
    let sim = Simulation::connected().await;
    let _guards = stalling_guards(&sim).await;
    let unreleased = sim.client.clone().try_close().await.unwrap_err();
    assert_eq!(u64::try_from(unreleased.len()), Ok(LEASES));
    until("the releases stall", || sim.faulty.calls(Operation::Release) >= IN_FLIGHT_MAX).await;
    assert_eq!(sim.faulty.calls(Operation::Release), IN_FLIGHT_MAX);
    sim.faulty.resume();
    until("all are released", || sim.keeper_counts() == (0, 0)).await;
    assert_eq!(sim.faulty.calls(Operation::Release), LEASES);
    assert!((0..LEASES).all(|number| !sim.is_held(&format!("job:{number}"))));
}

/// Drops 1,000 guards while the store holds back every request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_in_flight_are_bounded_during_an_outage() {
    const MANY: u64 = 1_000;
    const AT_ONCE: u64 = 128;
    let sim = Simulation::new();
    let mut guards = Vec::new();
    for n in 0..MANY {
        guards.push(take(sim.mutex(&format!("job:{n}")).ttl(secs(3_600))).await);
    }
    sim.faulty.inject_all(Some(Fault::HoldRequest));
    drop(guards);
    until("the limit of releases is in flight", || sim.faulty.calls(Operation::Release) >= AT_ONCE)
        .await;
    // When these time out, the next ones are sent under the same limit.
    assert_eq!(sim.faulty.calls(Operation::Release), AT_ONCE);
    assert_eq!(sim.keeper_counts().1, MANY);
    sim.clock.advance(secs(1));
    until("the next releases are sent", || sim.faulty.calls(Operation::Release) >= 2 * AT_ONCE)
        .await;
    assert_eq!(sim.faulty.calls(Operation::Release), 2 * AT_ONCE);
    sim.faulty.inject_all(None);
    sim.faulty.resume();
    until("all are released", || {
        sim.clock.advance(millis(10));
        sim.keeper_counts().1 == 0
    })
    .await;
    assert!((0..MANY).all(|n| !sim.is_held(&format!("job:{n}"))));
}
