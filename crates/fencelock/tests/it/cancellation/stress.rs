//! Tests cancelling tasks at random times on many threads.

use std::{
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use fencelock::{Guard, store::Clock, sync::Moment};

use crate::{
    cancellation::checks::{SOON, TTL, assert_free},
    support::{TestStore, memory_clients, queue_length, secs},
};

/// Runs for three seconds, or thirty with `FENCELOCK_SOAK`. No holds may overlap, no task may
/// stall, and nothing may be left.
#[test]
fn random_drops_keep_exclusion_and_progress() {
    const TASKS: u64 = 24;
    let seconds = if std::env::var_os("FENCELOCK_SOAK").is_some() { 30 } else { 3 };
    let store = TestStore::memory();
    let (own, other) = &store.pair();
    let workers =
        tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap();
    let end = Instant::now() + Duration::from_secs(seconds);
    let holds = Arc::new(Holds::default());
    workers.block_on(async {
        let tasks: Vec<_> = (0..TASKS)
            .map(|n| {
                let client = if n % 8 == 7 { other.clone() } else { own.clone() };
                let holds = Arc::clone(&holds);
                tokio::spawn(async move {
                    let mut random = 0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(n + 1);
                    while Instant::now() < end {
                        random ^= random << 13;
                        random ^= random >> 7;
                        random ^= random << 17;
                        let mutex = client.mutex("job").ttl(TTL);
                        let mutex = match random % 11 {
                            0 => mutex.strict_fifo(),
                            1 => mutex.barging(),
                            2 => mutex.wait(Duration::from_micros(random % 2_000)),
                            3 => mutex.ttl(2 * TTL),
                            _ => mutex,
                        };
                        let (clock, holds) = (client.clock(), Arc::clone(&holds));
                        let work = async move {
                            let Ok(guard) = mutex.lock().await else { return };
                            let mut inside = RecordedGuard::new(guard, clock, &holds);
                            tokio::task::yield_now().await;
                            let Some(guard) = inside.leave() else { return };
                            if random & 64 == 0 {
                                drop(guard);
                            } else {
                                guard.release().await;
                            }
                        };
                        let dropped_after = random >> 60;
                        if dropped_after < 8 {
                            let mut work = Box::pin(work);
                            for _ in 0..dropped_after {
                                let once = std::future::poll_fn(|context| {
                                    Poll::Ready(work.as_mut().poll(context).is_ready())
                                });
                                if once.await {
                                    break;
                                }
                                tokio::task::yield_now().await;
                            }
                        } else {
                            tokio::time::timeout(4 * SOON, work).await.expect("no task stalls");
                        }
                    }
                })
            })
            .collect();
        for task in tasks {
            task.await.unwrap();
        }
        assert_free(own, other, &["job"], "after the stress test").await;
    });
    let grants = holds.check();
    println!("{grants} grants in {seconds} s");
    assert!(grants > 100 * seconds, "{grants} grants in {seconds} s");
}

/// The intervals during which each guard was known to be valid.
#[derive(Default)]
struct Holds(std::sync::Mutex<Vec<(Moment, Moment, String)>>);

impl Holds {
    /// Asserts that no holds overlap, and returns their number.
    fn check(&self) -> u64 {
        let mut holds = self.0.lock().unwrap();
        holds.sort();
        for pair in holds.windows(2) {
            assert!(pair[0].1 <= pair[1].0, "two holds overlap: {pair:#?}");
        }
        holds.len() as u64
    }
}

/// A guard that records its hold when it ends.
struct RecordedGuard {
    guard: Option<Guard>,
    clock: Clock,
    since: Moment,
    holds: Arc<Holds>,
}

impl RecordedGuard {
    fn new(guard: Guard, clock: Clock, holds: &Arc<Holds>) -> Self {
        let since = clock.now();
        Self { guard: Some(guard), clock, since, holds: Arc::clone(holds) }
    }

    fn leave(&mut self) -> Option<Guard> {
        let guard = self.guard.take()?;
        let until = self.clock.now();
        // The lease can expire if the machine stalls for longer than a claim.
        if guard.is_valid() {
            let hold = (self.since, until, format!("{guard:?}"));
            self.holds.0.lock().unwrap().push(hold);
        } else {
            eprintln!(
                "the lease expired during a hold: {guard:?}, after {:?}",
                until.saturating_since(self.since)
            );
        }
        Some(guard)
    }
}

impl Drop for RecordedGuard {
    fn drop(&mut self) {
        drop(self.leave());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn random_aborts_stall_no_other_task_needs_extended() {
    let (store, client, other) = memory_clients();
    for round in 0..300_u64 {
        let mut tasks = Vec::new();
        for n in 0..8_u64 {
            let mutex = if n % 4 == 3 { other.mutex("job") } else { client.mutex("job") };
            let mutex = if n % 5 == 4 { mutex.strict_fifo() } else { mutex };
            tasks.push(tokio::spawn(async move {
                let guard = mutex.lock().await.unwrap();
                if n % 2 == 0 {
                    tokio::task::yield_now().await;
                }
                drop_or_release(guard, n).await;
            }));
        }
        for (n, task) in tasks.iter().enumerate() {
            if (round + n as u64).is_multiple_of(3) {
                task.abort();
            }
            if (round + n as u64).is_multiple_of(5) {
                tokio::task::yield_now().await;
            }
        }
        for task in tasks {
            match tokio::time::timeout(secs(20), task).await.expect("no task stalls") {
                Ok(()) => {}
                Err(error) => assert!(error.is_cancelled(), "{error}"),
            }
        }
    }
    let guard = tokio::time::timeout(secs(20), client.mutex("job").lock()).await.unwrap().unwrap();
    assert_eq!(queue_length(&store, "job"), 0);
    guard.release().await;
}

async fn drop_or_release(guard: Guard, n: u64) {
    if n.is_multiple_of(3) {
        drop(guard);
    } else {
        guard.release().await;
    }
}
