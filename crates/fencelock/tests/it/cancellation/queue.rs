//! Tests cancelling a waiter that has others ahead of it and behind it in the queue.

use fencelock::{Client, Guard, Mutex, Released, admin::Revoked};
use tokio::task::JoinHandle;

use crate::{
    cancellation::checks::{MAX_POLLS, TTL, assert_free, poll_then_drop, soon, until_waiting},
    support::{TestStore, take},
};

/// Spawns a waiter that returns its guard.
fn spawn_waiter(client: &Client) -> JoinHandle<Guard> {
    let mutex = client.mutex("job").ttl(TTL).strict_fifo();
    tokio::spawn(async move { mutex.lock().await.expect("the store replies") })
}

/// Spawns a waiter that releases the lock as soon as it is granted.
fn spawn_releasing_waiter(client: &Client) -> JoinHandle<Released> {
    let waits = spawn_waiter(client);
    tokio::spawn(async move { waits.await.expect("the task does not panic").release().await })
}

/// Enough polls for a waiter to join the queue, subscribe and register its subscription.
const QUEUE_POLLS: usize = 7;

/// The orderings that a waiter can request.
const ORDERS: [&str; 3] = ["default", "strict", "barging"];

fn ordered(mutex: Mutex, order: &str) -> Mutex {
    match order {
        "strict" => mutex.strict_fifo(),
        "barging" => mutex.barging(),
        _ => mutex,
    }
}

/// Drops a wait after each number of polls, while the lock is held or being released. The waiters
/// ahead of it and behind it, in both clients, must be unaffected.
#[tokio::test]
#[ignore = "slow"]
async fn dropped_waiter_does_not_delay_other_waiters_needs_extended() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for order in ORDERS {
            for release_at in [usize::MAX, 1, 3] {
                for polls in 0..=QUEUE_POLLS {
                    let what = format!(
                        "{} {order} release {release_at} polls {polls}",
                        own.store_display()
                    );
                    let mut holder = Some(take(other.mutex("job").ttl(TTL)).await);
                    let before = spawn_waiter(other);
                    until_waiting(other, "job", 1, &what).await;
                    let mut behind = None;
                    let mutex = ordered(own.mutex("job").ttl(TTL), order);
                    let subject = Box::pin(async { drop(mutex.lock().await) });
                    let ended = poll_then_drop(subject, polls, async |poll| {
                        if poll == 2 {
                            behind =
                                Some((spawn_releasing_waiter(own), spawn_releasing_waiter(other)));
                        }
                        if poll == release_at {
                            assert_eq!(holder.take().unwrap().release().await, Released::Held);
                        }
                    })
                    .await;
                    if let Some(guard) = holder {
                        // Only the other waiters' entries remain.
                        let entries = if behind.is_some() { 3 } else { 1 };
                        until_waiting(other, "job", entries, &what).await;
                        assert_eq!(guard.release().await, Released::Held, "{what}");
                    }
                    let before = soon(&what, before).await.unwrap();
                    assert_eq!(before.release().await, Released::Held, "{what}");
                    if let Some((first, second)) = behind {
                        // These two may have joined the queue in either order.
                        let served = async {
                            for waiter in [first, second] {
                                assert_eq!(waiter.await.unwrap(), Released::Held, "{what}");
                            }
                        };
                        soon(&what, served).await;
                    }
                    assert_free(own, other, &["job"], &what).await;
                    assert!(!ended, "{what}: granted while an earlier waiter held the lock");
                }
            }
        }
        own.clone().close().await;
        other.clone().close().await;
    }
}

/// Drops `granted` after each number of polls and calls it again. The entry keeps its position, and
/// any grant that arrived in between.
#[tokio::test]
#[ignore = "slow"]
async fn queue_entry_survives_a_dropped_granted_call_needs_extended() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for release_at in [usize::MAX, 0, 1, 2] {
            for polls in 0..MAX_POLLS {
                let what = format!("{} release {release_at} polls {polls}", own.store_display());
                let mut holder = Some(take(other.mutex("job").ttl(TTL)).await);
                let mut queued = own.mutex("job").ttl(TTL).enqueue().await.unwrap();
                let behind = spawn_waiter(other);
                until_waiting(other, "job", 2, &what).await;
                let mut guard = None;
                let subject = Box::pin(async { guard = Some(queued.granted().await.unwrap()) });
                let ended = poll_then_drop(subject, polls, async |poll| {
                    if poll == release_at {
                        assert_eq!(holder.take().unwrap().release().await, Released::Held);
                    }
                })
                .await;
                assert_eq!(ended, guard.is_some(), "{what}");
                if let Some(holder) = holder {
                    // Both entries are still queued.
                    until_waiting(other, "job", 2, &what).await;
                    assert_eq!(holder.release().await, Released::Held, "{what}");
                }
                let guard = match guard {
                    Some(guard) => guard,
                    None => soon(&what, queued.granted()).await.unwrap(),
                };
                assert!(guard.is_valid() && !behind.is_finished(), "{what}");
                assert_eq!(guard.release().await, Released::Held, "{what}");
                drop(queued);
                let behind = soon(&what, behind).await.unwrap();
                assert_eq!(behind.release().await, Released::Held, "{what}");
                assert_free(own, other, &["job"], &what).await;
                if ended || (polls > 5 && release_at == usize::MAX) {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
async fn dropped_enqueue_leaves_no_entry() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for polls in 0..MAX_POLLS {
            let what = format!("{} polls {polls}", own.store_display());
            let holder = take(other.mutex("job").ttl(TTL)).await;
            let mutex = own.mutex("job").ttl(TTL);
            let subject = Box::pin(async { drop(mutex.enqueue().await.unwrap()) });
            let ended = poll_then_drop(subject, polls, async |_| {}).await;
            until_waiting(other, "job", 0, &what).await;
            assert_eq!(holder.release().await, Released::Held, "{what}");
            assert_free(own, other, &["job"], &what).await;
            if ended {
                break;
            }
        }
    }
}

/// Drops `revoked` after each number of polls, with the revocation sent before one of the polls or
/// afterwards. The holder keeps the lock, and its next call is notified.
#[tokio::test]
async fn dropped_revoked_call_loses_no_notification() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for revoke_at in [usize::MAX, 0, 1, 2] {
            for polls in 0..MAX_POLLS {
                let what = format!("{} revoke {revoke_at} polls {polls}", own.store_display());
                let guard = take(own.mutex("job").ttl(TTL)).await;
                let revoke = async || match other.revoke("job").await.unwrap() {
                    Revoked::Requested(holder) => assert!(!holder.unattended, "{what}"),
                    answer => panic!("{what}: {answer:?}"),
                };
                let mut was_revoked = false;
                let ended = poll_then_drop(Box::pin(guard.revoked()), polls, async |poll| {
                    if poll == revoke_at {
                        revoke().await;
                        was_revoked = true;
                    }
                })
                .await;
                assert!(was_revoked || !ended, "{what}: notified without a revocation");
                if !was_revoked {
                    revoke().await;
                }
                soon(&what, guard.revoked()).await;
                assert!(guard.is_revoked() && guard.is_valid(), "{what}");
                assert_eq!(guard.release().await, Released::Held, "{what}");
                assert_free(own, other, &["job"], &what).await;
                if ended || (polls > 5 && revoke_at == usize::MAX) {
                    break;
                }
            }
        }
    }
}
