//! Tests when a lease is passed to a local waiter, and how the queue advances otherwise.

use fencelock::{
    Guard, LeaseState, Mutex, Renew,
    store::{Fault, StoreErrorKind, Verb},
};

use crate::support::{Simulation, millis, poll_once, secs, until};

/// Goal: a guard whose lease is over is in nobody's way, as with a holder in another process.
/// Method: it is kept, while another task of the same client waits.
#[tokio::test]
async fn a_lost_guard_that_is_kept_does_not_keep_the_turn() {
    let sim = Simulation::connected().await;
    let kept = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let mutex = sim.mutex("job").ttl(secs(9));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    tokio::task::yield_now().await;
    sim.pass_by(secs(1), secs(30), "the next has it", || waiter.is_finished()).await;
    let next = waiter.await.unwrap().unwrap();
    assert!(next.fencing_token() > kept.fencing_token());
    assert!(!kept.is_valid() && next.is_valid());
    drop(kept);
    assert!(next.is_valid());
    next.release().await;
    until("nothing is left", || sim.keeper() == (0, 0) && !sim.is_held("job")).await;
}

/// Goal: what was to be left behind is never passed on. Method: the last renewal is carried out and
/// its answer lost, while another task waits.
#[tokio::test]
async fn a_lease_that_could_not_be_leaked_is_not_passed_on() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).lock().await.unwrap();
    let token = guard.token_hash();
    let mutex = sim.mutex("job").ttl(secs(9));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the range is there", || sim.faulty.calls(Verb::Renew) == 1).await;
    tokio::task::yield_now().await;
    sim.faulty.plan(Verb::Renew, Fault::LostReply);
    let leak = tokio::spawn(guard.leak());
    sim.pass_by(millis(100), secs(5), "it failed", || leak.is_finished()).await;
    leak.await.unwrap().unwrap_err();
    sim.pass_by(millis(10), secs(5), "the next has it", || waiter.is_finished()).await;
    let next = waiter.await.unwrap().unwrap();
    assert_ne!(next.token_hash(), token, "it is a lease of its own");
    let before = next.deadline();
    // In small steps: it may have been handed over for a short claim.
    sim.pass_by(millis(20), secs(9), "it is renewed", || next.deadline() > before).await;
    next.release().await;
}

/// Goal: that somebody waits here is no reason to prolong a lease that nobody shall renew.
#[tokio::test]
async fn who_joins_the_line_renews_no_lease_that_its_holder_renews_itself() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let before = guard.deadline();
    sim.clock.advance(secs(2));
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(guard.deadline(), before);
    assert_eq!(sim.faulty.calls(Verb::Renew), 0);
    waiter.abort();
    guard.release().await;
}

/// The same for a holder that got stuck.
#[tokio::test]
async fn who_joins_the_line_renews_no_lease_whose_holder_is_stuck() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).progress_within(secs(1)).lock().await.unwrap();
    let before = guard.deadline();
    sim.clock.advance(secs(2));
    let mutex = sim.mutex("job").ttl(secs(9)).progress_within(secs(1));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(guard.deadline(), before);
    waiter.abort();
    guard.release().await;
}

/// Goal: whoever takes a lock without renewal has its whole ttl, also from a task of this process.
#[tokio::test]
async fn a_lease_that_nobody_renews_is_whole_for_the_next_task_too() {
    let sim = Simulation::connected().await;
    let guard = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual).lock().await.unwrap();
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    sim.clock.advance(secs(4));
    guard.release().await;
    let next = waiter.await.unwrap().unwrap();
    assert!(next.validity_left() > secs(8), "{next:?}");
    next.release().await;
}

#[tokio::test]
async fn local_passes_stop_once_a_reply_shows_that_the_record_is_gone() {
    let sim = Simulation::connected().await;
    let mut guard = sim.mutex("job").lock().await.unwrap();
    let lease = guard.token_hash();
    let wait = || {
        let mutex = sim.mutex("job");
        tokio::spawn(async move { mutex.lock().await })
    };
    let mut waiter = wait();
    until("a range is reserved", || sim.faulty.calls(Verb::Renew) == 1).await;
    tokio::task::yield_now().await;
    sim.delete("job");
    let mut passes = 0;
    while guard.token_hash() == lease {
        guard.release().await;
        guard = waiter.await.unwrap().unwrap();
        waiter = wait();
        tokio::task::yield_now().await;
        passes += 1;
    }
    // The client asks for more fencing tokens after using half of the first 64.
    assert!((2..48).contains(&passes), "{passes}");
}

#[tokio::test]
async fn dropped_guards_pass_one_lease_through_the_local_queue() {
    let sim = Simulation::connected().await;
    let mut guard = sim.mutex("job").lock().await.unwrap();
    let (lease, acquires) = (guard.token_hash(), sim.faulty.calls(Verb::Acquire));
    let waiters = [(); 4].map(|()| {
        let mutex = sim.mutex("job");
        tokio::spawn(async move { mutex.lock().await })
    });
    until("a range is reserved", || sim.faulty.calls(Verb::Renew) == 1).await;
    tokio::task::yield_now().await;
    for waiter in waiters {
        drop(guard);
        guard = waiter.await.unwrap().unwrap();
        assert_eq!(guard.token_hash(), lease);
    }
    assert_eq!(sim.faulty.calls(Verb::Acquire), acquires);
}

/// Returns whether a release passes the lease to a local waiter. `configure` sets the waiter's
/// options, and `prepare` runs just before the release.
async fn is_passed(
    configure: fn(Mutex) -> Mutex,
    prepare: impl AsyncFnOnce(&Simulation, &Guard),
) -> bool {
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("job").ttl(secs(30));
    let guard = mutex.lock().await.unwrap();
    let lease = guard.token_hash();
    // A first waiter with the same options reserves the fencing tokens that a pass needs.
    let mut reserving = Box::pin(mutex.lock());
    assert!(poll_once(reserving.as_mut()).is_none());
    until("a range is reserved", || sim.faulty.calls(Verb::Renew) == 1).await;
    tokio::task::yield_now().await;
    drop(reserving);
    let next = configure(mutex.clone());
    let mut waiter = Box::pin(next.lock());
    assert!(poll_once(waiter.as_mut()).is_none());
    prepare(&sim, &guard).await;
    guard.release().await;
    waiter.await.unwrap().token_hash() == lease
}

#[tokio::test]
async fn a_lease_is_passed_only_to_a_waiter_with_the_same_options() {
    assert!(is_passed(|it| it, async |_, _| {}).await);
    assert!(!is_passed(|it| it.ttl(secs(31)), async |_, _| {}).await);
    assert!(!is_passed(|it| it.max_hold(secs(60)), async |_, _| {}).await);
    assert!(!is_passed(|it| it.renewal(Renew::Manual), async |_, _| {}).await);
}

#[tokio::test]
async fn a_lease_is_not_passed_if_its_token_was_exposed() {
    assert!(!is_passed(|it| it, async |_, guard| _ = guard.token()).await);
    assert!(!is_passed(|it| it, async |_, guard| _ = guard.ticket()).await);
}

#[tokio::test]
async fn a_lease_is_not_passed_after_a_refresh() {
    assert!(!is_passed(|it| it, async |_, guard| guard.refresh(secs(30)).await.unwrap()).await);
}

#[tokio::test]
async fn a_suspect_lease_is_not_passed() {
    let fail_renewal = async |sim: &Simulation, guard: &Guard| {
        sim.faulty.plan(Verb::Renew, Fault::Fail(StoreErrorKind::Unavailable));
        sim.clock.advance(secs(12));
        until("the renewal fails", || guard.state() == LeaseState::Suspect).await;
    };
    assert!(!is_passed(|it| it, fail_renewal).await);
}

#[tokio::test]
async fn a_revoked_lease_is_not_passed() {
    let revoke = async |sim: &Simulation, guard: &Guard| {
        sim.other().revoke("job").await.unwrap();
        guard.renew(secs(30)).await.unwrap();
        assert!(guard.is_revoked());
    };
    assert!(!is_passed(|it| it, revoke).await);
}

#[tokio::test]
async fn a_lease_is_passed_only_during_the_first_half_of_its_ttl() {
    for (held, expected) in [(14, true), (15, false)] {
        let hold = async |sim: &Simulation, guard: &Guard| {
            sim.clock.advance(secs(held));
            guard.renew(secs(30)).await.unwrap();
        };
        assert_eq!(is_passed(|it| it, hold).await, expected, "after {held} s");
    }
}
