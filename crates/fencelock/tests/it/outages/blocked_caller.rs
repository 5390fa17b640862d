//! Tests calls without a retry loop whose caller is blocked past the request's deadline.

use fencelock::testing::{Fault, Operation};

use crate::support::{Simulation, poll_once, secs};

/// Leaves `call` unpolled until long after its first request has timed out.
async fn blocked<T>(sim: &Simulation, verb: Operation, call: impl Future<Output = T>) -> T {
    sim.faulty.inject(verb, Fault::HoldRequest);
    let mut call = Box::pin(call);
    while sim.faulty.calls(verb) == 0 {
        assert!(poll_once(&mut call).is_none());
    }
    sim.clock.advance(secs(3));
    call.await
}

#[tokio::test]
async fn reads_are_repeated() {
    let sim = Simulation::new();
    blocked(&sim, Operation::Connect, sim.client.connect_now()).await.unwrap();
    assert!(!blocked(&sim, Operation::Inspect, sim.client.is_locked("job")).await.unwrap());
    assert!(blocked(&sim, Operation::List, sim.client.list("")).await.unwrap().is_empty());
}

#[tokio::test]
async fn writes_are_not_repeated_and_name_the_blocked_runtime() {
    let sim = Simulation::new();
    let danger = sim.client.danger();
    for error in [
        blocked(&sim, Operation::Revoke, sim.client.revoke("job")).await.unwrap_err(),
        blocked(&sim, Operation::ForceRelease, danger.force_release("job")).await.unwrap_err(),
    ] {
        assert!(error.is_unknown() && error.to_string().contains("runtime was blocked"), "{error}");
    }
    assert_eq!(sim.faulty.calls(Operation::Revoke) + sim.faulty.calls(Operation::ForceRelease), 2);
}
