//! Tests that a loss is counted and logged once if the release is the first to find it.

use fencelock::{Guard, Released};

use crate::{
    capture,
    scrape::{self, lines_of, value},
    support::{Simulation, secs, take, until},
};

/// Returns a guard whose name is also its class.
async fn held(name: &'static str) -> (Simulation, Guard) {
    capture::install();
    scrape::install();

    let sim = Simulation::connected().await;
    let guard = take(sim.mutex(name).class(name).ttl(secs(60))).await;
    (sim, guard)
}

fn counted(class: &str, reason: &str) -> f64 {
    value("fencelock_lease_lost_total", &[("class", class), ("reason", reason)])
}

fn logged(lock: &str) -> usize {
    let lock = format!(r#""lock": "{lock}""#);
    let is_loss = |line: &&str| line.contains("a lock was lost") && line.contains(&lock);
    capture::text().lines().filter(is_loss).count()
}

#[tokio::test]
async fn release_finds_a_deleted_lock() {
    let (sim, guard) = held("late-deleted").await;
    sim.delete("late-deleted");

    assert_eq!(guard.release().await, Released::Expired);

    assert_eq!(counted("late-deleted", "expired_at_store"), 1.0);
    assert_eq!(logged("late-deleted"), 1);
}

#[tokio::test]
async fn scoped_work_finds_another_holder() {
    let (sim, guard) = held("late-taken").await;

    let result = guard.run(async |_| {
        sim.delete("late-taken");
        sim.hold_as_other("late-taken");
    });

    assert!(result.await.unwrap_err().is_lost());
    assert_eq!(counted("late-taken", "taken"), 1.0);
    assert_eq!(logged("late-taken"), 1);
}

#[tokio::test]
async fn background_release_finds_another_holder() {
    let (sim, guard) = held("late-dropped").await;
    sim.delete("late-dropped");
    sim.hold_as_other("late-dropped");

    drop(guard);

    until("the loss is logged", || logged("late-dropped") == 1).await;
    assert_eq!(counted("late-dropped", "taken"), 1.0);
}

#[tokio::test]
async fn release_of_a_held_lock_is_no_loss() {
    let (sim, guard) = held("late-never").await;
    guard.release().await;

    drop(take(sim.mutex("late-never").class("late-never")).await);
    sim.client.close().await;

    assert!(!lines_of("late-never").iter().any(|line| line.contains("lease_lost")));
    assert_eq!(logged("late-never"), 0);
}
