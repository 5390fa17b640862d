//! The length of a waiter's claim, and what its holder survives.

use std::time::Duration;

use fencelock::{
    Mutex,
    config::Renew,
    store::StoreErrorKind,
    testing::{Fault, Operation, TestStore},
};
use tokio::time::{sleep, timeout};

use crate::{
    busy_lock::BusyLock,
    primitives::{NAME, Primitive, millis, secs},
};

/// Returns the claim with which `mutex` waits for `lock`.
async fn claim_of(lock: &BusyLock, mutex: Mutex) -> Duration {
    let _call = lock.queue(mutex.lock()).await;
    lock.claim()
}

#[tokio::test(start_paused = true)]
async fn holder_that_waited_survives_an_immediate_outage_with_every_primitive() {
    for primitive in Primitive::ALL {
        let store = TestStore::new();
        let locks = store.client();
        let other = store.client();
        let rival = primitive.compete(&other, secs(1)).await.unwrap();

        let (_, hold) = tokio::join!(
            async {
                sleep(secs(1)).await;
                rival.release().await
            },
            primitive.hold(&locks),
        );

        store.disconnect(&locks);
        sleep(secs(22)).await;
        store.reconnect(&locks);
        sleep(secs(100)).await;

        assert!(hold.release().await, "{primitive:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn default_claim_is_a_ttl_of_up_to_a_minute_and_otherwise_30_seconds() {
    for (ttl, claim) in [(1, 1), (7, 7), (30, 30), (60, 60), (61, 30), (3_600, 30)] {
        let lock = BusyLock::new().await;
        let mutex = lock.client.mutex(NAME).ttl(secs(ttl));

        assert_eq!(claim_of(&lock, mutex).await, secs(claim), "a TTL of {ttl} s");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_that_waited_keeps_nearly_two_thirds_of_its_ttl() {
    for ttl in [7, 20, 30, 31, 45, 59, 60, 61, 62, 120].map(secs) {
        let lock = BusyLock::new().await;
        let mutex = lock.client.mutex(NAME).ttl(ttl);
        let call = lock.queue(mutex.lock()).await;

        lock.hand_off();
        lock.deliver_wakeups().await;
        let guard = call.await.unwrap();
        sleep(millis(60)).await;

        for _ in 0..100 {
            let left = guard.validity_left();
            assert!(left > ttl * 6 / 10, "{left:?} of {ttl:?}");
            sleep(ttl / 100).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn whole_claim_needs_no_request_for_a_third_of_the_ttl() {
    let lock = BusyLock::new().await;
    let mutex = lock.client.mutex(NAME);
    let call = lock.queue(mutex.lock()).await;
    let acquires = lock.faulty.calls(Operation::Acquire);

    lock.hand_off();
    lock.deliver_wakeups().await;
    let _guard = call.await.unwrap();
    sleep(secs(8)).await;

    assert_eq!(lock.faulty.calls(Operation::Acquire), acquires);
    assert_eq!(lock.renewals(), 0);
}

#[tokio::test(start_paused = true)]
async fn explicit_claim_is_used_and_extended_before_the_work() {
    let lock = BusyLock::new().await;
    let mutex = lock.client.mutex(NAME).claim(secs(3));
    let call = lock.queue(mutex.lock()).await;
    assert_eq!(lock.claim(), secs(3));

    lock.hand_off();
    lock.deliver_wakeups().await;
    let guard = call.await.unwrap();

    assert_eq!(lock.renewals(), 1);
    assert!(guard.validity_left() > secs(29));
}

#[tokio::test(start_paused = true)]
async fn holder_that_polled_or_has_a_long_ttl_begins_with_its_ttl() {
    for (ttl, polls) in [(7, true), (30, true), (3_600, true), (61, false), (3_600, false)] {
        let lock = BusyLock::new().await;
        if polls {
            lock.faulty.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Unavailable));
        }
        let mutex = lock.client.mutex(NAME).ttl(secs(ttl));
        let call = lock.queue(mutex.lock()).await;

        lock.hand_off();
        lock.deliver_wakeups().await;
        let left = call.await.unwrap().validity_left();

        assert!(left > secs(ttl) * 9 / 10, "{left:?} of {ttl} s");
    }
}

/// The poll leaves the confirmation of the grant to its extension.
#[tokio::test(start_paused = true)]
async fn poller_gets_no_guard_until_its_extension_succeeds() {
    let lock = BusyLock::new().await;
    lock.faulty.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Unavailable));
    lock.faulty.inject(Operation::Renew, Fault::HoldRequest);
    let mutex = lock.client.mutex(NAME);
    let mut call = lock.queue(mutex.lock()).await;

    lock.hand_off();
    let early = timeout(millis(500), &mut call).await;

    assert!(early.is_err(), "{early:?}");
    assert_ne!(lock.renewals(), 0);

    lock.faulty.resume();
    assert!(call.await.unwrap().validity_left() > secs(27));
}

/// The request that announces the subscription asks for a long claim, but finds the short one.
#[tokio::test(start_paused = true)]
async fn hand_off_during_the_subscription_is_a_short_claim_like_any_other() {
    for ttl in [10, 30].map(secs) {
        let lock = BusyLock::new().await;
        lock.faulty.inject(Operation::Listen, Fault::HoldRequest);
        let mutex = lock.client.mutex(NAME).ttl(ttl);
        let call = lock.queue(mutex.lock()).await;

        lock.hand_off();
        lock.faulty.resume();
        let guard = call.await.unwrap();

        assert!(guard.validity_left() > ttl * 9 / 10, "{ttl:?}");
    }
}

/// Pairs of a TTL and its short claim, in seconds.
const SHORT_CLAIMS: [(u64, u64); 5] = [(6, 6), (7, 3), (30, 3), (50, 5), (3_600, 10)];

#[tokio::test(start_paused = true)]
async fn manual_renewal_has_a_short_claim() {
    for (ttl, claim) in SHORT_CLAIMS {
        let lock = BusyLock::new().await;
        let mutex = lock.client.mutex(NAME).ttl(secs(ttl)).renewal(Renew::Manual);

        assert_eq!(claim_of(&lock, mutex).await, secs(claim), "a TTL of {ttl} s");
    }
}

#[tokio::test(start_paused = true)]
async fn set_has_a_short_claim() {
    for (ttl, claim) in SHORT_CLAIMS {
        let lock = BusyLock::new().await;
        let set = lock.client.mutexes([NAME, "other"]).ttl(secs(ttl));

        assert_eq!(claim_of(&lock, set).await, secs(claim), "a TTL of {ttl} s");
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_that_polls_has_a_short_claim() {
    for (ttl, claim) in SHORT_CLAIMS {
        let lock = BusyLock::new().await;
        lock.faulty.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Unavailable));
        let mutex = lock.client.mutex(NAME).ttl(secs(ttl));

        assert_eq!(claim_of(&lock, mutex).await, secs(claim), "a TTL of {ttl} s");
    }
}
