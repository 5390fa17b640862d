//! Tests leaking, detaching and adopting leases.

use fencelock::{
    ErrorKind, Released,
    store::StoreErrorKind,
    testing::{Fault, Operation},
    token::Ticket,
};

use crate::support::{Simulation, millis, secs, take, until};

#[tokio::test]
async fn leaked_lock_lasts_exactly_one_ttl() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    sim.clock.advance(secs(2));
    let ticket = guard.leak().await.unwrap();
    assert_eq!(sim.ttl_left("job"), secs(9));
    assert_eq!(sim.keeper_counts(), (0, 0), "the lease is not renewed");
    sim.clock.advance(millis(8_999));
    assert!(sim.is_held("job"));
    sim.clock.advance(millis(1));
    assert!(!sim.is_held("job"));
    assert!(sim.client.adopt(ticket).await.unwrap_err().is_lost());
}

#[tokio::test]
async fn one_adopter_gets_the_lock_and_a_larger_fencing_token() {
    let sim = Simulation::new();
    let guard = take(sim.client.mutexes(["a", "b"]).ttl(secs(9))).await;
    let first = guard.fencing_token();
    let text = guard.detach().await.unwrap().to_text();
    let ticket: Ticket = text.parse().unwrap();
    let other = sim.other();
    let adopted = other.adopt(ticket.clone()).await.unwrap();
    assert!(adopted.fencing_token() > first);
    assert!(adopted.is_valid());
    assert!(sim.client.adopt(ticket.clone()).await.unwrap_err().is_lost());
    // The old token is no longer valid.
    let old = sim.client.lease(ticket.names().clone(), ticket.token());
    assert_eq!(old.release().await.unwrap(), Released::Taken);
    let before = adopted.deadline();
    sim.clock.advance(secs(3));
    until("the lease is renewed", || adopted.deadline() > before).await;
    assert_eq!(adopted.release().await, Released::Held);
}

#[tokio::test]
async fn adopted_lock_outlasts_its_ttl() {
    let sim = Simulation::new();
    let ticket = take(sim.mutex("job").ttl(secs(9))).await.detach().await.unwrap();
    let adopted = sim.client.adopt(ticket).await.unwrap();

    for _ in 0..5 {
        let before = adopted.deadline();
        sim.clock.advance(secs(4));
        until("the lease is renewed", || adopted.deadline() > before).await;
    }

    assert!(sim.other().mutex("job").try_lock().await.unwrap_err().is_busy());
    assert_eq!(adopted.release().await, Released::Held);
}

#[tokio::test]
async fn failed_leak_releases_the_lock() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(3_600))).await;
    sim.faulty.inject(Operation::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    let error = guard.leak().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    until("the lock is free", || !sim.is_held("job")).await;

    let guard = take(sim.mutex("job").ttl(secs(3_600))).await;
    sim.delete("job");
    assert!(guard.leak().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn adoption_with_a_lost_reply_leaves_no_lease() {
    let sim = Simulation::connected().await;
    let ticket = take(sim.mutex("job").ttl(secs(3_600))).await.detach().await.unwrap();
    sim.faulty.inject(Operation::ExchangeToken, Fault::LostReply);
    let (client, adopted) = (sim.client.clone(), ticket.clone());
    let task = tokio::spawn(async move { client.adopt(adopted).await });
    sim.advance_until(secs(5), "the task ends", || task.is_finished()).await;
    // If one request uses up the time limit, the outcome is unknown and the keeper releases the
    // lease.
    match task.await.unwrap() {
        Ok(guard) => assert_eq!(guard.release().await, Released::Held),
        Err(error) => assert!(error.is_unknown(), "{error}"),
    }
    sim.advance_until(secs(5), "the lock is free", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn token_lease_is_adopted_once_and_only_if_exclusive() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("k").lock().await.unwrap();
    let ticket = guard.detach().await.unwrap();
    let lease = sim.client.lease(ticket.names().clone(), ticket.token());
    let adopted = lease.adopt(secs(30)).await.unwrap();
    assert!(adopted.is_valid() && adopted.fencing_token() > ticket.fencing_token());
    assert!(lease.adopt(secs(30)).await.unwrap_err().is_lost());
    assert!(matches!(lease.release().await.unwrap(), Released::Taken));
    assert_eq!(adopted.release().await, Released::Held);

    let reader = sim.client.rwlock("r").read().await.unwrap();
    let lease = reader.leak().await.unwrap();
    let error = lease.adopt(secs(30)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    assert_eq!(
        lease.release().await.unwrap(),
        Released::Held,
        "the failed adoption changed nothing"
    );
}
