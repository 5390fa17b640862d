//! Chosen tokens, `refresh` and `ttl` on every store that supports them.

use std::time::Duration;

use fencelock::{
    Client, Error, ErrorKind, Guard, LossReason, Mutex, Released, RwLock,
    admin::{IfUsed, Inspection},
    config::RestartGuard,
    store::StoreErrorKind,
    testing::{Fault, Operation},
    token::{ChosenToken, Ticket},
};
use fencelock_testkit::{RedisCluster, RedisServer};
use tokio::task::JoinHandle;

use crate::{
    redislock::{Fixture, HOUR, MINUTE, assert_ttl, try_take},
    support::{quorum_builder, tolerant_builder, until},
};

fn quorum(servers: &[RedisServer]) -> fencelock::config::QuorumBuilder {
    // A refresh waits one node timeout for a frozen server.
    quorum_builder(servers)
        .restart_guard(RestartGuard::Off)
        .node_timeout(Duration::from_secs(5))
        .max_ttl(HOUR)
}

async fn on_every_store(check: impl AsyncFn(Client)) {
    let servers = [(); 3].map(|()| RedisServer::start());
    let folder = tempfile::tempdir().unwrap();
    let file = format!("sqlite:{}", folder.path().join("locks.db").display());
    let redis = |db, dialect| tolerant_builder(servers[0].url_with_db(db)).dialect(dialect).build();
    for client in [
        tolerant_builder("memory:").build(),
        tolerant_builder(file).build(),
        redis(1, "native"),
        redis(2, "redislock"),
        redis(3, "redislock-fenced"),
        quorum(&servers).build(),
    ] {
        let client = client.unwrap();
        println!("{} ({})", client.store_display(), client.capabilities().dialect);
        check(client).await;
    }
}

fn chosen(mutex: Mutex, token: &str) -> Mutex {
    mutex.ttl(HOUR).chosen_token(token.parse().unwrap())
}

async fn check_retake(locks: Client) {
    for names in
        [&["{t}one"][..], &["{t}a", "{t}b"]].into_iter().take(locks.capabilities().max_names)
    {
        let worker = |token| chosen(locks.mutexes(names.iter().copied()), token);
        let first = worker("worker-10").metadata("run", "1").lock().await.unwrap();
        assert!(try_take(worker("worker-1")).await.is_none());
        let second = worker("worker-10").ttl(MINUTE).metadata("run", "2").wait(MINUTE);
        let second = second.lock().await.unwrap();
        assert_ne!(second.token(), first.token());
        assert_eq!(second.fencing_token() > first.fencing_token(), locks.capabilities().fencing);
        assert_eq!(first.renew(HOUR).await.unwrap_err().loss_reason(), Some(LossReason::Taken));
        assert_eq!(first.release().await, Released::Taken);

        assert_ttl(&second, MINUTE).await;
        assert_eq!(second.metadata(), [("run".to_owned(), "2".to_owned())].into());
        let Inspection::Held(holder) = locks.inspect(names[0]).await.unwrap() else {
            panic!("free")
        };
        assert_eq!(holder.metadata, second.metadata());
        assert_eq!(holder.token_hash, Some(second.token_hash()));
        assert_eq!(second.release().await, Released::Held);
    }
}

#[tokio::test]
async fn retake_replaces_the_holder_its_metadata_and_its_ttl() {
    on_every_store(check_retake).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn retake_works_on_a_cluster_needs_extended() {
    let cluster = RedisCluster::start();
    for dialect in ["native", "redislock", "redislock-fenced"] {
        check_retake(tolerant_builder(cluster.url()).dialect(dialect).build().unwrap()).await;
    }
}

#[tokio::test]
async fn retake_works_with_the_strict_restart_guard() {
    let server = RedisServer::start();
    let _ = tolerant_builder(server.url()).initialise(HOUR, IfUsed::Refuse).await.unwrap();
    let strict = tolerant_builder(server.url()).restart_guard(RestartGuard::Strict(HOUR));
    check_retake(strict.build().unwrap()).await;
}

#[tokio::test]
async fn set_is_retaken_only_if_every_name_carries_the_token() {
    on_every_store(async |locks| {
        if locks.capabilities().max_names == 1 {
            return;
        }
        let worker =
            |names: &[&str]| chosen(locks.mutexes(names.iter().copied()), "w").raw_metadata("");
        let first = worker(&["a"]).lock().await.unwrap();
        assert!(try_take(worker(&["a", "b"])).await.is_none());
        assert!(first.is_owned().await.unwrap());
        let _second = try_take(worker(&["b"])).await.unwrap();
        assert!(try_take(worker(&["a", "b"])).await.is_some());
    })
    .await;
}

#[tokio::test]
async fn retake_goes_ahead_of_waiters_and_keeps_their_positions() {
    on_every_store(async |locks| {
        if !locks.capabilities().queue {
            return;
        }
        let worker = chosen(locks.mutex("k"), "w").wait(MINUTE);
        worker.lock().await.unwrap().leak().await.unwrap();
        let mut waiter = locks.mutex("k").enqueue().await.unwrap();
        let guard = worker.lock().await.unwrap();
        assert!(matches!(locks.inspect("k").await, Ok(Inspection::Held(it)) if it.waiting == 1));
        assert_eq!(guard.release().await, Released::Held);
        assert!(waiter.granted().await.unwrap().is_valid());
    })
    .await;
}

#[tokio::test]
async fn lock_granted_after_waiting_can_be_retaken() {
    on_every_store(async |locks| {
        let holder = std::sync::Mutex::new(try_take(locks.mutex("k")).await);
        let worker =
            chosen(locks.mutex("k"), "w").on_busy(move |_| drop(holder.lock().unwrap().take()));
        let first = worker.lock().await.unwrap();
        let second = worker.wait(MINUTE).lock().await.unwrap();
        assert!(!first.is_owned().await.unwrap());
        assert!(second.is_owned().await.unwrap());
    })
    .await;
}

#[tokio::test]
async fn ticket_carries_a_lease_with_the_longest_binary_token() {
    on_every_store(async |locks| {
        let token = ChosenToken::new([0xff; ChosenToken::MAX_BYTES]).unwrap();
        let mutex = locks.mutex("k").ttl(HOUR).chosen_token(token).raw_metadata(b"\0\n\xff");
        let guard = mutex.lock().await.unwrap();
        assert_eq!(guard.raw_metadata(), b"\0\n\xff");
        let ticket: Ticket = guard.detach().await.unwrap().to_text().parse().unwrap();
        let ticket: Ticket = serde_json::from_value(serde_json::to_value(ticket).unwrap()).unwrap();
        assert_eq!(ticket.version() == 2, locks.capabilities().whole_values);
        let lease = locks.ticket_lease(&ticket);
        lease.refresh(MINUTE).await.unwrap();
        assert!(lease.ttl().await.unwrap().unwrap() <= MINUTE);
        assert!(locks.adopt(ticket).await.unwrap().is_owned().await.unwrap());
        assert!(!lease.is_owned().await.unwrap());
    })
    .await;
}

#[tokio::test]
async fn refresh_shortens_and_then_extends() {
    on_every_store(async |locks| {
        let guard = locks.mutex("k").ttl(HOUR).lock().await.unwrap();
        for ttl in [MINUTE, HOUR] {
            guard.refresh(ttl).await.unwrap();
            assert_ttl(&guard, ttl).await;
        }
    })
    .await;
}

#[tokio::test]
async fn refresh_that_one_quorum_node_has_not_confirmed_caps_later_renewals() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let guard = quorum(&servers).build().unwrap().mutex("k").lock().await.unwrap();
    guard.refresh(HOUR).await.unwrap();
    servers[2].freeze();
    guard.refresh(MINUTE).await.unwrap();
    guard.renew(HOUR).await.unwrap();
    assert!(guard.validity_left() < MINUTE, "{guard:?}");
}

#[tokio::test]
async fn redislock_quorum_compares_whole_values_and_rejects_chosen_tokens() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let mutex = quorum(&servers).quorum(3).dialect("redislock").build().unwrap().mutex("k");
    let guard = mutex.lock().await.unwrap();
    assert!(guard.is_owned().await.unwrap());
    for server in &servers {
        server.cli(&["APPEND", "k", "x"]);
    }
    assert!(!guard.is_owned().await.unwrap());
    assert!(mutex.is_locked().await.unwrap());
    assert_eq!(chosen(mutex, "w").lock().await.unwrap_err().kind(), ErrorKind::Unsupported);
}

#[tokio::test]
async fn refresh_and_ttl_work_in_other_dialects() {
    let server = RedisServer::start();
    for dialect in ["native", "plain", "redsync", "redisson", "symfony"] {
        let locks = tolerant_builder(server.url()).dialect(dialect).build().unwrap();
        let guard = locks.mutex(dialect).lock().await.unwrap();
        for ttl in [MINUTE, HOUR, MINUTE] {
            guard.refresh(ttl).await.unwrap();
            assert_ttl(&guard, ttl).await;
        }
        server.cli(&["FLUSHALL"]);
        assert!(!guard.is_owned().await.unwrap());
        assert!(!locks.is_locked(dialect).await.unwrap());
    }
}

#[tokio::test]
async fn old_guard_does_not_release_an_identical_value_of_the_same_client() {
    let redis = Fixture::new();
    let mutex = chosen(redis.mutex(), "w").raw_metadata("same");
    let first = mutex.lock().await.unwrap();
    let second = mutex.ttl(MINUTE).lock().await.unwrap();
    assert_eq!(first.release().await, Released::Taken);
    assert_ttl(&second, MINUTE).await;
    assert_eq!(second.release().await, Released::Held);
}

#[tokio::test]
async fn failed_retake_leaves_the_guard_releasable() {
    let redis = Fixture::new();
    let mutex = chosen(redis.mutex(), "w").raw_metadata("same");
    for verb in [Operation::Inspect, Operation::Acquire] {
        let guard = mutex.lock().await.unwrap();
        redis.store.inject(verb, Fault::Fail(StoreErrorKind::Config));
        mutex.lock().await.unwrap_err();
        assert_eq!(guard.release().await, Released::Held, "{verb:?}");
    }
}

/// Starts a call for a busy lock, whose attempts all write the same value. Returns once the first
/// attempt has ended with a request that may still arrive.
async fn call_in_its_second_attempt(redis: &Fixture) -> JoinHandle<Result<Guard, Error>> {
    redis.server.cli(&["SET", "k", "rival", "EX", "3600"]);
    redis.store.inject(Operation::Acquire, Fault::LostRequest);

    let mutex = chosen(redis.mutex(), "w").raw_metadata("same").wait(MINUTE);
    let call = tokio::spawn(async move { mutex.lock().await });
    until("the second attempt starts", || redis.store.calls(Operation::Inspect) > 1).await;
    call
}

/// Such a release could arrive late, and delete the lock of the next attempt.
#[tokio::test]
async fn call_sends_no_release_between_attempts_with_the_same_value() {
    let redis = Fixture::new();
    let call = call_in_its_second_attempt(&redis).await;

    redis.server.cli(&["DEL", "k"]);
    let guard = call.await.unwrap().unwrap();

    assert_eq!(redis.store.calls(Operation::Release), 0);
    assert_eq!(guard.release().await, Released::Held);
}

#[tokio::test]
async fn cancelled_call_releases_its_earlier_attempt_with_the_same_value() {
    let redis = Fixture::new();
    let call = call_in_its_second_attempt(&redis).await;

    call.abort();
    // This is what the lost request writes if it arrives after all.
    redis.server.cli(&["SET", "k", "wsame", "EX", "3600"]);

    until("the lock is free", || redis.server.cli(&["EXISTS", "k"]) == redis::Value::Int(0)).await;
}

#[tokio::test]
async fn release_during_a_retake_proceeds_if_the_retake_is_cancelled() {
    let redis = Fixture::new();
    let mutex = chosen(redis.mutex(), "w").raw_metadata("same");
    let mut release = Box::pin(mutex.lock().await.unwrap().release());
    redis.store.inject(Operation::Inspect, Fault::HoldRequest);
    let mut retake = Box::pin(mutex.lock());
    assert!(fencelock::store::rt::once(retake.as_mut()).await.is_none());
    assert!(fencelock::store::rt::once(release.as_mut()).await.is_none());
    drop(retake);
    assert_eq!(release.await, Released::Held);
}

#[tokio::test]
async fn identical_value_is_written_only_after_a_pending_release() {
    let redis = Fixture::new();
    let mutex = chosen(redis.mutex(), "w").raw_metadata("same");
    redis.store.inject(Operation::Release, Fault::HoldRequest);
    let mut release = Box::pin(mutex.lock().await.unwrap().release());
    let mut next = Box::pin(mutex.lock());
    assert!(fencelock::store::rt::once(release.as_mut()).await.is_none());
    assert!(fencelock::store::rt::once(next.as_mut()).await.is_none());
    assert_eq!(redis.store.calls(Operation::Inspect), 1, "the second attempt has sent nothing");
    redis.store.resume();
    assert_eq!(release.await, Released::Held);
    assert!(next.await.unwrap().is_owned().await.unwrap());
}

#[tokio::test]
async fn unsupported_combinations_fail_before_anything_is_written() {
    assert!(ChosenToken::new("").is_err());
    assert!(ChosenToken::new([1; ChosenToken::MAX_BYTES + 1]).is_err());
    let redis = Fixture::new();
    let worker = |dialect| {
        chosen(
            tolerant_builder(redis.server.url()).dialect(dialect).build().unwrap().mutex("k"),
            "w",
        )
    };
    for error in [
        worker("plain").lock().await.unwrap_err(),
        worker("native").enqueue().await.unwrap_err(),
        RwLock::from_mutex(worker("native")).read().await.unwrap_err(),
    ] {
        assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    }
    for mutex in
        [redis.mutex().raw_metadata("").metadata("a", "b"), redis.mutex().raw_metadata([0; 1025])]
    {
        assert!(mutex.lock().await.unwrap_err().is_config());
    }
    assert_eq!(redis.server.cli(&["DBSIZE"]), redis::Value::Int(0));
}
