//! Tests revocation, which asks the holder to release but never ends its lease.

use std::{sync::Arc, time::Instant};

use fencelock::{
    ErrorKind, Released, Renew, Revoked,
    store::{
        Fault, StoreErrorKind, Verb,
        core::{ForeignKind, Inspection},
    },
};

use crate::support::{
    Simulation, TIMEOUT, TestStore, millis, name, poll_once, secs, take, until, within,
};

#[tokio::test]
async fn a_revoked_holder_is_told_and_keeps_the_lock_for_as_long_as_it_wants() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9)).metadata("team", "ops")).await;
    assert!(!guard.is_revoked() && poll_once(guard.revoked()).is_none());
    let Revoked::Requested(holder) = sim.other().revoke("job").await.unwrap() else {
        panic!("it is held");
    };
    assert_eq!(holder.fencing_token, guard.fencing_token());
    assert_eq!(holder.token_hash, Some(guard.token_hash()));
    assert!(holder.revoked && !holder.unattended);
    // The answer of each renewal says it again.
    for _ in 0..3 {
        let before = guard.deadline();
        sim.clock.advance(secs(3));
        until("it is renewed", || guard.deadline() > before).await;
        guard.revoked().await;
        assert!(guard.is_revoked() && guard.is_valid());
    }
    assert_eq!(guard.release().await, Released::Held);
    // The next holder was not asked.
    let next = take(sim.mutex("job")).await;
    next.renew(secs(9)).await.unwrap();
    assert!(!next.is_revoked());
}

#[tokio::test]
async fn a_renewal_by_hand_and_scoped_work_hear_of_it_too() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("a").ttl(secs(9))).await;
    let told = async {
        guard.revoked().await;
        true
    };
    let other = sim.other();
    let asked = async {
        other.revoke("a").await.unwrap();
        guard.renew(secs(9)).await.unwrap();
    };
    assert!(tokio::join!(told, asked).0);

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
async fn whoever_waits_for_it_is_told_at_once_and_the_lease_is_not_prolonged() {
    for renewal in [Renew::Auto, Renew::Manual] {
        let sim = Simulation::new();
        let guard = Arc::new(take(sim.mutex("job").ttl(secs(9)).renewal(renewal)).await);
        sim.clock.advance(secs(1));
        let (deadline, left) = (guard.deadline(), sim.left("job"));
        let held = Arc::clone(&guard);
        let told = tokio::spawn(async move { held.revoked().await });
        until("it has subscribed and said so", || {
            sim.faulty.calls(Verb::Listen) == 1 && sim.faulty.calls(Verb::Renew) == 1
        })
        .await;
        assert!(!told.is_finished());
        assert_eq!((guard.deadline(), sim.left("job")), (deadline, left));
        // The clock stands still: no renewal can bring the news.
        sim.other().revoke("job").await.unwrap();
        told.await.unwrap();
        assert!(guard.is_revoked() && guard.is_valid());
        assert_eq!(sim.faulty.calls(Verb::Renew), 1);
    }
}

#[tokio::test]
async fn a_store_that_can_not_be_listened_to_tells_with_the_renewals() {
    let sim = Simulation::new();
    sim.faulty.plan(Verb::Listen, Fault::Fail(StoreErrorKind::Denied));
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    assert!(poll_once(guard.revoked()).is_none());
    until("it has tried", || sim.faulty.calls(Verb::Listen) == 1).await;
    sim.other().revoke("job").await.unwrap();
    assert!(poll_once(guard.revoked()).is_none());
    sim.clock.advance(secs(3));
    guard.revoked().await;
}

#[tokio::test]
async fn revoking_a_free_name_finds_nobody_to_ask() {
    let sim = Simulation::new();
    assert_eq!(sim.client.revoke("job").await.unwrap(), Revoked::WasFree);
    assert_eq!(sim.client.revoke_within("job", secs(9)).await.unwrap(), Revoked::WasFree);
    assert!(sim.client.revoke("").await.unwrap_err().is_config());
}

#[tokio::test]
async fn a_lease_that_nobody_renews_is_not_asked_for() {
    let sim = Simulation::new();
    take(sim.mutex("left").ttl(secs(9))).await.leak().await.unwrap();
    take(sim.mutex("kept").ttl(secs(9)).min_hold(secs(5))).await.release().await;
    for name in ["left", "kept"] {
        let answer = sim.client.revoke(name).await.unwrap();
        assert!(matches!(&answer, Revoked::Unattended(holder) if !holder.revoked), "{answer:?}");
        let Inspection::Held(holder) = sim.seen(name) else { panic!("{name} is held") };
        assert!(!holder.revoked, "nothing was stored");
    }
}

#[tokio::test]
async fn a_foreign_value_and_a_store_that_can_not_ask_are_unsupported() {
    let sim = Simulation::new();
    let job = name("job");
    sim.memory.with_table(|table| table.plant_foreign(job, ForeignKind::String));
    let error = sim.client.revoke("job").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    sim.faulty.plan(Verb::Revoke, Fault::Fail(StoreErrorKind::Unsupported));
    let error = sim.client.revoke("other").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
}

#[tokio::test]
async fn waiting_for_a_revoked_lock_ends_when_its_lease_does() {
    for how in ["release", "taken", "expired"] {
        let sim = Simulation::new();
        let guard = take(sim.mutex("job").ttl(secs(9))).await;
        let client = sim.other();
        let asking = tokio::spawn(async move { client.revoke_within("job", secs(30)).await });
        until("it is asked", || matches!(sim.seen("job"), Inspection::Held(h) if h.revoked)).await;
        assert!(!asking.is_finished());
        match how {
            "release" => {
                guard.release().await;
            }
            "taken" => {
                guard.release().await;
                sim.taken_by_another("job");
            }
            _ => {
                sim.faulty.plan_for_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
                sim.clock.advance(secs(9));
            }
        }
        sim.pass_by(millis(5), secs(1), "it is told", || asking.is_finished()).await;
        assert_eq!(asking.await.unwrap().unwrap(), Revoked::Released, "{how}");
    }
}

#[tokio::test]
async fn waiting_for_a_revoked_lock_ends_in_time_and_says_that_it_is_held() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(60))).await;
    let client = sim.other();
    let asking = tokio::spawn(async move { client.revoke_within("job", secs(2)).await });
    until("it is asked", || matches!(sim.seen("job"), Inspection::Held(h) if h.revoked)).await;
    let asked = sim.clock.now();
    sim.pass_by(millis(20), secs(3), "it ends", || asking.is_finished()).await;
    assert!(sim.clock.now() >= asked.saturating_add(secs(2)), "not before its time");
    let answer = asking.await.unwrap().unwrap();
    assert!(matches!(&answer, Revoked::Requested(holder) if holder.revoked), "{answer:?}");
    assert!(guard.is_valid());
}

#[tokio::test]
async fn a_store_that_is_away_at_the_end_of_the_wait_is_an_error() {
    let sim = Simulation::new();
    let _guard = take(sim.mutex("job").ttl(secs(60))).await;
    let client = sim.client.clone();
    let asking = tokio::spawn(async move { client.revoke_within("job", secs(2)).await });
    until("it is asked", || matches!(sim.seen("job"), Inspection::Held(h) if h.revoked)).await;
    sim.faulty.plan_for_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.pass_by(millis(20), secs(4), "it ends", || asking.is_finished()).await;
    let error = asking.await.unwrap().unwrap_err();
    assert!(error.is_unavailable() && error.names().is_some(), "{error}");
}

#[tokio::test]
async fn a_holder_is_asked_back_on_every_store_that_can() {
    for store in TestStore::all_variants() {
        let client = &store.client();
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
            // By a message: the next renewal is twenty seconds away.
            within(guard.revoked()).await;
            assert!(guard.is_valid(), "{what}");
            guard.release().await
        };
        let (asked, given) = tokio::join!(asked, giving);
        assert_eq!((asked.unwrap(), given), (Revoked::Released, Released::Held), "{what}");

        let guard = take(client.mutex("job").ttl(millis(600))).await;
        let answer = client.revoke("job").await.unwrap();
        assert!(
            matches!(&answer, Revoked::Requested(holder) if holder.revoked),
            "{what}: {answer:?}"
        );
        // Nobody waits for it: the renewals tell.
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
