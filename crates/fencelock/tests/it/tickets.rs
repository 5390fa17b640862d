//! Tests leaking, detaching and adopting leases.

use fencelock::{
    ErrorKind, Released, Ticket,
    store::{Fault, StoreErrorKind, Verb},
};

use crate::support::{Simulation, millis, secs, take, until};

#[tokio::test]
async fn a_leaked_lock_stays_for_its_whole_ttl_and_no_longer() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(9))).await;
    sim.clock.advance(secs(2));
    let ticket = guard.leak().await.unwrap();
    assert_eq!(sim.left("job"), secs(9));
    assert_eq!(sim.keeper(), (0, 0), "nothing renews it");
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
    let adopted = other.adopt_renewing(ticket.clone()).await.unwrap();
    assert!(adopted.fencing_token() > first);
    assert!(adopted.is_valid());
    assert!(sim.client.adopt(ticket.clone()).await.unwrap_err().is_lost());
    // The old token is worth nothing any more.
    let old = sim.client.lease(ticket.names().clone(), ticket.token());
    assert_eq!(old.release().await.unwrap(), Released::Taken);
    let before = adopted.deadline();
    sim.clock.advance(secs(3));
    until("it is renewed", || adopted.deadline() > before).await;
    assert_eq!(adopted.release().await, Released::Held);
}

#[tokio::test]
async fn an_adopted_lock_is_not_renewed_unless_asked() {
    let sim = Simulation::new();
    let ticket = take(sim.mutex("job").ttl(secs(9))).await.detach().await.unwrap();
    let adopted = sim.client.adopt(ticket).await.unwrap();
    sim.clock.advance(secs(9));
    until("it is lost", || !adopted.is_valid()).await;
    assert!(adopted.fencing_token().is_some());
}

#[tokio::test]
async fn a_leak_that_fails_gives_the_lock_back() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").ttl(secs(3_600))).await;
    sim.faulty.plan(Verb::Renew, Fault::Fail(StoreErrorKind::Unavailable));
    let error = guard.leak().await.unwrap_err();
    assert!(error.is_unavailable(), "{error}");
    until("it is free", || !sim.is_held("job")).await;

    let guard = take(sim.mutex("job").ttl(secs(3_600))).await;
    sim.delete("job");
    assert!(guard.leak().await.unwrap_err().is_lost());
}

#[tokio::test]
async fn an_adoption_whose_reply_was_lost_is_asked_again() {
    let sim = Simulation::connected().await;
    let ticket = take(sim.mutex("job").ttl(secs(3_600))).await.detach().await.unwrap();
    sim.faulty.plan(Verb::ExchangeToken, Fault::LostReply);
    let (client, adopted) = (sim.client.clone(), ticket.clone());
    let task = tokio::spawn(async move { client.adopt(adopted).await });
    sim.pass_until(secs(5), "it ends", || task.is_finished()).await;
    // One call may take all the time there is: then it is unknown, and given back.
    match task.await.unwrap() {
        Ok(guard) => assert_eq!(guard.release().await, Released::Held),
        Err(error) => assert!(error.is_unknown(), "{error}"),
    }
    sim.pass_until(secs(5), "it is free", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn a_lease_known_by_its_token_is_taken_over_once_and_not_from_beside_others() {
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
    assert_eq!(lease.release().await.unwrap(), Released::Held, "it is as it was");
}
