//! Tests durations at and beyond their limits.

use std::time::Duration;

use fencelock::{Client, Released, config::Drift, testing::Operation};

use crate::support::{Simulation, millis, secs, take, until};

#[tokio::test]
async fn ttl_out_of_range_is_rejected_before_any_request() {
    let sim = Simulation::new();
    for ttl in [
        Duration::ZERO,
        Duration::from_nanos(1),
        Duration::from_micros(999),
        millis(9),
        Duration::from_nanos(86_400_000_000_001),
        Duration::from_millis(u64::MAX),
        Duration::MAX,
    ] {
        let mutex = sim.mutex("job").ttl(ttl);
        for error in [
            mutex.lock().await.map(drop).unwrap_err(),
            mutex.try_lock().await.map(drop).unwrap_err(),
            mutex.run(|_| async {}).await.unwrap_err(),
        ] {
            assert!(error.is_config(), "{ttl:?}: {error}");
            assert!(error.to_string().contains("job"), "{error}");
        }
    }
    assert_eq!(sim.faulty.calls(Operation::Acquire), 0);

    let guard = take(sim.mutex("job")).await;
    let (deadline, left) = (guard.deadline(), sim.ttl_left("job"));
    for ttl in [Duration::ZERO, Duration::from_nanos(1), Duration::MAX] {
        assert!(guard.renew(ttl).await.unwrap_err().is_config());
        let lease = sim.client.lease(guard.names().clone(), fencelock::store::rt::fresh_token());
        assert!(lease.renew(ttl).await.unwrap_err().is_config());
    }
    assert_eq!(sim.faulty.calls(Operation::Renew), 0);
    assert_eq!((guard.deadline(), sim.ttl_left("job")), (deadline, left));
}

#[tokio::test]
async fn store_ttl_is_rounded_up_and_validity_is_shorter() {
    let sim = Simulation::new();
    for (ttl, kept) in [
        (millis(10), millis(10)),
        (Duration::from_micros(10_500), millis(11)),
        (Duration::from_micros(999_900), millis(1_000)),
        (Duration::from_micros(1_000_100), millis(1_001)),
        (secs(86_400), secs(86_400)),
    ] {
        let guard = take(sim.mutex("job").ttl(ttl)).await;
        assert_eq!(sim.ttl_left("job"), kept);
        assert!(guard.validity_left() < ttl && guard.validity_left() > ttl / 2, "{ttl:?}");
        assert_eq!(guard.release().await, Released::Held);
    }
}

#[tokio::test]
async fn extreme_waits_do_not_overflow() {
    let sim = Simulation::new();
    for wait in
        [Duration::ZERO, Duration::from_nanos(1), Duration::from_micros(1_500), Duration::MAX]
    {
        let guard = sim.mutex("job").wait(wait).lock().await.unwrap();
        assert_eq!(guard.release().await, Released::Held);
    }
    sim.hold_as_other("job");
    let mutex = sim.mutex("job").wait(Duration::ZERO);
    assert!(mutex.lock().await.unwrap_err().is_wait_expired(), "a wait of zero makes one attempt");
    assert!(sim.mutex("job").try_lock().await.unwrap_err().is_busy());
}

#[tokio::test]
async fn wait_may_be_longer_than_the_ttl() {
    let sim = Simulation::new();
    let holder = take(sim.other().mutex("job").ttl(millis(500))).await;
    let mutex = sim.mutex("job").ttl(millis(500)).wait(secs(3));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    for _ in 0..12 {
        let before = holder.deadline();
        sim.clock.advance(millis(170));
        until("the holder is renewed", || holder.deadline() > before).await;
    }
    assert!(!waiter.is_finished());
    assert_eq!(holder.release().await, Released::Held);
    sim.advance_until(millis(600), "the waiter acquires the lock", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().is_ok());
}

#[tokio::test]
async fn drift_that_leaves_no_validity_is_rejected() {
    let client = Client::builder("memory:").drift(Drift::DEFAULT.margin(secs(20))).build().unwrap();
    let error = client.mutex("job").ttl(secs(20)).lock().await.unwrap_err();
    assert!(error.is_config(), "{error}");
    assert!(error.to_string().contains("drift") && error.to_string().contains("ttl"), "{error}");
    let late = Client::builder("memory:").request_timeout(Duration::ZERO).build().unwrap_err();
    assert!(late.is_config(), "{late}");
}

#[tokio::test]
async fn configured_allowances_shorten_grants_and_renewals() {
    let drift = Drift::DEFAULT.step(secs(500)).margin(secs(300));
    let client = Client::builder("memory:").drift(drift).build().unwrap();
    // The formula of `Drift` gives (1000 - 500 - 300) / 1.01 = 198 s.
    let expected = secs(150)..millis(198_020);
    let guard = client.mutex("job").ttl(secs(1000)).lock().await.unwrap();
    assert!(expected.contains(&guard.validity_left()), "{guard:?}");
    guard.renew(secs(1000)).await.unwrap();
    assert!(expected.contains(&guard.validity_left()), "{guard:?}");
}
