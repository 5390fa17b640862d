//! Tests revocation, which asks the holder to release but never ends its lease.

use std::{sync::Arc, time::Instant};

use fencelock::{
    ErrorKind, Released,
    admin::Revoked,
    config::Renew,
    store::{
        StoreErrorKind,
        core::{ForeignKind, Inspection},
    },
    testing::{Fault, Operation},
};

use crate::support::{
    SHORT_TTL, Simulation, TIMEOUT, TestStore, millis, name, poll_once, secs, take, until, within,
};

#[tokio::test]
async fn revoked_holder_is_notified_and_keeps_the_lock() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9)).metadata("team", "ops")).await;
    assert!(!guard.is_revoked() && poll_once(guard.revoked()).is_none());
    let Revoked::Requested(holder) = sim.other().revoke("job").await.unwrap() else {
        panic!("the lock is held");
    };
    assert_eq!(holder.fencing_token, guard.fencing_token());
    assert_eq!(holder.token_hash, Some(guard.token_hash()));
    assert!(holder.revoked && !holder.unattended);
    // Each renewal's reply repeats the revocation.
    for _ in 0..3 {
        let before = guard.deadline();
        sim.clock.advance(secs(3));
        until("the lease is renewed", || guard.deadline() > before).await;
        guard.revoked().await;
        assert!(guard.is_revoked() && guard.is_valid());
    }
    assert_eq!(guard.release().await, Released::Held);
    // The revocation does not apply to the next holder.
    let next = take(sim.mutex("job")).await;
    next.renew(secs(9)).await.unwrap();
    assert!(!next.is_revoked());
}

#[tokio::test]
async fn explicit_renewal_and_scoped_work_see_the_revocation() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("a").ttl(secs(9))).await;
    let notified = async {
        guard.revoked().await;
        true
    };
    let other = sim.other();
    let asked = async {
        other.revoke("a").await.unwrap();
        guard.renew(secs(9)).await.unwrap();
    };
    assert!(tokio::join!(notified, asked).0);

    let clock = sim.clock.clone();
    let mutex = sim.mutex("b").ttl(secs(9));
    let result = mutex
        .run(|held| async move {
            assert!(!held.is_revoked());
            other.revoke("b").await.unwrap();
            clock.advance(secs(3));
            held.revoked().await;
            held.is_revoked()
        })
        .await;
    assert!(result.unwrap());
    assert!(!sim.is_held("b"));
}

#[tokio::test]
async fn subscriber_is_notified_at_once_without_extending_the_lease() {
    for renewal in [Renew::Auto, Renew::Manual] {
        let sim = Simulation::new();
        let guard = Arc::new(take(sim.mutex("job").ttl(secs(9)).renewal(renewal)).await);
        sim.clock.advance(secs(1));
        let (deadline, left) = (guard.deadline(), sim.ttl_left("job"));
        let held = Arc::clone(&guard);
        let notified = tokio::spawn(async move { held.revoked().await });
        until("the holder has registered its subscription", || {
            sim.faulty.calls(Operation::Listen) == 1 && sim.faulty.calls(Operation::Renew) == 1
        })
        .await;
        assert!(!notified.is_finished());
        assert_eq!((guard.deadline(), sim.ttl_left("job")), (deadline, left));
        // The clock does not move, so no renewal can deliver the revocation.
        sim.other().revoke("job").await.unwrap();
        notified.await.unwrap();
        assert!(guard.is_revoked() && guard.is_valid());
        assert_eq!(sim.faulty.calls(Operation::Renew), 1);
    }
}

#[tokio::test]
async fn renewal_delivers_the_revocation_if_subscribing_fails() {
    let sim = Simulation::new();
    sim.faulty.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Denied));
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    assert!(poll_once(guard.revoked()).is_none());
    until("the waiter has made an attempt", || sim.faulty.calls(Operation::Listen) == 1).await;
    sim.other().revoke("job").await.unwrap();
    assert!(poll_once(guard.revoked()).is_none());
    sim.clock.advance(secs(3));
    guard.revoked().await;
}

#[tokio::test]
async fn free_lock_returns_was_free() {
    let sim = Simulation::new();
    assert_eq!(sim.client.revoke("job").await.unwrap(), Revoked::WasFree);
    assert_eq!(sim.client.revoke_within("job", secs(9)).await.unwrap(), Revoked::WasFree);
    assert!(sim.client.revoke("").await.unwrap_err().is_config());
}

#[tokio::test]
async fn unattended_lease_is_not_revoked() {
    let sim = Simulation::new();
    take(sim.mutex("left").ttl(secs(9))).await.leak().await.unwrap();
    take(sim.mutex("kept").ttl(secs(9)).min_hold(secs(5))).await.release().await;
    for name in ["left", "kept"] {
        let answer = sim.client.revoke(name).await.unwrap();
        assert!(matches!(&answer, Revoked::Unattended(holder) if !holder.revoked), "{answer:?}");
        let Inspection::Held(holder) = sim.inspect(name) else { panic!("{name} is held") };
        assert!(!holder.revoked, "nothing was stored");
    }
}

#[tokio::test]
async fn foreign_value_and_incapable_store_are_unsupported() {
    let sim = Simulation::new();
    let job = name("job");
    sim.memory.with_table(|table| table.insert_foreign(job, ForeignKind::String));
    let error = sim.client.revoke("job").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    sim.faulty.inject(Operation::Revoke, Fault::Fail(StoreErrorKind::Unsupported));
    let error = sim.client.revoke("other").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}

#[tokio::test]
async fn revoke_within_returns_when_the_lease_ends() {
    for how in ["release", "taken", "expired"] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(secs(9))).await;
        let client = sim.other();
        let revoking = tokio::spawn(async move { client.revoke_within("job", secs(30)).await });
        until(
            "the revocation is stored",
            || matches!(sim.inspect("job"), Inspection::Held(h) if h.revoked),
        )
        .await;
        assert!(!revoking.is_finished());
        match how {
            "release" => {
                guard.release().await;
            }
            "taken" => {
                guard.release().await;
                sim.hold_as_other("job");
            }
            _ => {
                sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
                sim.clock.advance(secs(9));
            }
        }
        sim.advance_in_steps(millis(5), secs(1), "the call returns", || revoking.is_finished())
            .await;
        assert_eq!(revoking.await.unwrap().unwrap(), Revoked::Released, "{how}");
    }
}

#[tokio::test]
async fn revoke_within_times_out_with_the_holder() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(60))).await;
    let client = sim.other();
    let revoking = tokio::spawn(async move { client.revoke_within("job", secs(2)).await });
    until(
        "the revocation is stored",
        || matches!(sim.inspect("job"), Inspection::Held(h) if h.revoked),
    )
    .await;
    let asked = sim.clock.now();
    sim.advance_in_steps(millis(20), secs(3), "the task ends", || revoking.is_finished()).await;
    assert!(
        sim.clock.now() >= asked.saturating_add(secs(2)),
        "the call returned before its deadline"
    );
    let answer = revoking.await.unwrap().unwrap();
    assert!(matches!(&answer, Revoked::Requested(holder) if holder.revoked), "{answer:?}");
    assert!(guard.is_valid());
}

#[tokio::test]
async fn revoke_within_fails_if_the_store_is_down_at_its_deadline() {
    let sim = Simulation::new();
    let _guard = take(sim.mutex("job").ttl(secs(60))).await;
    let client = sim.client.clone();
    let revoking = tokio::spawn(async move { client.revoke_within("job", secs(2)).await });
    until(
        "the revocation is stored",
        || matches!(sim.inspect("job"), Inspection::Held(h) if h.revoked),
    )
    .await;
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.advance_in_steps(millis(20), secs(4), "the task ends", || revoking.is_finished()).await;
    let error = revoking.await.unwrap().unwrap_err();
    assert!(error.is_unavailable() && error.names().is_some(), "{error}");
}

#[tokio::test]
async fn revocation_works_on_every_store_that_supports_it() {
    for store in TestStore::all_variants() {
        let client = &store.tolerant_client();
        let what = client.store_display();
        let guard = take(client.mutex("job").ttl(millis(60_000))).await;
        if client.capabilities().dialect == "plain" {
            let error = client.revoke("job").await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{what}: {error}");
            continue;
        }
        assert_eq!(client.revoke("other").await.unwrap(), Revoked::WasFree, "{what}");
        let asked = client.revoke_within("job", TIMEOUT);
        let giving = async {
            // This needs a notification, because the next renewal is twenty seconds away.
            within(guard.revoked()).await;
            assert!(guard.is_valid(), "{what}");
            guard.release().await
        };
        let (asked, given) = tokio::join!(asked, giving);
        assert_eq!((asked.unwrap(), given), (Revoked::Released, Released::Held), "{what}");

        let guard = take(client.mutex("job").ttl(SHORT_TTL)).await;
        let answer = client.revoke("job").await.unwrap();
        assert!(
            matches!(&answer, Revoked::Requested(holder) if holder.revoked),
            "{what}: {answer:?}"
        );
        // Without a subscriber, a renewal delivers the revocation.
        let end = Instant::now() + TIMEOUT;
        while !guard.is_revoked() {
            assert!(Instant::now() < end, "{what}");
            tokio::time::sleep(millis(2)).await;
        }
        let ticket = guard.leak().await.unwrap();
        let answer = client.revoke("job").await.unwrap();
        assert!(matches!(answer, Revoked::Unattended(_)), "{what}: {answer:?}");
        let lease = client.lease(ticket.names().clone(), ticket.token());
        assert_eq!(lease.release().await.unwrap(), Released::Held, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn registry_guard_without_renewal_sees_the_revocation() {
    let client = fencelock::testing::TestStore::new().client();
    let guard = client.registry("orders").obtain("42").lock().await.unwrap();
    assert!(tokio::time::timeout(secs(1), guard.revoked()).await.is_err());
    assert!(!guard.is_revoked());

    client.revoke(guard.name().clone()).await.unwrap();
    within(guard.revoked()).await;
    assert!(guard.is_revoked() && guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn leadership_sees_the_revocation() {
    let client = fencelock::testing::TestStore::new().client();
    let leadership = client.election("scheduler").campaign("node-1").await.unwrap();
    assert!(!leadership.is_revoked());

    client.revoke("scheduler").await.unwrap();
    within(leadership.revoked()).await;
    assert!(leadership.is_revoked() && leadership.is_leader());
}
