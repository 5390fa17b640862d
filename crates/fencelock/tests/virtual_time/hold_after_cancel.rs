//! Cancelled work keeps its lock for a moment, and all other work releases it at once.

use std::{
    convert::Infallible,
    future::pending,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock::{
    Client, Error, ErrorKind,
    registry::{Registry, RegistrySettings},
    store::BoxFuture,
    testing::{Fault, FaultyStore, MemoryStore, Operation, TestStore},
};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep, timeout};

use crate::primitives::{NAME, is_free, millis, secs, timed};

const WORK: Duration = millis(100);

/// A call whose work never ends.
type Endless = fn(Client) -> BoxFuture<'static, ()>;

macro_rules! endless {
    (|$locks:ident| $call:expr) => {
        (stringify!($call), (|$locks| Box::pin(async move { _ = $call.await })) as Endless)
    };
}

async fn hang<H>(_held: H) {
    pending::<()>().await;
}

/// Cancels `call` during its work, and returns for how long its lock then stays held.
async fn held_after(call: Endless) -> Duration {
    let store = TestStore::new();
    let (locks, observer) = (store.client(), store.client());

    timeout(WORK, call(locks.clone())).await.expect_err("the work is cancelled");

    let ((), held) = timed(until_free(&observer)).await;
    held
}

async fn until_free(observer: &Client) {
    while !is_free(observer).await {
        sleep(millis(10)).await;
    }
}

#[track_caller]
fn assert_about(found: Duration, expected: Duration, case: &str) {
    assert!(found.abs_diff(expected) <= millis(40), "{case}: {found:?}");
}

#[tokio::test(start_paused = true)]
async fn lock_with_one_holder_stays_held_for_a_second() {
    let calls = [
        endless!(|locks| locks.mutex(NAME).run(hang)),
        endless!(|locks| locks.mutex(NAME).try_run(hang)),
        endless!(|locks| locks.mutex(NAME).run_recoverable(hang)),
        endless!(|locks| locks.mutex(NAME).lock().await.unwrap().run(hang)),
        endless!(|locks| locks.mutex(NAME).run_stream(|_| stream::pending::<()>()).next()),
        endless!(|locks| locks.mutexes([NAME, "other"]).run(hang)),
        endless!(|locks| locks.mutexes([NAME, "other"]).across_slots().run(hang)),
        endless!(|locks| locks
            .all_of([locks.mutex("a").into(), locks.mutex(NAME).into()])
            .run(hang)),
        endless!(|locks| locks.rwlock(NAME).run_write(hang)),
        endless!(|locks| locks.reentrant(NAME, "owner").run(hang)),
        endless!(|locks| locks.semaphore(NAME, 1).run(hang)),
        endless!(|locks| locks.semaphore(NAME, 3).run_many(3, hang)),
        endless!(|locks| locks.election(NAME).lead("", |_| pending::<ControlFlow<()>>())),
    ];

    for (case, call) in calls {
        assert_about(held_after(call).await, secs(1), case);
    }
}

#[tokio::test(start_paused = true)]
async fn shared_lock_and_plain_guard_are_released_at_once() {
    let calls = [
        endless!(|locks| locks.rwlock(NAME).run_read(hang)),
        endless!(|locks| locks.semaphore(NAME, 2).run(hang)),
        endless!(|locks| async {
            let _guard = locks.mutex(NAME).lock().await;
            pending::<()>().await;
        }),
    ];

    for (case, call) in calls {
        assert_about(held_after(call).await, Duration::ZERO, case);
    }
}

#[tokio::test(start_paused = true)]
async fn setting_applies_within_the_lease_and_the_hold_limits() {
    let cases = [
        (0, endless!(|locks| locks.mutex(NAME).hold_after_cancel(Duration::ZERO).run(hang))),
        (5_000, endless!(|locks| locks.mutex(NAME).hold_after_cancel(secs(5)).run(hang))),
        (5_000, endless!(|locks| locks.rwlock(NAME).hold_after_cancel(secs(5)).run_write(hang))),
        (500, endless!(|locks| locks.mutex(NAME).ttl(millis(600)).run(hang))),
        (300, endless!(|locks| locks.mutex(NAME).max_hold(millis(400)).run(hang))),
        (2_900, endless!(|locks| locks.mutex(NAME).min_hold(secs(3)).run(hang))),
        (1_000, endless!(|locks| locks.mutex(NAME).min_hold(millis(200)).run(hang))),
        (
            1_900,
            endless!(|locks| locks
                .mutex(NAME)
                .ttl(secs(2))
                .hold_after_cancel(Duration::MAX)
                .run(hang)),
        ),
    ];

    for (expected_ms, (case, call)) in cases {
        assert_about(held_after(call).await, millis(expected_ms), case);
    }
}

#[tokio::test(start_paused = true)]
async fn registry_has_the_default_and_the_setting() {
    let default = RegistrySettings::default();

    for (settings, expected) in [(default, 1), (default.hold_after_cancel(secs(3)), 3)] {
        let lock = Registry::new(TestStore::new().client(), "orders", settings).obtain(NAME);
        timeout(WORK, lock.run(hang)).await.expect_err("the work is cancelled");

        let (_, waited) = timed(lock.lock()).await;

        // The registry polls every 100 ms.
        assert!((secs(expected)..secs(expected) + millis(200)).contains(&waited), "{waited:?}");
    }
}

#[cfg(feature = "tower")]
#[tokio::test(start_paused = true)]
async fn dropped_response_keeps_its_lock() {
    use tower::{Layer as _, ServiceExt as _, service_fn};

    let (case, call) = endless!(|locks| {
        let layer = fencelock::tower::LockLayer::new(locks, |_: &http::Request<()>| Some(NAME));
        let handler = service_fn(|_| pending::<Result<(), Infallible>>());
        layer.layer(handler).oneshot(http::Request::new(()))
    });

    assert_about(held_after(call).await, secs(1), case);
}

#[tokio::test(start_paused = true)]
async fn finished_failed_and_panicking_work_releases_at_once() {
    let locks = TestStore::new().client();
    let mutex = locks.mutex(NAME);

    mutex.run(|_| sleep(WORK)).await.unwrap();
    assert!(is_free(&locks).await);

    let fail = async |_| {
        sleep(WORK).await;
        Err::<(), _>("declined")
    };
    mutex.run(fail).await.unwrap().unwrap_err();
    assert!(is_free(&locks).await);

    let panic = async |_| {
        sleep(WORK).await;
        panic!("a bug");
    };
    tokio::spawn(async move { mutex.run(panic).await }).await.unwrap_err();
    let ((), held) = timed(until_free(&locks)).await;
    assert_about(held, Duration::ZERO, "a panic");
}

#[tokio::test(start_paused = true)]
async fn waiter_of_either_client_gets_the_lock_when_the_second_ends() {
    for is_same_client in [false, true] {
        let store = TestStore::new();
        let locks = store.client();
        let waiter = if is_same_client { locks.clone() } else { store.client() };
        let (first, second) = (locks.mutex(NAME), waiter.mutex(NAME));

        let (_, (guard, waited)) =
            tokio::join!(biased; timeout(WORK, first.run(hang)), timed(second.lock()));

        assert!(guard.unwrap().is_valid());
        assert_about(waited, WORK + secs(1), &format!("same client: {is_same_client}"));
    }
}

/// Times a `call` that waits outside the queue for cancelled work. Its second attempt meets a release
/// of its own client, which stalls for `stall`.
async fn behind_own_release(
    stall: Duration,
    call: impl AsyncFnOnce(&Client) -> Result<(), Error>,
) -> (Result<(), Error>, Duration) {
    let faulty = FaultyStore::new(MemoryStore::new());
    let locks = Client::with_store(Arc::new(faulty.clone()));
    locks.connect_now().await.unwrap();

    let other = Client::with_store(Arc::new(faulty.inner().clone()));
    timeout(WORK, other.mutex(NAME).run(hang)).await.expect_err("the work is cancelled");
    sleep(millis(10)).await;

    // This task holds the lock between the end of that hold and the call's second attempt.
    let earlier_task = async {
        sleep(millis(1_040)).await;
        let guard = locks.mutex(NAME).try_lock().await.unwrap();

        // The client repeats a release that times out.
        for _ in 0..5 {
            faulty.inject(Operation::Release, Fault::HoldRequest);
        }
        drop(guard);

        sleep(stall).await;
        faulty.resume();
    };

    let (outcome, ()) = tokio::join!(timed(call(&locks)), earlier_task);
    outcome
}

async fn try_several_names(locks: &Client) -> Result<(), Error> {
    locks.mutexes([NAME, "other"]).try_lock().await.map(drop)
}

/// Checks that the second attempt of `call` has time to wait for a slow release.
async fn check_second_attempt(call: impl AsyncFnOnce(&Client) -> Result<(), Error>) {
    let (result, took) = behind_own_release(millis(200), call).await;

    result.unwrap();
    assert_about(took, millis(1_240), "the call follows the release");
}

#[tokio::test(start_paused = true)]
async fn second_attempt_for_several_names_has_its_own_timeout() {
    check_second_attempt(try_several_names).await;
}

#[tokio::test(start_paused = true)]
async fn second_attempt_waits_for_a_hung_release_for_only_one_request_timeout() {
    let (result, took) = behind_own_release(secs(10), try_several_names).await;

    assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
    assert!(took > secs(2) && took < millis(2_150), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn second_attempt_for_a_composite_lock_has_its_own_timeout() {
    check_second_attempt(async |locks| {
        let composite = locks.all_of([locks.mutex(NAME).into(), locks.mutex("other").into()]);
        composite.try_lock().await.map(drop)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lease_that_was_passed_on_follows_its_new_holders_setting() {
    let locks = TestStore::new().client();
    let first = locks.mutex(NAME).hold_after_cancel(Duration::ZERO);
    let second = locks.mutex(NAME);

    let (_, cancelled) =
        tokio::join!(biased; first.run(|_| sleep(millis(10))), timeout(WORK, second.run(hang)));
    cancelled.expect_err("the work is cancelled");

    let ((), held) = timed(until_free(&locks)).await;
    assert_about(held, secs(1), "the second holder");
}

#[tokio::test(start_paused = true)]
async fn busy_error_says_that_the_lock_is_no_longer_renewed() {
    let locks = TestStore::new().client();
    let mutex = locks.mutex(NAME).wait(Duration::ZERO);
    timeout(WORK, mutex.run(hang)).await.expect_err("the work is cancelled");
    sleep(millis(400)).await;

    // With the default, this call would wait for the hold to end.
    let impatient = mutex.hold_after_cancel(Duration::ZERO);
    let message = impatient.lock().await.unwrap_err().to_string();

    assert!(message.contains("lease expires in 600ms and is no longer renewed"), "{message}");
}

/// Once the queue is as long as the timeout, each holder is cancelled and renews the backlog.
#[tokio::test(start_paused = true)]
async fn backlog_drains_although_its_callers_time_out_during_their_work() {
    let store = TestStore::new();
    let (locks, other) = (store.client(), store.client());
    other.mutex(NAME).min_hold(secs(5)).run(|_| async {}).await.unwrap();
    let served = Arc::new(AtomicU32::new(0));

    for call in 0..1_000 {
        let (mutex, served) = (locks.mutex(NAME), Arc::clone(&served));
        tokio::spawn(async move {
            let result = timeout(secs(2), mutex.run(|_| sleep(millis(30)))).await;
            if call >= 800 && result.is_ok() {
                served.fetch_add(1, Ordering::Relaxed);
            }
        });
        sleep(millis(40)).await;
    }
    sleep(secs(3)).await;

    assert_eq!(served.load(Ordering::Relaxed), 200);
}

#[tokio::test(start_paused = true)]
async fn renewed_lease_still_limits_the_hold() {
    let locks = TestStore::new().client();
    let mutex = locks.mutex(NAME).ttl(secs(30)).hold_after_cancel(secs(120));

    // The lease is renewed after ten seconds.
    timeout(secs(11), mutex.run(hang)).await.expect_err("the work is cancelled");
    let start = Instant::now();
    locks.mutex(NAME).run(|_| async {}).await.unwrap();

    assert!(start.elapsed() > secs(28), "{:?}", start.elapsed());
    assert!(start.elapsed() < secs(30), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn holder_that_has_waited_longer_than_its_ttl_keeps_the_lock() {
    let store = TestStore::new();
    let (locks, other) = (store.client(), store.client());

    for waited in (1_000..5_000).step_by(250).map(millis) {
        other.mutex(NAME).min_hold(waited).run(|_| async {}).await.unwrap();
        let guard = locks.mutex(NAME).ttl(millis(1_500)).lock().await.unwrap();

        timeout(WORK, guard.run(hang)).await.expect_err("the work is cancelled");

        sleep(millis(800)).await;
        assert!(other.is_locked(NAME).await.unwrap(), "{waited:?}");
        sleep(secs(1)).await;
    }
}
