//! Tests dropping futures after each possible number of polls.

use std::{
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use fencelock::{Client, Guard, Released};
use fencelock_testkit::{Proxy, RedisServer};
use tokio::sync::Notify;

use crate::{
    cancellation::checks::{
        MAX_POLLS, QUIET, Subject, TTL, Woken, assert_free, poll_then_drop, soon, until_waiting,
    },
    support::{
        TIMEOUT, TestStore, client_at, connect_and_load_scripts, is_free, millis, runtime,
        subscriptions, take, until_free, within,
    },
};

/// Drops a wait after each number of polls. The lock is released before one of the polls, or after
/// the drop.
async fn drop_wait_at_each_poll(names: &[&str], subject_of: impl Fn(&Client) -> Subject<'_>) {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for release_at in (0..6).chain([usize::MAX]) {
            for polls in 0..MAX_POLLS {
                let what = format!("{} release {release_at} polls {polls}", own.store_display());
                let mut holder = Some(take(other.mutex(names[0]).ttl(TTL)).await);
                let ended = poll_then_drop(subject_of(own), polls, async |poll| {
                    if poll == release_at {
                        holder.take().unwrap().release().await;
                    }
                })
                .await;
                if let Some(guard) = holder {
                    until_waiting(other, names[0], 0, &what).await;
                    assert_eq!(guard.release().await, Released::Held, "{what}");
                }
                assert_free(own, other, names, &what).await;
                if ended || (polls > 8 && release_at == usize::MAX) {
                    break;
                }
            }
            // Both clients connect from this runtime, and from their keepers once those have work.
            let connections = store.connections();
            assert!(connections <= 4, "{connections} connections are open");
        }
        own.clone().close().await;
        other.clone().close().await;
        let gone = async {
            while store.redis_servers().iter().any(|server| subscriptions(server) > 0) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        soon("no subscription is left", gone).await;
    }
}

#[tokio::test]
async fn dropped_wait_leaves_nothing() {
    drop_wait_at_each_poll(&["job"], |client| {
        Box::pin(async { drop(client.mutex("job").ttl(TTL).lock().await) })
    })
    .await;
}

/// A store without shared locks rejects these calls, which must also leave nothing.
#[tokio::test]
#[ignore = "slow"]
async fn dropped_wait_for_a_shared_lock_leaves_nothing_needs_extended() {
    drop_wait_at_each_poll(&["job"], |client| {
        Box::pin(async {
            drop(client.rwlock("job").ttl(TTL).read().await);
            drop(client.reentrant("job", "me").ttl(TTL).lock().await);
        })
    })
    .await;
    drop_wait_at_each_poll(&["job"], |client| {
        Box::pin(async { drop(client.rwlock("job").ttl(TTL).write().await) })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_queue_entry_leaves_nothing_needs_extended() {
    drop_wait_at_each_poll(&["job"], |client| {
        Box::pin(async {
            let mut queued = client.mutex("job").ttl(TTL).enqueue().await.unwrap();
            drop(queued.granted().await);
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_set_leaves_nothing_needs_extended() {
    drop_wait_at_each_poll(&["job", "zeta"], |client| {
        Box::pin(async { drop(client.mutexes(["zeta", "job"]).ttl(TTL).lock().await) })
    })
    .await;
}

/// Drops an operation on a guard after each number of polls.
async fn drop_operation_at_each_poll<F>(operation: F)
where
    F: for<'a> Fn(&'a Client, Guard) -> Subject<'a>,
{
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for polls in 0..MAX_POLLS {
            let what = format!("{} polls {polls}", own.store_display());
            let guard = take(own.mutex("job").ttl(TTL)).await;
            let ended = poll_then_drop(operation(own, guard), polls, async |_| {}).await;
            assert_free(own, other, &["job"], &what).await;
            if ended {
                break;
            }
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_release_is_finished_needs_extended() {
    drop_operation_at_each_poll(|_, guard| {
        Box::pin(async {
            let _released = guard.release().await;
        })
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn dropped_renewal_releases_its_guard_needs_extended() {
    drop_operation_at_each_poll(|_, guard| {
        Box::pin(async move {
            let _renewed = guard.renew(TTL).await;
        })
    })
    .await;
}

/// A dropped `detach` or `adopt` may leave only the ticket's lease, which is then released by its
/// token.
#[tokio::test]
#[ignore = "slow"]
async fn dropped_detach_or_adopt_leaves_at_most_the_ticket_needs_extended() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        for polls in 0..MAX_POLLS {
            let what = format!("{} polls {polls}", own.store_display());
            let guard = take(own.mutex("job").ttl(TTL)).await;
            let mut ticket = None;
            let detached = async { ticket = guard.detach().await.ok() };
            let ended = poll_then_drop(Box::pin(detached), polls, async |_| {}).await;
            assert_eq!(ended, ticket.is_some(), "{what}");
            if let Some(ticket) = ticket {
                let lease = other.lease(ticket.names().clone(), ticket.token());
                assert_eq!(lease.release().await.unwrap(), Released::Held, "{what}");
            }
            assert_free(own, other, &["job"], &what).await;
            if ended {
                break;
            }
        }
        for polls in 0..MAX_POLLS {
            let what = format!("{} polls {polls}", own.store_display());
            let ticket = take(own.mutex("job").ttl(TTL)).await.leak().await.unwrap();
            let lease = other.lease(ticket.names().clone(), ticket.token());
            let adopted = async { drop(own.adopt(ticket).await) };
            let ended = poll_then_drop(Box::pin(adopted), polls, async |_| {}).await;
            // This ends the lease if it was not adopted. An adopted lease is released on drop.
            let _released = lease.release().await.unwrap();
            assert_free(own, other, &["job"], &what).await;
            if ended {
                break;
            }
        }
    }
}

/// A future may be moved out of its runtime and be dropped anywhere.
#[test]
#[ignore = "slow"]
fn wait_dropped_outside_a_runtime_leaves_nothing_needs_extended() {
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let what = own.store_display();
        let main = runtime();
        for strict in [false, true] {
            for polls in 1..8 {
                let guard = main.block_on(take(other.mutex("job").ttl(TTL)));
                let mutex = own.mutex("job").ttl(TTL);
                let mutex = if strict { mutex.strict_fifo() } else { mutex };
                let mut wait = Box::pin(mutex.lock());
                main.block_on(async {
                    let woken = Arc::new(Woken(Notify::new()));
                    let waker = Waker::from(Arc::clone(&woken));
                    for _ in 0..polls {
                        let mut context = Context::from_waker(&waker);
                        assert!(wait.as_mut().poll(&mut context).is_pending());
                        let _quiet = tokio::time::timeout(QUIET, woken.0.notified()).await;
                    }
                });
                drop(wait);
                drop(guard);
                main.block_on(assert_free(own, other, &["job"], &what));
            }
        }
    }
}

#[tokio::test]
async fn acquire_dropped_in_flight_is_released() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let direct = client_at(server.url());
    let through = Client::builder(proxy.url()).request_timeout(millis(300)).build().unwrap();
    connect_and_load_scripts(&through).await;
    for held in ["request", "reply", "cut", "blackhole"] {
        match held {
            "request" => proxy.hold_requests(),
            "reply" => proxy.hold_replies(),
            "cut" => proxy.cut_after_requests(1),
            _ => proxy.blackhole(),
        }
        let mutex = through.mutex("job").ttl(millis(60_000));
        let limit = if held == "cut" { TIMEOUT } else { millis(100) };
        let dropped = tokio::time::timeout(limit, mutex.lock()).await;
        let granted = matches!(dropped, Ok(Ok(_)));
        assert_eq!(
            granted,
            held == "cut",
            "only a cut connection lets the client retry: {dropped:?}"
        );
        drop(dropped);
        proxy.heal();
        // This is well before the TTL.
        until_free(&direct, "job", Duration::from_secs(15)).await;
        within(async {
            while !format!("{through:?}").contains("pending: 0") {
                tokio::time::sleep(millis(5)).await;
            }
        })
        .await;
        assert!(is_free(&direct, "job").await, "{held}");
    }
}
