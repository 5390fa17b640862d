//! Tests shared locks on a manual clock: per-holder leases, nesting, loss and store faults.

use fencelock::{
    Error, ErrorKind, LossReason, Released, Wait,
    admin::Revoked,
    config::Renew,
    store::StoreErrorKind,
    sync::{Part, Permit, ReadGuard},
    testing::{Fault, Operation},
};

use crate::support::{Simulation, millis, poll_once, secs, unless_busy, until};

fn granted<G>(attempt: Result<G, Error>) -> G {
    attempt.expect("the lock is granted")
}

type Work<'a> = std::pin::Pin<Box<dyn Future<Output = Result<(), Error>> + 'a>>;

fn is_busy<G>(attempt: Result<G, Error>) -> bool {
    unless_busy(attempt).is_none()
}

#[tokio::test]
async fn readers_are_renewed_and_expire_independently() {
    let sim = Simulation::connected().await;
    let kept = granted(sim.client.rwlock("k").ttl(secs(3)).try_read().await);
    let dead = sim.client.rwlock("k").ttl(secs(1)).renewal(Renew::Manual);
    let dead = granted(dead.try_read().await);
    // One reader holds for several TTLs, while the other expires.
    for _ in 0..10 {
        sim.clock.advance(millis(1_200));
        until("the lease is renewed", || kept.validity_left() > secs(2)).await;
    }
    assert!(kept.is_valid() && !dead.is_valid());
    assert_eq!(dead.lost().await, LossReason::Expired);
    assert_ne!(dead.release().await, Released::Held);
    let writer = sim.client.rwlock("k");
    assert!(is_busy(writer.try_write().await));
    assert_eq!(kept.release().await, Released::Held);
    assert_eq!(granted(writer.try_write().await).release().await, Released::Held);
}

#[tokio::test]
async fn dead_reader_blocks_a_writer_for_no_longer_than_its_ttl() {
    let sim = Simulation::connected().await;
    let dead = sim.client.rwlock("k").ttl(secs(2)).renewal(Renew::Manual);
    let _dead = granted(dead.try_read().await);
    let mut writer = Box::pin(async { sim.client.rwlock("k").write().await.unwrap() });
    assert!(poll_once(writer.as_mut()).is_none());
    let began = sim.clock.now();
    let writer = {
        let waiting = tokio::spawn({
            let lock = sim.client.rwlock("k");
            async move { lock.write().await.unwrap() }
        });
        drop(writer);
        sim.advance_in_steps(millis(50), secs(10), "the lock is granted", || waiting.is_finished())
            .await;
        waiting.await.unwrap()
    };
    assert!(writer.is_valid());
    assert!(
        sim.clock.now().saturating_since(began) < secs(4),
        "the writer waited for more than the TTL and one check"
    );
}

#[tokio::test]
async fn nested_call_is_rejected_only_if_it_could_deadlock() {
    let sim = Simulation::connected().await;
    let (lock, other) = (sim.client.rwlock("k"), sim.client.rwlock("other"));
    let held = |error: Error| error.is_already_held();
    lock.run_read(|_| async {
        assert!(held(lock.read().await.unwrap_err()));
        assert!(held(lock.write().await.unwrap_err()));
        assert!(held(lock.try_write().await.unwrap_err()));
        assert!(held(sim.client.mutex("k").lock().await.unwrap_err()));
        assert!(granted(lock.try_read().await).is_valid(), "a try cannot deadlock");
        assert!(other.read().await.unwrap().is_valid());
        // A spawned task is outside the scope.
        let lock = lock.clone();
        let elsewhere = tokio::spawn(async move { lock.read().await.unwrap().is_valid() });
        assert!(elsewhere.await.unwrap());
    })
    .await
    .unwrap();
    lock.run_write(|_| async {
        assert!(held(lock.try_read().await.unwrap_err()));
        assert!(held(lock.read().await.unwrap_err()));
    })
    .await
    .unwrap();
    let semaphore = sim.client.semaphore("gpu", 4);
    semaphore
        .run(|_| async {
            assert!(held(semaphore.acquire().await.unwrap_err()));
            assert_eq!(granted(semaphore.try_acquire_many(3).await).permits(), 3);
        })
        .await
        .unwrap();
    let (own, foreign) = (sim.client.reentrant("r", "me"), sim.client.reentrant("r", "you"));
    own.run(|_| async {
        assert!(own.lock().await.unwrap().is_valid());
        assert!(held(foreign.lock().await.unwrap_err()));
        assert!(held(sim.client.rwlock("r").try_read().await.unwrap_err()));
    })
    .await
    .unwrap();
    let all = sim.client.all_of([Part::read(&lock), Part::from(sim.client.mutex("m"))]);
    all.run(|_| async {
        assert!(held(sim.client.mutex("m").lock().await.unwrap_err()));
        assert!(held(lock.read().await.unwrap_err()));
        assert!(held(all.lock().await.unwrap_err()));
    })
    .await
    .unwrap();
    until("nothing is left", || sim.keeper_counts() == (0, 0)).await;
}

/// The clock does not move, so the unanswered release never times out.
#[tokio::test]
async fn busy_composite_does_not_wait_for_a_hanging_release() {
    let away = Simulation::connected().await;
    let busy = Simulation::connected().await;
    let parts = [Part::from(away.client.mutex("a")), Part::from(busy.client.mutex("b"))];
    let all = busy.client.all_of(parts).wait(Wait::Never);
    let _held = granted(busy.other().mutex("b").try_lock().await);
    for tries in [false, true] {
        away.faulty.inject(Operation::Release, Fault::HoldRequest);
        match tries {
            true => assert!(is_busy(all.try_lock().await)),
            false => assert!(all.lock().await.unwrap_err().is_wait_expired()),
        }
        let given_back = || {
            away.faulty.resume();
            !away.is_held("a")
        };
        until("the lock is released", given_back).await;
    }
}

#[tokio::test]
async fn loss_cancels_scoped_work_of_every_type() {
    let sim = Simulation::connected().await;
    let client = &sim.client;
    let all = [Part::from(client.mutex("m")), Part::permits(&client.semaphore("k", 2), 1)];
    let all = client.all_of(all);
    let lock = client.rwlock("k");
    let works: [Work<'_>; 5] = [
        Box::pin(async { lock.run_read(|_| std::future::pending()).await }),
        Box::pin(async { lock.run_write(|_| std::future::pending()).await }),
        Box::pin(async { client.semaphore("k", 2).run(|_| std::future::pending()).await }),
        Box::pin(async { client.reentrant("k", "me").run(|_| std::future::pending()).await }),
        Box::pin(async { all.run(|_| std::future::pending()).await }),
    ];
    for mut work in works {
        assert!(poll_once(work.as_mut()).is_none());
        until("the lock is held", || sim.is_held("k")).await;
        sim.delete("k");
        // The next renewal notices the loss.
        let lost = async {
            tokio::select! {
                result = work => result,
                () = sim.advance_in_steps(secs(1), secs(120), "the task ends", || false) => unreachable!(),
            }
        };
        let error = lost.await.unwrap_err();
        assert!(error.is_lost(), "{error}");
        until("nothing is left", || sim.keeper_counts() == (0, 0)).await;
    }
    sim.advance_until(secs(2), "the other part is released", || !sim.is_held("m")).await;
}

#[tokio::test]
async fn revoke_and_force_release_reach_every_reader() {
    let sim = Simulation::connected().await;
    let lock = sim.client.rwlock("k");
    let readers: [ReadGuard; 2] = [granted(lock.try_read().await), granted(lock.try_read().await)];
    assert!(matches!(sim.client.revoke("k").await.unwrap(), Revoked::Requested(_)));
    sim.advance_in_steps(secs(1), secs(30), "renewals deliver the revocation", || {
        readers.iter().all(ReadGuard::is_revoked)
    })
    .await;
    let forced = sim.client.danger().force_release("k").await.unwrap().expect("the lock was held");
    assert_eq!(forced.sharing.expect("the lock was shared").holders, 2);
    assert!(granted(lock.try_write().await).is_valid());
    for reader in readers {
        sim.advance_in_steps(secs(1), secs(60), "the reader notices the loss", || {
            !reader.is_valid()
        })
        .await;
        assert!(matches!(reader.release().await, Released::Taken | Released::Expired));
    }
}

#[tokio::test]
async fn permits_follow_min_hold_and_max_hold() {
    let sim = Simulation::connected().await;
    let semaphore = sim.client.semaphore("gpu", 2);
    let permit = granted(semaphore.clone().min_hold(secs(5)).try_acquire_many(2).await);
    assert_eq!(permit.release().await, Released::Held);
    assert!(is_busy(semaphore.try_acquire().await), "kept");
    sim.clock.advance(millis(5_010));
    let permit = granted(semaphore.clone().max_hold(secs(3)).try_acquire().await);
    sim.advance_in_steps(millis(100), secs(10), "the lease is lost", || !permit.is_valid()).await;
    assert_eq!(permit.lost().await, LossReason::MaxHold);
    until("the lock is released", || !sim.is_held("gpu")).await;
}

#[tokio::test]
async fn number_of_holders_is_limited() {
    let sim = Simulation::connected().await;
    let semaphore = sim.client.semaphore("gpu", 5_000);
    let mut permits: Vec<Permit> = Vec::new();
    for _ in 0..fencelock::sync::Latch::MAX_COUNT {
        permits.push(granted(semaphore.try_acquire().await));
    }
    let error = semaphore.try_acquire().await.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::QueueFull, "{error}");
    let _given = permits.pop().expect("there are permits").release().await;
    assert!(granted(semaphore.try_acquire().await).is_valid());
}

#[tokio::test]
#[ignore = "slow"]
async fn downgrade_is_retried_and_reports_a_loss_needs_extended() {
    for fault in [Fault::Pass, Fault::LostReply, Fault::LostRequest] {
        let sim = Simulation::connected().await;
        let lock = sim.client.rwlock("k");
        let writer = granted(lock.try_write().await);
        let number = writer.fencing_token().expect("a number");
        sim.faulty.inject(Operation::Downgrade, fault.clone());
        let reader = tokio::spawn(writer.downgrade());
        sim.advance_in_steps(millis(5), secs(10), "the downgrade ends", || reader.is_finished())
            .await;
        let reader = reader.await.unwrap().unwrap();
        assert_eq!(
            reader.shared_token().expect("the reader has a shared token").as_u64(),
            number.as_u64(),
            "{fault:?}"
        );
        assert!(granted(lock.try_read().await).is_valid(), "{fault:?}");
        assert_eq!(reader.release().await, Released::Held);
    }
    let sim = Simulation::connected().await;
    let lock = sim.client.rwlock("k");
    let writer = granted(lock.try_write().await);
    sim.delete("k");
    assert!(writer.downgrade().await.unwrap_err().is_lost());
    let writer = granted(lock.try_write().await);
    sim.faulty.inject(Operation::Downgrade, Fault::Fail(StoreErrorKind::Denied));
    assert_eq!(writer.downgrade().await.unwrap_err().kind(), ErrorKind::Denied);
    until("the lock is released", || !sim.is_held("k")).await;
}

#[tokio::test]
async fn composite_is_lost_with_any_part_and_releases_the_others() {
    let sim = Simulation::connected().await;
    let client = &sim.client;
    let all = client.all_of([
        Part::from(client.mutex("a").ttl(secs(3))),
        Part::read(&client.rwlock("b").ttl(secs(3))),
        Part::permits(&client.semaphore("c", 2).ttl(secs(3)), 1),
    ]);
    let guard = granted(all.try_lock().await);
    for _ in 0..5 {
        sim.clock.advance(millis(1_200));
        until("every part is renewed", || guard.validity_left() > secs(2)).await;
    }
    sim.delete("b");
    sim.advance_in_steps(millis(100), secs(12), "the lease is lost", || !guard.is_valid()).await;
    assert_eq!(guard.lost().await, LossReason::Disappeared);
    assert_eq!(guard.validity_left(), std::time::Duration::ZERO);
    assert_eq!(guard.release().await, Released::Expired);
    assert!(!sim.is_held("a") && !sim.is_held("c"));

    // A manually renewed part expires while the next part is awaited.
    let blocker = granted(sim.other().mutex("b").ttl(secs(60)).try_lock().await);
    let short = client.mutex("a").ttl(secs(1)).renewal(Renew::Manual);
    let all = client.all_of([Part::from(short), Part::from(client.mutex("b"))]);
    let waiting = tokio::spawn(async move { all.lock().await });
    sim.advance_in_steps(millis(100), secs(10), "the first part expires", || {
        sim.waiting("b") == 1 && !sim.is_held("a")
    })
    .await;
    assert_eq!(blocker.release().await, Released::Held);
    sim.advance_in_steps(millis(100), secs(20), "the task ends", || waiting.is_finished()).await;
    assert!(waiting.await.unwrap().unwrap_err().is_lost());
    until("nothing is left", || !sim.is_held("a") && !sim.is_held("b")).await;
}

#[tokio::test]
async fn close_ends_only_its_own_shares() {
    let sim = Simulation::connected().await;
    let reader = granted(sim.client.rwlock("k").try_read().await);
    let other = granted(sim.other().rwlock("k").try_read().await);
    sim.client.clone().close().await;
    assert_eq!(reader.lost().await, LossReason::Closed);
    assert!(other.is_valid());
    let error = sim.client.rwlock("k").read().await.unwrap_err();
    assert!(error.is_closed(), "{error}");
}
