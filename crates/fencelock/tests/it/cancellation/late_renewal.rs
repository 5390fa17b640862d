//! A renewal that is in flight when a lease is left to expire does not restore its TTL.

use std::future::pending;

use fencelock::testing::{Fault, Operation};
use tokio::time::sleep;

use crate::support::{Simulation, millis, secs, until};

#[tokio::test]
async fn cancelled_work_keeps_its_lock_no_longer_because_of_a_delayed_renewal() {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job").ttl(secs(30));
    let holder = tokio::spawn(async move { mutex.run(|_| pending::<()>()).await });
    until("the lock is held", || sim.is_held("job")).await;

    sim.faulty.inject(Operation::Renew, Fault::HoldRequest);
    sim.clock.advance(secs(10));
    until("the renewal is in flight", || sim.faulty.calls(Operation::Renew) == 1).await;

    holder.abort();
    holder.await.unwrap_err();
    // A release that does not wait for the renewal would shorten the lease meanwhile.
    sleep(millis(200)).await;
    sim.faulty.resume();
    until("the release has ended", || sim.keeper_counts() == (0, 0)).await;
    sleep(millis(200)).await;

    assert!(sim.ttl_left("job") <= secs(1), "{:?}", sim.ttl_left("job"));
}
