//! Tests cancelling a waiter while the lock is being handed to it.
//!
//! ```text
//!   holder    release ------------> server --- granted ---> waiter
//!   waiter          dropped ------> server                  (never read)
//! ```
//!
//! The lock must end up free, whichever request reaches the server first.

use std::{sync::Arc, time::Instant};

use fencelock::{Client, Released};
use tokio::sync::Notify;

use crate::{
    cancellation::checks::{TTL, soon, until_drained},
    support::{TestStore, take},
};

/// The number of names on which the race runs concurrently.
const LANES: u64 = 20;
/// More yields than a release takes.
const MAX_YIELDS: u64 = 100_000;

/// Aborts a waiter a random number of yields after the release starts. The delay adapts so that
/// about half of the waiters have the lock by then. An abandoned hand-off would leave the lock held
/// for a claim. Runs 2,000 races per store, or 10,000 with `FENCELOCK_SOAK`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cancel_racing_a_release_leaves_the_lock_free_needs_extended() {
    let is_soak = std::env::var_os("FENCELOCK_SOAK").is_some();
    let all = if is_soak { 10_000 } else { 2_000 };
    for store in TestStore::all() {
        let (own, other) = &store.pair();
        let (start, what) = (Instant::now(), own.store_display());
        let (mut random, mut target_yields, mut served) = (Random(0x9E37_79B9_7F4A_7C15), 16, 0);
        for round in 0..all / LANES {
            let what = format!("{what} round {round}");
            let lanes: Vec<_> = (0..LANES)
                .map(|lane| {
                    // Most aborts are close to the hand-off, and some are well before or after it.
                    let (before, after) = (random.below(4), random.below(2 * target_yields));
                    let (own, other) = (own.clone(), other.clone());
                    tokio::spawn(async move { race(&own, &other, lane, before, after).await })
                })
                .collect();
            let mut early = 0;
            for lane in lanes {
                early += u64::from(soon(&what, lane).await.expect("no lane panics"));
            }
            target_yields = if early > LANES / 2 {
                target_yields - target_yields / 8
            } else {
                (target_yields + target_yields / 8 + 1).min(MAX_YIELDS)
            };
            served += early;
            until_drained(own, &what).await;
            for lane in 0..LANES {
                let next = take(other.mutex(name(lane)).ttl(TTL)).await;
                assert_eq!(next.release().await, Released::Held, "{what}");
            }
        }
        println!(
            "{what}: {all} races in {:?}: {served} waiters acquired the lock",
            start.elapsed()
        );
        // Both outcomes of the race occurred.
        assert!(served > all / 50 && served < all - all / 50, "{what}: {served} of {all} served");
        own.clone().close().await;
        other.clone().close().await;
    }
}

fn name(lane: u64) -> String {
    format!("job:{lane}")
}

/// Releases the lock after `before` yields, and aborts the waiter after `after` yields. Returns
/// whether the waiter acquired the lock.
async fn race(own: &Client, other: &Client, lane: u64, before: u64, after: u64) -> bool {
    let holder = take(other.mutex(name(lane)).ttl(TTL)).await;
    let queued = Arc::new(Notify::new());
    let notify = Arc::clone(&queued);
    let mutex = own.mutex(name(lane)).ttl(TTL).on_busy(move |busy| {
        if busy.position.is_some() {
            notify.notify_one();
        }
    });
    let waiter = tokio::spawn(async move {
        let guard = mutex.lock().await.expect("the store replies");
        guard.release().await
    });
    queued.notified().await;
    let release = tokio::spawn(async move {
        yields(before).await;
        holder.release().await
    });
    yields(after).await;
    waiter.abort();
    assert_eq!(release.await.expect("the task does not panic"), Released::Held);
    match waiter.await {
        Ok(released) => {
            assert_eq!(released, Released::Held);
            true
        }
        Err(error) => {
            assert!(error.is_cancelled(), "{error}");
            false
        }
    }
}

async fn yields(count: u64) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

/// A seeded xorshift generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }
}
