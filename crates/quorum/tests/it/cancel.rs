//! Tests futures dropped at each poll, and runtime shutdown. Releasing the token must clean up
//! every grant, even one that arrives after the release.

use fencelock_store::{Fault, Operation, Store as _, core::ReleaseRequest, rt};

use crate::support::{Fixture, name, poll_times, request};

/// More polls than any acquire below needs.
const POLLS: u32 = 12;

/// The faults to inject into the acquire, by node.
const PLANS: [&[(usize, Fault)]; 4] = [
    &[],
    &[(0, Fault::HoldRequest), (1, Fault::HoldReply)],
    &[(0, Fault::HoldRequest), (1, Fault::HoldRequest), (2, Fault::HoldReply)],
    &[(0, Fault::HoldReply), (1, Fault::HoldReply), (2, Fault::HoldReply)],
];

#[tokio::test]
async fn release_cleans_up_an_acquire_dropped_at_any_poll() {
    for plan in PLANS {
        for polls in 0..POLLS {
            let fixture = Fixture::new(3);
            // A recent grant forces a second round, which adds points at which to drop the future.
            let first = rt::fresh_token();
            fixture.hold(first).await;
            let _ = fixture.release(first).await.expect("all nodes reply");
            // An unpolled future sends nothing, so the faults would affect the next acquire.
            for (node, fault) in plan.iter().filter(|_| polls > 0) {
                fixture.nodes[*node].inject(Operation::Acquire, fault.clone());
            }
            let attempt = request(rt::fresh_token());
            let mut acquire = fixture.store.acquire(&attempt, fixture.by());
            let ended = poll_times(&mut acquire, polls).await;
            drop(acquire);
            let release = ReleaseRequest::new(name(), attempt.token);
            let (released, ()) =
                tokio::join!(fixture.store.release(&release, fixture.by()), async {
                    for node in &fixture.nodes {
                        node.resume();
                    }
                });
            let _ = released.expect("all nodes reply");
            // Let the detached requests finish.
            for _ in 0..50 {
                rt::yield_now().await;
            }
            // Any grants that they created must be released.
            let what =
                format!("all nodes are free after {polls} polls ({}) {plan:?}", ended.is_some());
            fixture.until(&what, || fixture.held_on(attempt.token).is_empty()).await;
            fixture.hold(rt::fresh_token()).await;
        }
    }
}

#[tokio::test]
async fn dropped_release_completes_in_the_background() {
    for polls in 1..4 {
        let fixture = Fixture::new(3);
        let token = rt::fresh_token();
        fixture.hold(token).await;
        fixture.break_nodes([0, 1], &Fault::LostRequest);
        let request = ReleaseRequest::new(name(), token);
        let mut release = fixture.store.release(&request, fixture.by());
        assert!(poll_times(&mut release, polls).await.is_none());
        drop(release);
        fixture.clear_faults();
        fixture.clock.advance(std::time::Duration::from_millis(250));
        fixture.until("all nodes are free", || fixture.held_on(token).is_empty()).await;
    }
}

#[tokio::test]
async fn retry_of_a_dropped_acquire_finds_its_lease() {
    let fixture = Fixture::new(3);
    fixture.nodes[0].inject(Operation::Acquire, Fault::HoldReply);
    fixture.nodes[1].inject(Operation::Acquire, Fault::HoldReply);
    let attempt = request(rt::fresh_token());
    let mut acquire = fixture.store.acquire(&attempt, fixture.by());
    assert!(poll_times(&mut acquire, 2).await.is_none());
    drop(acquire);
    // Dropping the future releases nothing. That is the caller's job.
    let first = fixture.take(attempt.token).await;
    let second = fixture.take(attempt.token).await;
    assert_eq!(first, second);
    for node in &fixture.nodes {
        node.resume();
    }
    for _ in 0..50 {
        rt::yield_now().await;
    }
    assert_eq!(fixture.held_on(attempt.token), [0, 1, 2]);
}

/// The caller's runtime shuts down before the node replies, so the store's own thread must send
/// the release.
#[test]
fn rollback_completes_after_runtime_shutdown() {
    let fixture = Fixture::new(3);
    let other = rt::fresh_token();
    let token = rt::fresh_token();
    rt::block_on(async {
        fixture.occupy(0, other).await;
        fixture.occupy(1, other).await;
        fixture.nodes[2].inject(Operation::Acquire, Fault::LostReply);
        fixture.nodes[2].inject(Operation::Release, Fault::HoldRequest);
        let answer = fixture.acquire(token).await.expect("two nodes reply");
        assert!(matches!(answer, fencelock_store::core::Acquired::Busy(_)), "{answer:?}");
        assert_eq!(fixture.held_on(token), [2]);
    });
    rt::block_on(fixture.until("the third node is free", || fixture.held_on(token).is_empty()));
}
