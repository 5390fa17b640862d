//! Tests the store's wait queue: hand-offs, claims and `enqueue`.

use fencelock::{
    Renew,
    store::{Fault, StoreErrorKind, Verb},
};

use crate::support::{Simulation, millis, poll_once, secs, take, until};

#[tokio::test]
async fn a_release_starts_the_next_process_and_asks_nothing_for_it() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job")).await;
    let mutex = sim.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it waits", || sim.waiting("job") == 1).await;
    // The second question told the store where it listens.
    until("it listens", || sim.faulty.calls(Verb::Acquire) >= 2).await;
    let asked = sim.faulty.calls(Verb::Acquire);
    let first = guard.fencing_token();
    assert_eq!(guard.release().await, fencelock::Released::Held);
    let next = waiter.await.unwrap().unwrap();
    assert!(next.fencing_token() > first);
    assert_eq!(sim.faulty.calls(Verb::Acquire), asked, "the message was enough");
    assert!(next.is_valid());
    // The claim is short; the keeper makes the whole ttl of it.
    assert!(next.validity_left() <= secs(3));
    sim.clock.advance(millis(60));
    until("it is renewed", || next.validity_left() > secs(20)).await;
    assert_eq!(next.release().await, fencelock::Released::Held);
}

#[tokio::test]
async fn a_lease_that_nobody_renews_is_whole_when_it_is_handed_over() {
    let sim = Simulation::connected().await;
    let guard = take(sim.other().mutex("job")).await;
    let mutex = sim.mutex("job").ttl(secs(40)).renewal(Renew::Manual);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it listens", || sim.faulty.calls(Verb::Acquire) >= 2).await;
    guard.release().await;
    let next = waiter.await.unwrap().unwrap();
    assert!(next.validity_left() > secs(39), "{next:?}");
    next.release().await;
}

/// Goal: no message is needed. Method: the subscription is refused, so that nobody is told.
#[tokio::test]
async fn who_hears_nothing_is_served_all_the_same() {
    let sim = Simulation::connected().await;
    let guard = take(sim.other().mutex("job")).await;
    let denied = Fault::Fail(StoreErrorKind::Denied);
    sim.faulty.plan(Verb::Listen, denied);
    let mutex = sim.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it was refused", || sim.faulty.calls(Verb::Listen) == 1).await;
    guard.release().await;
    sim.pass_by(millis(20), secs(2), "it asks", || waiter.is_finished()).await;
    waiter.await.unwrap().unwrap().release().await;
}

#[tokio::test]
async fn a_holder_that_died_is_missed_when_its_lease_ends() {
    let sim = Simulation::connected().await;
    sim.taken_by_another("job");
    let mutex = sim.mutex("job").ttl(secs(30));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it listens", || sim.faulty.calls(Verb::Acquire) >= 2).await;
    // The heart-beat keeps the place for an hour.
    let left = sim.left("job");
    sim.pass_by(secs(3), left - secs(4), "an hour has passed", || false_until(&sim, "job")).await;
    assert_eq!(sim.waiting("job"), 1);
    assert!(!waiter.is_finished());
    let end = sim.left("job");
    sim.pass_by(millis(5), end + millis(50), "it has the lock", || waiter.is_finished()).await;
    waiter.await.unwrap().unwrap().release().await;
}

/// Whether less than five seconds are left of the lease.
fn false_until(sim: &Simulation, name: &str) -> bool {
    sim.left(name) < secs(5)
}

#[tokio::test]
async fn a_claim_that_nobody_took_up_goes_on_to_the_next() {
    let sim = Simulation::connected().await;
    let guard = take(sim.other().mutex("job")).await;
    // Enqueued and then never polled again: a frozen process.
    let frozen = sim.other();
    let mut queued = Box::pin(frozen.mutex("job").claim(millis(500)).enqueue().await.unwrap());
    let mut waits = Box::pin(queued.granted());
    assert!(poll_once(waits.as_mut()).is_none());
    let mutex = sim.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("both wait", || sim.waiting("job") == 2).await;
    until("it listens", || sim.faulty.calls(Verb::Acquire) >= 2).await;
    guard.release().await;
    until("the frozen one has it", || sim.waiting("job") == 1).await;
    assert!(!waiter.is_finished());
    // It was told when the claim ends: no heart-beat is waited for.
    sim.pass_by(millis(10), millis(600), "the next has it", || waiter.is_finished()).await;
    drop(waits);
    waiter.await.unwrap().unwrap().release().await;
}

#[tokio::test]
async fn an_enqueued_place_is_kept_while_the_wait_is_dropped() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let guard = take(other.mutex("job")).await;
    let mut queued = sim.mutex("job").enqueue().await.unwrap();
    assert_eq!(queued.position().unwrap().place, 1);
    let mut behind = other.mutex("job").enqueue().await.unwrap();
    assert_eq!(behind.position().unwrap().place, 2);
    for _ in 0..3 {
        assert!(poll_once(Box::pin(queued.granted()).as_mut()).is_none());
        assert!(poll_once(Box::pin(behind.granted()).as_mut()).is_none());
    }
    guard.release().await;
    let first = queued.granted().await.unwrap();
    assert!(poll_once(Box::pin(behind.granted()).as_mut()).is_none());
    first.release().await;
    behind.granted().await.unwrap().release().await;
    drop(queued);
    until("nothing is left", || sim.keeper() == (0, 0)).await;
}

#[tokio::test]
async fn the_first_entry_of_a_client_keeps_its_position_without_a_wait() {
    for limit in [secs(0), secs(60)] {
        let sim = Simulation::connected().await;
        let other = sim.other();
        let holder = take(other.mutex("job").ttl(secs(600))).await;
        let mut queued = sim.mutex("job").wait(limit).enqueue().await.unwrap();
        sim.clock.advance(secs(20));
        holder.release().await;
        assert!(sim.is_held("job"), "the entry lapsed with a wait limit of {limit:?}");
        queued.granted().await.unwrap().release().await;
    }
}

#[tokio::test]
async fn an_entry_can_be_polled_with_a_wait_of_zero() {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job").ttl(secs(600)).wait(secs(0));
    let holder = mutex.enqueue().await.unwrap().granted().await.unwrap();
    let mut queued = mutex.enqueue().await.unwrap();
    for _ in 0..5 {
        sim.clock.advance(secs(19));
        assert!(queued.granted().await.unwrap_err().is_wait_expired());
    }
    holder.release().await;
    assert!(sim.is_held("job"), "the entry lapsed");
    queued.granted().await.unwrap().release().await;
}

#[tokio::test]
async fn a_wait_of_zero_registers_a_new_subscription() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let holder = take(other.mutex("job").ttl(secs(600))).await;
    sim.faulty.plan(Verb::Listen, Fault::Fail(StoreErrorKind::Unavailable));
    let mut queued = sim.mutex("job").wait(secs(0)).enqueue().await.unwrap();
    sim.clock.advance(secs(60));
    assert!(queued.granted().await.unwrap_err().is_wait_expired());
    sim.clock.advance(secs(20));
    holder.release().await;
    assert!(sim.is_held("job"), "the entry lapsed");
}

#[tokio::test]
async fn enqueue_succeeds_if_only_the_registration_of_its_subscription_fails() {
    let sim = Simulation::connected().await;
    let other = sim.other();
    let holder = take(other.mutex("job")).await;
    sim.faulty.plan(Verb::Acquire, Fault::Pass);
    sim.faulty.plan(Verb::Acquire, Fault::Fail(StoreErrorKind::Denied));
    let mut queued = sim.mutex("job").enqueue().await.unwrap();
    assert_eq!(sim.faulty.calls(Verb::Acquire), 2);
    holder.release().await;
    queued.granted().await.unwrap().release().await;
}

#[tokio::test]
async fn a_closed_client_ends_every_wait() {
    let sim = Simulation::connected().await;
    let _guard = take(sim.other().mutex("job")).await;
    let mut tasks = Vec::new();
    for n in 0..4 {
        let mutex = sim.mutex("job");
        let mutex = if n == 3 { mutex.strict_fifo() } else { mutex };
        tasks.push(tokio::spawn(async move { mutex.lock().await.map(drop) }));
        tokio::task::yield_now().await;
    }
    until("two wait at the store", || sim.waiting("job") == 2).await;
    sim.client.clone().close().await;
    for task in tasks {
        let error = task.await.unwrap().unwrap_err();
        assert_eq!(error.kind(), fencelock::ErrorKind::Closed, "{error}");
    }
}
