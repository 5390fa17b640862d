//! Tests calls without a retry loop whose caller is blocked past the request's deadline.

use fencelock::store::{Fault, Verb};

use crate::support::world::{World, now, secs};

/// Leaves `call` unpolled until long after its first request has timed out.
async fn blocked<T>(world: &World, verb: Verb, call: impl Future<Output = T>) -> T {
    world.faulty.plan(verb, Fault::HoldRequest);
    let mut call = Box::pin(call);
    while world.faulty.calls(verb) == 0 {
        assert!(now(&mut call).is_none());
    }
    world.clock.advance(secs(3));
    call.await
}

#[tokio::test]
async fn reads_are_repeated() {
    let world = World::new();
    blocked(&world, Verb::Connect, world.client.connect_now()).await.unwrap();
    assert!(!blocked(&world, Verb::Inspect, world.client.is_locked("job")).await.unwrap());
    assert!(blocked(&world, Verb::List, world.client.list("")).await.unwrap().is_empty());
}

#[tokio::test]
async fn writes_are_not_repeated_and_name_the_blocked_runtime() {
    let world = World::new();
    let danger = world.client.danger();
    for error in [
        blocked(&world, Verb::Revoke, world.client.revoke("job")).await.unwrap_err(),
        blocked(&world, Verb::ForceRelease, danger.force_release("job")).await.unwrap_err(),
    ] {
        assert!(error.is_unknown() && error.to_string().contains("runtime was blocked"), "{error}");
    }
    assert_eq!(world.faulty.calls(Verb::Revoke) + world.faulty.calls(Verb::ForceRelease), 2);
}
