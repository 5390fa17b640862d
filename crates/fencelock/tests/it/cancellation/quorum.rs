//! Tests futures that are dropped on a quorum.

use std::{
    pin::Pin,
    task::{Context, Poll, Waker},
};

use fencelock::{
    Guard, Mutex,
    testing::{Fault, Operation},
};

use crate::{
    quorum::{
        timing::until_free_on_all_nodes,
        wakeups::{TTL, hold, release},
    },
    support::{Simulation, millis, secs, until},
};

#[tokio::test]
async fn try_dropped_while_nodes_are_silent_leaves_nothing() {
    let sim = Simulation::quorum_with_timeout(5, millis(250));
    for node in &sim.nodes[2..] {
        node.inject(Operation::Acquire, Fault::HoldReply);
    }
    {
        let mutex = sim.client.mutex("job").ttl(secs(10));
        let mut attempt = Box::pin(mutex.try_lock());
        tokio::select! {
            biased;
            _ = &mut attempt => panic!("completed without a majority"),
            () = std::future::ready(()) => {}
        }
        // Check this before the drop, which makes the keeper release it.
        assert!(!sim.is_free_on(2, "job"), "the request was executed");
    }
    until_free_on_all_nodes(&sim).await;
}

type Waiting = Pin<Box<dyn Future<Output = Result<Guard, fencelock::Error>> + Send>>;

fn waiting(mutex: Mutex) -> Waiting {
    Box::pin(async move { mutex.ttl(TTL).lock().await })
}

/// Drops a wait after each number of polls, before and after a release, on both the first and the
/// second wait of a client. No node may keep an entry or a lease.
#[tokio::test]
async fn dropped_wait_leaves_no_entry_or_lease() {
    for release_at in [Some(1), Some(3), None] {
        for polls in 0..12 {
            let sim = Simulation::quorum(3);
            let client = sim.quorum_client();
            for _ in 0..2 {
                let mut holder = Some(hold(&sim).await);
                let mut subject = waiting(client.mutex("job"));
                for poll in 0..polls {
                    if Some(poll) == release_at
                        && let Some(token) = holder.take()
                    {
                        release(&sim, token).await;
                    }
                    let mut context = Context::from_waker(Waker::noop());
                    if let Poll::Ready(guard) = subject.as_mut().poll(&mut context) {
                        drop(guard.expect("the lock is granted"));
                        // A completed future must not be polled again.
                        subject = Box::pin(std::future::pending());
                        break;
                    }
                    tokio::task::yield_now().await;
                }
                drop(subject);
                let what = format!("nothing is left after {polls} polls, {release_at:?}");
                until(&what, || sim.queue_lengths("job") == [0; 3]).await;
                if let Some(token) = holder.take() {
                    release(&sim, token).await;
                }
                until(&what, || (0..3).all(|node| sim.is_free_on(node, "job"))).await;
                let shown = || format!("{client:?}");
                let none = ["leases: 0", "pending: 0", "routes: 0"];
                until(&what, || none.iter().all(|none| shown().contains(none))).await;
            }
        }
    }
}
