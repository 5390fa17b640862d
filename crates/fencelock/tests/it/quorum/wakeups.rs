//! Tests that quorum waiters are woken by notifications rather than timers, and clean up on exit.

use std::time::Duration;

use fencelock::{
    ErrorKind, Guard, Mutex, Released, Store,
    store::{
        Fault, StoreErrorKind, Verb,
        core::{AcquireRequest, Acquired, ReleaseRequest, Token, Ttl},
        rt,
    },
};
use tokio::task::JoinHandle;

use crate::support::{Simulation, TIMEOUT, millis, name, until, within};

pub(crate) const TTL: Duration = Duration::from_secs(60);

/// Acquires the lock on all nodes, with a lease that no keeper renews.
pub(crate) async fn hold(sim: &Simulation) -> Token {
    let request = AcquireRequest::new(name("job"), rt::fresh_token(), Ttl::new(TTL).unwrap());
    let by = sim.clock.now().saturating_add(millis(1_000));
    let reply = sim.quorum_store().acquire(&request, by).await.expect("all nodes reply");
    assert!(matches!(reply.answer, Acquired::Granted(_)), "{reply:?}");
    request.token
}

pub(crate) async fn release(sim: &Simulation, token: Token) {
    let request = ReleaseRequest::new(name("job"), token);
    let by = sim.clock.now().saturating_add(millis(1_000));
    let reply = sim.quorum_store().release(&request, by).await.expect("a majority replies");
    assert_eq!(reply.answer, fencelock::store::core::Released::Held);
}

/// Starts a waiter, and returns once the nodes' queues have these lengths.
async fn spawn_waiter(sim: &Simulation, queue_lengths: &[u32]) -> JoinHandle<Guard> {
    let mutex = sim.quorum_client().mutex("job").ttl(TTL);
    let waiter = tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") });
    until("the waiter is queued", || sim.queue_lengths("job") == queue_lengths).await;
    waiter
}

/// Time stands still: neither a timer nor a pause can have served it.
#[tokio::test]
async fn a_release_wakes_a_waiter_whom_a_majority_tells_without_a_pause() {
    for count in [3, 4, 5] {
        let sim = Simulation::quorum(count);
        let holder = hold(&sim).await;
        let waiter = spawn_waiter(&sim, &vec![1; count]).await;
        release(&sim, holder).await;
        let guard = within(waiter).await.expect("no panic");
        assert!(guard.is_valid());
        until("its places are gone", || sim.queue_lengths("job") == vec![0; count]).await;
        assert_eq!(guard.release().await, Released::Held);
    }
}

/// Goal: whoever gives back what others want does not take it again before they could. Method: time
/// stands still, so who stands back for a moment stands back for as long as the test likes.
#[tokio::test]
async fn who_gives_a_wanted_lock_back_lets_the_next_go_first() {
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let client = sim.quorum_client();
    let again = |mutex: Mutex| tokio::spawn(async move { mutex.lock().await.expect("its turn") });
    let first = again(client.mutex("job").ttl(TTL));
    until("it waits", || sim.queue_lengths("job") == [1; 3]).await;
    let other = spawn_waiter(&sim, &[2; 3]).await;
    release(&sim, holder).await;
    let guard = within(first).await.expect("no panic");
    let asked = sim.faulty.calls(Verb::Acquire);
    assert_eq!(guard.release().await, Released::Held);
    let first = again(client.mutex("job").ttl(TTL));
    let guard = within(other).await.expect("no panic");
    assert_eq!(sim.faulty.calls(Verb::Acquire), asked + 1, "only the other has asked");
    // Behind it, and served as anybody.
    until("it waits again", || {
        sim.clock.advance(millis(1));
        sim.queue_lengths("job") == [1; 3]
    })
    .await;
    assert_eq!(guard.release().await, Released::Held);
    assert_eq!(within(first).await.expect("no panic").release().await, Released::Held);
}

#[tokio::test]
async fn a_node_that_is_down_keeps_nobody_from_being_told() {
    let sim = Simulation::quorum(3);
    sim.nodes[1].plan_for_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let holder = hold(&sim).await;
    let waiter = spawn_waiter(&sim, &[1, 0, 1]).await;
    release(&sim, holder).await;
    let guard = within(waiter).await.expect("no panic");
    assert_eq!(guard.release().await, Released::Held);
}

/// Goal: who waits asks at its heart-beat, and not from time to time. Method: fifty seconds pass on
/// the clock behind a lease of sixty; who polls would have asked more than two hundred times.
#[tokio::test]
async fn waiters_behind_a_long_lease_ask_hardly_ever() {
    const WAITERS: u32 = 8;
    const SHORTEST_BEAT: Duration = Duration::from_millis(3_750);
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let mut waiters = Vec::new();
    for count in 1..=WAITERS {
        let waiter = spawn_waiter(&sim, &[count; 3]).await;
        // In whatever order they are served.
        waiters.push(tokio::spawn(async move { waiter.await.expect("no panic").release().await }));
    }
    let (before, span) = (sim.faulty.calls(Verb::Acquire), Duration::from_secs(50));
    for _ in 0..500 {
        sim.clock.advance(span / 500);
        // Each of them goes on as far as it can.
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
    }
    let asked = sim.faulty.calls(Verb::Acquire) - before;
    let beats = u64::try_from(span.as_nanos() / SHORTEST_BEAT.as_nanos()).expect("a few") + 1;
    assert!(asked >= u64::from(WAITERS), "they do look: {asked}");
    assert!(asked <= beats * u64::from(WAITERS), "{asked} questions in {span:?}");
    release(&sim, holder).await;
    let served = async {
        for waiter in waiters {
            assert_eq!(waiter.await.expect("no panic"), Released::Held);
        }
    };
    // Those that are not told by a majority begin after a pause.
    let mut served = std::pin::pin!(served);
    let end = std::time::Instant::now() + TIMEOUT;
    while tokio::time::timeout(millis(1), served.as_mut()).await.is_err() {
        assert!(std::time::Instant::now() < end, "all are served: {:?}", sim.queue_lengths("job"));
        sim.clock.advance(millis(1));
    }
}

/// Nobody told anybody: the timer of the lease's end is enough.
#[tokio::test]
async fn a_lease_that_nobody_gave_back_is_over_for_its_waiters_in_time() {
    let sim = Simulation::quorum(3);
    let _never_given_back = hold(&sim).await;
    let waiter = spawn_waiter(&sim, &[1; 3]).await;
    let end = std::time::Instant::now() + TIMEOUT;
    let passed = sim.clock.now();
    while !waiter.is_finished() {
        assert!(std::time::Instant::now() < end, "it is served");
        sim.clock.advance(millis(10));
        tokio::task::yield_now().await;
        if sim.clock.now().saturating_since(passed) > TTL {
            tokio::time::sleep(millis(1)).await;
        }
    }
    assert!(sim.clock.now().saturating_since(passed) >= TTL - millis(10));
    drop(waiter.await.expect("no panic"));
}

#[tokio::test]
async fn a_waiter_whom_no_majority_would_tell_polls() {
    let sim = Simulation::quorum(3);
    for node in &sim.nodes[..2] {
        for _ in 0..100 {
            node.plan(Verb::Listen, Fault::Fail(StoreErrorKind::Denied));
        }
    }
    let holder = hold(&sim).await;
    let before = sim.faulty.calls(Verb::Acquire);
    let mutex = sim.quorum_client().mutex("job").ttl(TTL);
    let waiter = tokio::spawn(async move { mutex.lock().await.expect("its turn comes") });
    let moving = || sim.clock.advance(millis(5));
    until("it asks again and again", || {
        moving();
        sim.faulty.calls(Verb::Acquire) >= before + 10
    })
    .await;
    assert_eq!(sim.queue_lengths("job"), [0, 0, 0], "a place that nobody would tell is none");
    release(&sim, holder).await;
    until("it is served", || {
        moving();
        waiter.is_finished()
    })
    .await;
    assert_eq!(waiter.await.expect("no panic").release().await, Released::Held);
}

#[tokio::test]
async fn a_wait_that_is_over_leaves_no_place() {
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let mutex = sim.quorum_client().mutex("job").ttl(TTL).wait(millis(700));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("it waits", || sim.queue_lengths("job") == [1; 3]).await;
    sim.clock.advance(millis(700));
    let error = within(waiter).await.expect("no panic").expect_err("it is held");
    assert_eq!(error.kind(), ErrorKind::WaitExpired, "{error}");
    until("its places are gone", || sim.queue_lengths("job") == [0; 3]).await;
    release(&sim, holder).await;
}
