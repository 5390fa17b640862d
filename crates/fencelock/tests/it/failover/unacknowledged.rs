//! Tests retries of hand-offs, latch steps and barrier arrivals that a replica acknowledges late.

use std::time::Duration;

use fencelock_testkit::Replicated;

#[tokio::test]
async fn steps_and_arrivals_count_once() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    let locks = fencelock::connect(format!("{}?replicas=1", primary.url()))
        .await
        .expect("the client connects");
    let limit = Duration::from_secs(30);
    let latch = locks.latch("latch", 5).wait_limit(limit);
    let barrier = locks.barrier("barrier", 2).wait_limit(limit);
    let monitor = primary.monitor();
    replica.freeze();
    let resume = async {
        let mut rounds = 0;
        while rounds < 3 {
            fencelock_store::rt::sleep(Duration::from_millis(10)).await;
            rounds += monitor.take().iter().filter(|seen| seen.name() == "WAIT").count();
        }
        replica.resume();
    };
    let (step, first, second, ()) =
        tokio::join!(latch.count_down(), barrier.wait(), barrier.wait(), resume);
    step.expect("the step is counted");
    assert_eq!(latch.remaining().await.expect("the store replies"), 4);
    let (first, second) = (first.expect("the barrier opens"), second.expect("the barrier opens"));
    assert_eq!(first.number(), second.number());
    assert_ne!(first.is_leader(), second.is_leader());
}

#[tokio::test]
async fn waiter_keeps_its_turn_while_the_replica_stalls() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    let limit = Duration::from_secs(60);
    let mutex = |settings: &str| {
        let locks = fencelock::Client::builder(format!("{}{settings}", primary.url()));
        locks
            .build()
            .expect("the client connects")
            .mutex("job")
            .ttl(limit * 2)
            .claim(limit)
            .wait(limit)
    };
    let holder = mutex("").lock().await.expect("the lock is free");
    let observer = fencelock::connect(primary.url()).await.expect("the client connects");
    let mut waiters = Vec::new();
    // The second waiter needs no acknowledgement, so it would take a withdrawn grant.
    for settings in ["?replicas=1", ""] {
        let mutex = mutex(settings);
        waiters.push(tokio::spawn(async move { mutex.lock().await.expect("the lock is granted") }));
        while !matches!(
            observer.inspect("job").await.expect("the store replies"),
            fencelock::admin::Inspection::Held(holder) if holder.waiting as usize == waiters.len()
        ) {}
    }
    let monitor = primary.monitor();
    replica.freeze();
    let _ = holder.release().await;
    // One request has time for fewer rounds than this.
    let mut rounds = 0;
    while rounds < 12 {
        fencelock_store::rt::sleep(Duration::from_millis(10)).await;
        rounds += monitor.take().iter().filter(|seen| seen.name() == "WAIT").count();
        assert!(waiters.iter().all(|waiter| !waiter.is_finished()), "after {rounds} rounds");
    }
    replica.resume();
    for waiter in waiters {
        let _ = waiter.await.expect("the task does not panic").release().await;
    }
}
