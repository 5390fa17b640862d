//! Tests progress, revocation and `min_hold` on cross-slot sets and composite locks.

use std::{fmt, sync::Arc, time::Duration};

use fencelock::{
    Client, LossReason, Mutex, Released,
    admin::Inspection,
    blocking,
    store::{BoxFuture, Capabilities, Clock, Store, StoreError, Subscription, WakeupSink},
    sync::{Moment, Names, Part},
    testing::MemoryStore,
};
use tokio::time::{sleep, timeout};

use crate::support::{TIMEOUT, is_free, millis, secs, take, within};

const NAMES: [&str; 2] = ["a", "b"];
const TTL: Duration = secs(9);
const PROGRESS: Duration = secs(10);

/// A memory store that puts each name in its own slot, and whose clock can be paused.
#[derive(Debug)]
struct Slots(MemoryStore);

macro_rules! forward {
    ($this:ident.$method:ident $arguments:tt) => { $this.0.$method $arguments };
}

impl Store for Slots {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn parts(&self, names: &Names) -> Vec<Names> {
        names.iter().cloned().map(Names::one).collect()
    }

    fn clock(&self) -> Clock {
        self.0.clock()
    }

    fencelock_store::forward_requests!(forward);

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        self.0.listen(sink, by)
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.0.close()
    }
}

impl fmt::Display for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

fn client() -> Client {
    Client::with_store(Arc::new(Slots(MemoryStore::new())))
}

fn needs_progress(client: &Client) -> Mutex {
    client.mutexes(NAMES).ttl(TTL).progress_within(PROGRESS)
}

/// Calls `step` every second for a minute, which is three times what a lock lasts without a report.
async fn work(step: impl Fn()) {
    for _ in 0..60 {
        step();
        sleep(secs(1)).await;
    }
}

/// Generates the tests of one kind of lock. `$lock` makes it from a mutex with several names.
macro_rules! tests {
    ($kind:ident, |$client:pat_param, $mutex:ident| $lock:expr) => {
        mod $kind {
            use super::*;

            macro_rules! lock {
                ($of:expr, $names:expr) => {{
                    let $client = &$of;
                    let $mutex = $names;
                    $lock
                }};
            }

            #[tokio::test(start_paused = true)]
            async fn reports_keep_every_part_until_they_stop() {
                let client = client();
                let guard = lock!(client, needs_progress(&client)).lock().await.unwrap();

                work(|| guard.report_progress()).await;
                assert!(guard.is_valid());

                let lost = timeout(PROGRESS + TTL, guard.lost()).await;
                assert_eq!(lost, Ok(LossReason::NoProgress));
            }

            #[tokio::test(start_paused = true)]
            async fn reports_of_scoped_work_keep_every_part() {
                let client = client();
                let lock = lock!(client, needs_progress(&client));

                let done = lock.run(|held| work(move || held.report_progress())).await;
                done.unwrap();
            }

            #[tokio::test(start_paused = true)]
            async fn checking_the_lock_is_not_progress() {
                let client = client();
                let lock = lock!(client, needs_progress(&client));

                let done =
                    lock.run(|held| work(move || assert!(held.is_valid() && !held.is_revoked())));
                let error = done.await.unwrap_err();
                assert_eq!(error.loss_reason(), Some(LossReason::NoProgress));

                let guard = lock.lock().await.unwrap();
                work(|| _ = guard.is_valid()).await;
                assert!(!guard.is_valid());
                assert_eq!(guard.lost().await, LossReason::NoProgress);
            }

            #[tokio::test(start_paused = true)]
            async fn grant_counts_as_a_report_for_the_earlier_parts() {
                let client = client();
                let lock = lock!(client, needs_progress(&client));
                let blocker = take(client.mutex("b")).await;

                // A report for `a` is overdue when `b` is granted, but its lease is still valid.
                let (guard, _) = tokio::join!(lock.lock(), async {
                    sleep(PROGRESS + secs(3)).await;
                    blocker.release().await
                });
                let guard = guard.unwrap();

                sleep(PROGRESS - secs(1)).await;
                assert!(guard.is_valid());
            }

            #[tokio::test(start_paused = true)]
            async fn earlier_part_is_lost_in_a_wait_that_outlasts_its_progress_limit() {
                let client = client();
                let lock = lock!(client, needs_progress(&client));
                let blocker = take(client.mutex("b")).await;

                let (result, _) = tokio::join!(lock.lock(), async {
                    sleep(PROGRESS + TTL).await;
                    blocker.release().await
                });
                assert_eq!(result.unwrap_err().loss_reason(), Some(LossReason::NoProgress));
            }

            #[tokio::test(start_paused = true)]
            async fn scoped_work_sees_the_revocation_of_any_name() {
                for name in NAMES {
                    let client = &client();
                    let lock = lock!(client, client.mutexes(NAMES).ttl(TTL));
                    let _other = take(client.mutex("other")).await;

                    let done = lock.run(|held| async move {
                        client.revoke("other").await.unwrap();
                        assert!(timeout(TTL, held.revoked()).await.is_err());
                        assert!(!held.is_revoked());

                        client.revoke(name).await.unwrap();
                        within(held.revoked()).await;
                        assert!(held.is_revoked() && held.is_valid());
                    });
                    done.await.unwrap();
                }
            }

            #[tokio::test(start_paused = true)]
            async fn only_release_now_overrides_min_hold() {
                let client = client();
                let lock = lock!(client, client.mutexes(NAMES).min_hold(secs(60)));

                assert_eq!(lock.lock().await.unwrap().release_now().await, Released::Held);
                for name in NAMES {
                    assert!(is_free(&client, name).await, "{name}");
                }

                assert_eq!(lock.lock().await.unwrap().release().await, Released::Held);
                for name in NAMES {
                    assert!(!is_free(&client, name).await, "{name}");
                }
            }

            /// Waits 20 s for the second part, and releases both at once.
            async fn release_after_a_slow_grant(client: &Client, mutex: Mutex) {
                let earlier = take(client.mutex("b")).await;
                let earlier_work = async {
                    sleep(secs(20)).await;
                    earlier.release().await;
                };

                let lock = lock!(client, mutex);
                let (guard, ()) = tokio::join!(lock.lock(), earlier_work);
                assert_eq!(guard.unwrap().release().await, Released::Held);
            }

            #[tokio::test(start_paused = true)]
            async fn min_hold_counts_from_the_grant_of_the_whole() {
                let client = client();
                release_after_a_slow_grant(&client, client.mutexes(NAMES).min_hold(secs(10))).await;

                sleep(millis(9_900)).await;
                assert!(!is_free(&client, "a").await && !is_free(&client, "b").await);
                sleep(millis(200)).await;
                assert!(is_free(&client, "a").await && is_free(&client, "b").await);
            }

            #[tokio::test(start_paused = true)]
            async fn min_hold_of_a_part_ends_with_its_max_hold() {
                let client = client();
                let mutex = client.mutexes(NAMES).min_hold(secs(10)).max_hold(secs(25));
                release_after_a_slow_grant(&client, mutex).await;

                sleep(millis(4_900)).await;
                assert!(!is_free(&client, "a").await);
                sleep(millis(200)).await;
                assert!(is_free(&client, "a").await && !is_free(&client, "b").await);
            }

            #[tokio::test(start_paused = true)]
            async fn incomplete_lock_is_released_despite_min_hold() {
                let client = client();
                let lock = lock!(client, client.mutexes(NAMES).min_hold(secs(60)));
                let _earlier = take(client.mutex("b")).await;

                assert!(lock.try_lock().await.unwrap_err().is_busy());
                assert!(is_free(&client, "a").await);

                assert!(timeout(secs(1), lock.lock()).await.is_err());
                sleep(secs(1)).await;
                assert!(is_free(&client, "a").await);
            }

            #[test]
            fn blocking_guard_and_view_see_a_revocation() {
                let client = blocking::Client::new(client()).unwrap();
                let lock = lock!(client, client.mutexes(NAMES).ttl(TTL));

                let guard = lock.lock().unwrap();
                assert!(!guard.revoked_within(millis(1)));
                client.revoke("b").unwrap();
                assert!(guard.revoked_within(TIMEOUT) && guard.is_revoked());
                assert_eq!(guard.release_now(), Released::Held);

                let done = lock.run(|held| {
                    assert!(!held.revoked_within(millis(1)));
                    client.revoke("b").unwrap();
                    assert!(held.revoked_within(TIMEOUT) && held.is_revoked());
                });
                done.unwrap();
            }
        }
    };
}

tests!(across_slots, |_, mutex| mutex.across_slots());
tests!(composite, |client, mutex| client.all_of([Part::from(mutex)]));

#[tokio::test]
async fn scoped_work_reads_the_fencing_token_of_each_exclusive_part() {
    let client = &client();
    let lock = client.all_of([client.mutex("a").into(), Part::read(&client.rwlock("b"))]);

    let done = lock.run(|held| async move {
        let Ok(Inspection::Held(holder)) = client.inspect("a").await else { panic!("it is held") };
        assert!(holder.fencing_token.is_some());

        let fencing_tokens: Vec<_> = held.parts().map(|part| part.fencing_token()).collect();
        assert_eq!(fencing_tokens, [holder.fencing_token, None]);
        held
    });

    let held = done.await.unwrap();
    assert!(held.parts().all(|part| !part.is_valid()));
}
