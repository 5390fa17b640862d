//! Tests when errors are returned, and that they name the lock, store and holder.

use std::{
    error::Error as _,
    sync::{Arc, Mutex, PoisonError},
};

use fencelock::{
    Client, ErrorKind, FencingToken, Wait,
    admin::{ForeignKind, Inspection},
    config::{Renew, RetryStrategy},
    error::RetryAdvice,
    store::{Store, StoreErrorKind},
    testing::{Fault, Operation},
};
use fencelock_testkit::RedisServer;

use crate::support::{Simulation, client_at, millis, name, secs, take, until};

#[tokio::test]
async fn expired_wait_names_the_lock_store_and_holder() {
    let sim = Simulation::new();
    let other = Client::with_store(Arc::new(sim.memory.clone()) as Arc<dyn Store>);
    let holder = take(other.mutex("job").label("nightly \u{1b}[2J").metadata("run", "42")).await;
    let mutex = sim.mutex("job").wait(millis(500));
    let started = sim.clock.now();
    let waiter = tokio::spawn(async move { mutex.lock().await });
    sim.advance_until(secs(5), "the wait ends", || waiter.is_finished()).await;
    let error = waiter.await.unwrap().unwrap_err();
    assert!(error.is_wait_expired());
    let waited = sim.clock.now().saturating_since(started);
    assert!(waited >= millis(500) && waited <= millis(700), "{waited:?}");
    let text = error.to_string();
    let pid = std::process::id().to_string();
    assert!(text.starts_with("lock `job` in "), "{text}");
    for part in ["memory:", "nightly", &pid, "500ms"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert!(!text.contains('\u{1b}') && !text.ends_with('.'), "{text}");
    let seen = error.holder().unwrap();
    assert_eq!(seen.metadata.get("run").map(String::as_str), Some("42"));
    assert_eq!(seen.fencing_token, holder.fencing_token());
    assert_eq!(error.retry(), RetryAdvice::Later);
}

#[tokio::test]
async fn error_says_if_this_process_is_the_holder() {
    let sim = Simulation::new();
    let _guard = take(sim.mutex("job")).await;
    let error = sim.mutex("job").wait(Wait::Never).lock().await.unwrap_err();
    assert!(error.to_string().contains("this process"), "{error}");
    sim.hold_as_other("other");
    let error = sim.mutex("other").wait(Wait::Never).lock().await.unwrap_err();
    assert!(!error.to_string().contains("this process"), "{error}");
}

#[tokio::test]
async fn unreachable_store_fails_after_two_seconds() {
    for (wait, limit) in [(Wait::Forever, secs(2)), (Wait::For(millis(500)), millis(500))] {
        for fault in [Fault::Fail(StoreErrorKind::Unavailable), Fault::LostRequest] {
            let sim = Simulation::new();
            sim.faulty.inject_all(Some(fault.clone()));
            let mutex = sim.mutex("job").wait(wait);
            let started = sim.clock.now();
            let waiter = tokio::spawn(async move { mutex.lock().await });
            sim.advance_until(secs(5), "the wait fails", || waiter.is_finished()).await;
            let error = waiter.await.unwrap().unwrap_err();
            assert!(error.is_unavailable() || error.is_unknown(), "{error}");
            assert!(error.source().is_some(), "{error:?}");
            let waited = sim.clock.now().saturating_since(started);
            assert!(waited >= limit && waited < limit + millis(300), "{fault:?} {waited:?}");
        }
    }
}

#[tokio::test]
async fn outage_after_first_contact_is_waited_out() {
    let sim = Simulation::connected().await;
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let mutex = sim.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    let calls = sim.faulty.calls(Operation::Acquire);
    sim.advance_until(secs(30), "the waiter keeps retrying", || {
        sim.faulty.calls(Operation::Acquire) > calls + 12
    })
    .await;
    assert!(!waiter.is_finished());
    sim.faulty.inject_all(None);
    sim.advance_until(secs(2), "the lock is granted", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().is_ok());
}

#[tokio::test]
async fn short_wait_behind_another_task_reports_a_silent_store() {
    let sim = Simulation::connected().await;
    sim.faulty.inject_all(Some(Fault::LostRequest));
    let calls = sim.faulty.calls(Operation::Acquire);
    let mut waiters = Vec::new();
    // The last task is still in the local queue at its limit, behind the second one's request.
    for wait in [200, 900, 400] {
        let mutex = sim.mutex("job").wait(millis(wait));
        waiters.push(tokio::spawn(async move { mutex.lock().await }));
        until("the first request is sent", || sim.faulty.calls(Operation::Acquire) > calls).await;
        tokio::task::yield_now().await;
    }
    sim.advance_until(secs(5), "the waits end", || waiters.iter().all(|it| it.is_finished())).await;
    for waiter in waiters {
        let error = waiter.await.unwrap().unwrap_err();
        assert!(error.is_unavailable() || error.is_unknown(), "{error}");
    }
}

/// The first attempt finds the lock busy. The second gets no reply, and has either 30 ms or most of
/// the wait.
#[tokio::test]
async fn briefly_cut_off_last_attempt_reports_busy() {
    for (pause, expected) in [(270, ErrorKind::WaitExpired), (20, ErrorKind::Unknown)] {
        let sim = Simulation::connected().await;
        sim.hold_as_other("job");
        sim.faulty.inject(Operation::Acquire, Fault::Pass);
        sim.faulty.inject(Operation::Acquire, Fault::LostRequest);
        let strategy = RetryStrategy::fixed(millis(pause));
        let mutex = sim.mutex("job").wait(millis(300)).retry(strategy);
        let waiter = tokio::spawn(async move { mutex.lock().await });
        for (calls, step) in [(1, pause), (2, 300 - pause)] {
            until("the attempt is sent", || sim.faulty.calls(Operation::Acquire) == calls).await;
            sim.clock.advance(millis(step));
        }
        let error = waiter.await.expect("the task does not panic").expect_err("the lock is held");
        assert_eq!(error.kind(), expected, "{error}");
    }
}

#[tokio::test]
async fn permanent_errors_are_returned_without_a_retry() {
    for (kind, expected) in [
        (StoreErrorKind::Denied, ErrorKind::Denied),
        (StoreErrorKind::Config, ErrorKind::Config),
        (StoreErrorKind::Unsupported, ErrorKind::Unsupported),
        (StoreErrorKind::Protocol, ErrorKind::Internal),
        (StoreErrorKind::Closed, ErrorKind::Closed),
    ] {
        let sim = Simulation::connected().await;
        sim.faulty.inject(Operation::Acquire, Fault::Fail(kind));
        let error = sim.mutex("job").lock().await.unwrap_err();
        assert_eq!(error.kind(), expected, "{error}");
        assert_eq!(error.retry(), RetryAdvice::Never);
        assert_eq!(sim.faulty.calls(Operation::Acquire), 1);
        assert!(!sim.is_held("job"));
    }
}

#[tokio::test]
async fn full_store_fails_after_two_seconds() {
    let sim = Simulation::connected().await;
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Full)));
    let mutex = sim.mutex("job");
    let waiter = tokio::spawn(async move { mutex.lock().await });
    sim.advance_until(secs(5), "the wait fails", || waiter.is_finished()).await;
    assert_eq!(waiter.await.unwrap().unwrap_err().kind(), ErrorKind::Full);
}

#[tokio::test]
async fn foreign_value_is_reported_and_left_alone() {
    let sim = Simulation::new();
    let kind = ForeignKind::Type(Arc::from("hash"));
    sim.memory.with_table(|table| table.insert_foreign(name("job"), kind.clone()));
    for error in [
        sim.mutex("job").lock().await.map(drop).unwrap_err(),
        sim.mutex("job").try_lock().await.map(drop).unwrap_err(),
        sim.client.danger().force_release("job").await.map(drop).unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
        assert!(error.to_string().contains("type hash"), "{error}");
    }
    assert_eq!(sim.client.inspect("job").await.unwrap(), Inspection::Foreign(kind));
    assert_eq!(sim.keeper_counts(), (0, 0));
}

#[tokio::test]
async fn inspect_list_and_force_release_report_the_holder() {
    let sim = Simulation::new();
    let guard = take(sim.mutex("job").label("a").metadata("k", "v=\n%")).await;
    let Inspection::Held(seen) = sim.other().inspect("job").await.unwrap() else {
        panic!("the lock is held");
    };
    assert_eq!(seen.token_hash, Some(guard.token_hash()));
    assert_eq!((seen.pid, seen.label.as_deref()), (Some(std::process::id()), Some("a")));
    assert_eq!(seen.metadata.get("k").map(String::as_str), Some("v=\n%"));
    assert_eq!(seen.remaining, Some(secs(30)));

    let listed = sim.client.list("jo").await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0].0, name("job"));
    assert!(sim.client.list("x").await.unwrap().is_empty());

    let forced = sim.client.danger().force_release("job").await.unwrap();
    assert_eq!(forced.and_then(|view| view.pid), Some(std::process::id()));
    assert_eq!(sim.client.danger().force_release("job").await.unwrap(), None);
    let Inspection::Free { fencing_token } = sim.client.inspect("job").await.unwrap() else {
        panic!("the lock is free");
    };
    assert_eq!(fencing_token, guard.fencing_token());
}

#[tokio::test]
#[ignore = "slow"]
async fn list_returns_all_pages_needs_extended() {
    let sim = Simulation::new();
    let mut guards = Vec::new();
    for n in 0..2_345 {
        guards.push(take(sim.mutex(&format!("p:{n:05}")).renewal(Renew::Manual)).await);
    }
    let listed = sim.client.list("p:").await.unwrap();
    assert_eq!(listed.len(), guards.len());
    assert!(listed.is_sorted_by(|a, b| a.0 < b.0));
}

#[tokio::test]
async fn invalid_names_are_rejected_before_any_request() {
    let sim = Simulation::new();
    let long = "x".repeat(513);
    for wrong in ["", long.as_str()] {
        assert!(sim.mutex(wrong).lock().await.unwrap_err().is_config());
        assert!(sim.client.mutexes(["a", wrong]).lock().await.unwrap_err().is_config());
        assert!(sim.client.inspect(wrong).await.unwrap_err().is_config());
        assert!(sim.client.danger().force_release(wrong).await.unwrap_err().is_config());
    }
    let none: [&str; 0] = [];
    assert!(sim.client.mutexes(none).lock().await.unwrap_err().is_config());
    let many: Vec<String> = (0..65).map(|n| n.to_string()).collect();
    assert!(sim.client.mutexes(many).lock().await.unwrap_err().is_config());
    assert!(sim.mutex("job").metadata("!host", "x").lock().await.unwrap_err().is_config());
    let large = sim.mutex("job").metadata("k", "v".repeat(1_100));
    assert!(large.lock().await.unwrap_err().is_config());
    assert_eq!(sim.faulty.calls(Operation::Acquire) + sim.faulty.calls(Operation::Inspect), 0);
}

/// All holds of one owner share the first one's fencing token, so a re-entry cannot raise it above
/// a floor.
#[tokio::test]
async fn reentry_below_the_floor_is_rejected_and_released() {
    let sim = Simulation::connected().await;
    let lock = sim.client.reentrant("job", "me");
    let first = lock.lock().await.unwrap();
    let own = first.fencing_token().unwrap();
    assert!(
        lock.clone().floor(own).lock().await.unwrap().is_valid(),
        "a floor equal to the owner's token is accepted"
    );
    let above = lock.clone().floor(FencingToken::new(own.as_u64() + 1).unwrap());
    assert_eq!(above.lock().await.unwrap_err().kind(), ErrorKind::FenceAhead);
    assert_eq!(above.try_lock().await.unwrap_err().kind(), ErrorKind::FenceAhead);
    let mut queued = above.enqueue().await;
    let error = match &mut queued {
        Ok(queued) => queued.granted().await.unwrap_err(),
        Err(_) => queued.unwrap_err(),
    };
    assert_eq!(error.kind(), ErrorKind::FenceAhead);
    assert!(first.is_valid());
    until("the rejected holds are released", || sim.keeper_counts() == (1, 0)).await;
    assert_eq!(lock.hold_count().await.unwrap(), 1);
    first.release().await;
    assert!(above.lock().await.unwrap().fencing_token().unwrap().as_u64() > own.as_u64() + 1);
}

#[tokio::test]
async fn floor_raises_the_token_unless_it_is_too_far_ahead() {
    let sim = Simulation::new();
    let seen = take(sim.mutex("job")).await;
    let floor = FencingToken::new(seen.fencing_token().unwrap().as_u64() + 1_000_000).unwrap();
    drop(seen);
    sim.delete("job");
    let guard = sim.mutex("job").floor(floor).require_fencing().lock().await.unwrap();
    assert!(guard.fencing_token() > Some(floor));
    let error = sim.mutex("b").floor(FencingToken::MAX).lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::FenceAhead, "{error}");
}

#[tokio::test]
async fn on_busy_is_called_once_per_holder() {
    let sim = Simulation::new();
    let reported: Arc<Mutex<Vec<Option<FencingToken>>>> = Arc::default();
    let holder = take(sim.other().mutex("job")).await;
    let first = holder.fencing_token();
    let sink = Arc::clone(&reported);
    let mutex = sim.mutex("job").retry(RetryStrategy::fixed(millis(10))).on_busy(move |busy| {
        let token = busy.holder.fencing_token;
        sink.lock().unwrap_or_else(PoisonError::into_inner).push(token);
    });
    let waiter = tokio::spawn(async move { mutex.lock().await });
    let calls = || sim.faulty.calls(Operation::Acquire);
    sim.advance_until(secs(9), "the waiter polls", || calls() > 5).await;
    sim.delete("job");
    let second = take(sim.other().mutex("job")).await;
    let so_far = calls();
    sim.advance_until(secs(9), "the waiter polls", || calls() > so_far + 3).await;
    assert_eq!(*reported.lock().unwrap(), [first, second.fencing_token()]);
    drop((holder, second));
    sim.advance_until(secs(60), "the lock is granted", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().is_ok());
}

#[tokio::test]
#[ignore = "slow"]
async fn outage_callback_reports_errors_and_recovery_needs_extended() {
    let sim = Simulation::connected().await;
    let holder = take(sim.other().mutex("job")).await;
    let reported: Arc<Mutex<Vec<Option<ErrorKind>>>> = Arc::default();
    let sink = Arc::clone(&reported);
    let mutex = sim.mutex("job").on_store_error(move |error| {
        sink.lock().unwrap().push(error.map(fencelock::Error::kind));
    });
    let waiter = tokio::spawn(async move { mutex.lock().await });
    until("the waiter is queued", || sim.waiting("job") == 1).await;
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.advance_until(secs(60), "several errors are reported", || {
        reported.lock().unwrap().len() > 2
    })
    .await;
    sim.faulty.inject_all(None);
    let is_over = || reported.lock().unwrap().last() == Some(&None);
    sim.advance_until(secs(60), "the recovery is reported", is_over).await;
    let mut reported = std::mem::take(&mut *reported.lock().unwrap());
    assert_eq!(reported.pop(), Some(None));
    assert!(reported.iter().all(|kind| *kind == Some(ErrorKind::Unavailable)), "{reported:?}");
    drop(holder);
    sim.advance_until(secs(60), "the lock is granted", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().is_ok());
}

#[tokio::test]
async fn exhausted_retry_strategy_ends_the_wait() {
    let sim = Simulation::new();
    sim.hold_as_other("job");
    let mutex = sim.mutex("job").retry(RetryStrategy::None);
    assert!(mutex.lock().await.unwrap_err().is_wait_expired());
    assert_eq!(sim.faulty.calls(Operation::Acquire), 1);
    let mutex = sim.mutex("job").retry(RetryStrategy::fixed(millis(10)).limited(2));
    let waiter = tokio::spawn(async move { mutex.lock().await });
    sim.advance_until(secs(5), "the wait fails", || waiter.is_finished()).await;
    assert!(waiter.await.unwrap().unwrap_err().is_wait_expired());
    assert_eq!(sim.faulty.calls(Operation::Acquire), 4);
}

#[tokio::test]
async fn busy_result_describes_the_holder() {
    let sim = Simulation::new();
    let guard = take(sim.client.mutexes(["a", "b"])).await;
    let error = sim.client.mutexes(["c", "b"]).try_lock().await.unwrap_err();
    let busy = error.busy().expect("the lock is held");
    assert_eq!(busy.name, name("b"));
    assert_eq!(busy.holder.fencing_token, guard.fencing_token());
    assert_eq!(busy.holder.token_hash, None, "a contender does not learn the token hash");
}

#[test]
fn invalid_urls_are_rejected_without_a_runtime() {
    for url in ["", "nonsense", "etcd://x", "sqlite:", "memory:x"] {
        assert!(Client::builder(url).build().unwrap_err().is_config(), "{url}");
    }
    let error = Client::builder("memory:").password("hunter2").build().unwrap_err();
    assert!(error.is_config() && !format!("{error} {error:?}").contains("hunter2"));
    assert!(!format!("{:?}", Client::builder("redis://:hunter2@h")).contains("hunter2"));
    assert!(Client::builder("memory:").dialect("plain").build().unwrap_err().is_config());
}

#[tokio::test]
async fn foreign_value_on_redis_names_its_type() {
    let server = RedisServer::start();
    let client = client_at(server.url());
    server.cli(&["RPUSH", "fencelock:job", "x"]);
    let error = client.mutex("job").lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ForeignValue, "{error}");
    assert!(error.to_string().contains("list"), "{error}");
    assert!(matches!(client.inspect("job").await, Ok(Inspection::Foreign(_))));
}
