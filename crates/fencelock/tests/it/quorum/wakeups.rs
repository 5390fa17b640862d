//! Tests that quorum waiters are woken by notifications rather than timers, and clean up on exit.

use std::time::Duration;

use fencelock::{
    ErrorKind, Guard, Mutex, Released,
    store::{
        Store, StoreErrorKind,
        core::{AcquireRequest, Acquired, ReleaseRequest, Token, Ttl},
        rt,
    },
    testing::{Fault, Operation},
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

/// The clock does not move, so only a notification can wake the waiter.
#[tokio::test]
async fn release_wakes_a_waiter_without_a_pause() {
    for count in [3, 4, 5] {
        let sim = Simulation::quorum(count);
        let holder = hold(&sim).await;
        let waiter = spawn_waiter(&sim, &vec![1; count]).await;
        release(&sim, holder).await;
        let guard = within(waiter).await.expect("the task does not panic");
        assert!(guard.is_valid());
        until("the queue entries are removed", || sim.queue_lengths("job") == vec![0; count]).await;
        assert_eq!(guard.release().await, Released::Held);
    }
}

/// A client that releases a contended lock pauses before it competes again. The clock does not
/// move, so that pause lasts until the test ends it.
#[tokio::test]
async fn releasing_client_lets_the_next_waiter_go_first() {
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let client = sim.quorum_client();
    let again = |mutex: Mutex| {
        tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") })
    };
    let first = again(client.mutex("job").ttl(TTL));
    until("the waiter is queued", || sim.queue_lengths("job") == [1; 3]).await;
    let other = spawn_waiter(&sim, &[2; 3]).await;
    release(&sim, holder).await;
    let guard = within(first).await.expect("the task does not panic");
    let requests = sim.faulty.calls(Operation::Acquire);
    assert_eq!(guard.release().await, Released::Held);
    let first = again(client.mutex("job").ttl(TTL));
    let guard = within(other).await.expect("the task does not panic");
    assert_eq!(
        sim.faulty.calls(Operation::Acquire),
        requests + 1,
        "only the other waiter has sent a request"
    );
    // After its pause, the first client queues and is served as usual.
    until("the waiter is queued again", || {
        sim.clock.advance(millis(1));
        sim.queue_lengths("job") == [1; 3]
    })
    .await;
    assert_eq!(guard.release().await, Released::Held);
    assert_eq!(
        within(first).await.expect("the task does not panic").release().await,
        Released::Held
    );
}

#[tokio::test]
async fn waiter_is_notified_while_a_node_is_down() {
    let sim = Simulation::quorum(3);
    sim.nodes[1].inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let holder = hold(&sim).await;
    let waiter = spawn_waiter(&sim, &[1, 0, 1]).await;
    release(&sim, holder).await;
    let guard = within(waiter).await.expect("the task does not panic");
    assert_eq!(guard.release().await, Released::Held);
}

/// Fifty seconds pass behind a 60-second lease. A polling waiter would send over 200 requests.
#[tokio::test]
async fn waiters_behind_a_long_lease_send_only_heartbeats() {
    const WAITERS: u32 = 8;
    const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(3_750);
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let mut waiters = Vec::new();
    for count in 1..=WAITERS {
        let waiter = spawn_waiter(&sim, &[count; 3]).await;
        // They may be served in any order.
        waiters.push(tokio::spawn(async move {
            waiter.await.expect("the task does not panic").release().await
        }));
    }
    let (before, span) = (sim.faulty.calls(Operation::Acquire), Duration::from_secs(50));
    for _ in 0..500 {
        sim.clock.advance(span / 500);
        // Let every waiter run until it blocks.
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
    }
    let requests = sim.faulty.calls(Operation::Acquire) - before;
    let heartbeats =
        u64::try_from(span.as_nanos() / SHORTEST_HEARTBEAT.as_nanos()).expect("a small number") + 1;
    assert!(requests >= u64::from(WAITERS), "too few heartbeats: {requests}");
    assert!(requests <= heartbeats * u64::from(WAITERS), "{requests} requests in {span:?}");
    release(&sim, holder).await;
    let served = async {
        for waiter in waiters {
            assert_eq!(waiter.await.expect("the task does not panic"), Released::Held);
        }
    };
    // A waiter that a majority does not notify starts its ballot after a pause.
    let mut served = std::pin::pin!(served);
    let end = std::time::Instant::now() + TIMEOUT;
    while tokio::time::timeout(millis(1), served.as_mut()).await.is_err() {
        assert!(
            std::time::Instant::now() < end,
            "some waiters were not served: {:?}",
            sim.queue_lengths("job")
        );
        sim.clock.advance(millis(1));
    }
}

/// No notification is sent, so the waiter relies on its timer for the lease's expiry.
#[tokio::test]
async fn waiter_acquires_when_the_lease_expires() {
    let sim = Simulation::quorum(3);
    let _never_given_back = hold(&sim).await;
    let waiter = spawn_waiter(&sim, &[1; 3]).await;
    let end = std::time::Instant::now() + TIMEOUT;
    let passed = sim.clock.now();
    while !waiter.is_finished() {
        assert!(std::time::Instant::now() < end, "the waiter acquires the lock");
        sim.clock.advance(millis(10));
        tokio::task::yield_now().await;
        if sim.clock.now().saturating_since(passed) > TTL {
            tokio::time::sleep(millis(1)).await;
        }
    }
    assert!(sim.clock.now().saturating_since(passed) >= TTL - millis(10));
    drop(waiter.await.expect("the task does not panic"));
}

#[tokio::test]
async fn waiter_polls_without_a_majority_of_subscriptions() {
    let sim = Simulation::quorum(3);
    for node in &sim.nodes[..2] {
        for _ in 0..100 {
            node.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Denied));
        }
    }
    let holder = hold(&sim).await;
    let before = sim.faulty.calls(Operation::Acquire);
    let mutex = sim.quorum_client().mutex("job").ttl(TTL);
    let waiter = tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") });
    let moving = || sim.clock.advance(millis(5));
    until("the waiter polls", || {
        moving();
        sim.faulty.calls(Operation::Acquire) >= before + 10
    })
    .await;
    assert_eq!(
        sim.queue_lengths("job"),
        [0, 0, 0],
        "a waiter that cannot be notified has no entry"
    );
    release(&sim, holder).await;
    until("the waiter acquires the lock", || {
        moving();
        waiter.is_finished()
    })
    .await;
    assert_eq!(waiter.await.expect("the task does not panic").release().await, Released::Held);
}

#[tokio::test]
async fn expired_wait_leaves_no_entry() {
    let sim = Simulation::quorum(3);
    let holder = hold(&sim).await;
    let mutex = sim.quorum_client().mutex("job").ttl(TTL).wait(millis(700));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the waiter is queued", || sim.queue_lengths("job") == [1; 3]).await;
    sim.clock.advance(millis(700));
    let error =
        within(waiter).await.expect("the task does not panic").expect_err("the lock is held");
    assert_eq!(error.kind(), ErrorKind::WaitExpired, "{error}");
    until("the queue entries are removed", || sim.queue_lengths("job") == [0; 3]).await;
    release(&sim, holder).await;
}
