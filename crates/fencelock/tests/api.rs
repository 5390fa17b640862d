//! Tests `try_run`, serialised fencing tokens, error chains and the queries of re-entrant guards.

use std::{error::Error as _, sync::Arc, time::Duration};

use fencelock::{
    Attempt, Client, Error, ErrorKind, FencingToken, Released, blocking,
    store::{StoreError, StoreErrorKind},
    testing::{Fault, FaultyStore, ManualClock, MemoryStore, Operation},
};
use fencelock_testkit::{RedisServer, ReservedPort};

const TTL: Duration = Duration::from_secs(600);

fn faulty() -> (Client, FaultyStore<MemoryStore>, ManualClock) {
    let clock = ManualClock::new();
    let store = FaultyStore::new(MemoryStore::manual(clock.clone()));
    (Client::with_store(Arc::new(store.clone())), store, clock)
}

mod try_run {
    use super::*;

    #[tokio::test]
    async fn free_lock_runs_the_work_and_is_released() {
        let (locks, ..) = faulty();
        let job = locks.mutex("job");
        let ran = job.try_run(|held| async move { held.fencing_token().is_some() }).await.unwrap();
        assert_eq!(ran.granted(), Some(true));
        assert!(!job.is_locked().await.unwrap());
    }

    #[tokio::test]
    async fn busy_lock_skips_the_work_despite_a_wait_limit() {
        let (locks, ..) = faulty();
        let _guard = locks.mutex("job").label("first").lock().await.unwrap();
        let job = locks.mutex("job").wait(TTL);
        let skipped = job.try_run(|_held| async { unreachable!() }).await.unwrap();
        let Attempt::<()>::Busy(busy) = skipped else { panic!("the lock is held") };
        assert_eq!(busy.holder.label.as_deref(), Some("first"));
    }

    #[tokio::test]
    async fn outage_is_an_error_and_not_a_skip() {
        let (locks, store, _) = faulty();
        store.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
        let result = locks.mutex("job").try_run(|_held| async {}).await;
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Unavailable);
    }

    #[tokio::test]
    async fn loss_cancels_the_work() {
        let (locks, store, clock) = faulty();
        let job = locks.mutex("job").ttl(TTL);
        let work = job.try_run(|_held| async {
            store.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
            clock.advance(TTL);
            std::future::pending::<()>().await;
        });
        assert!(work.await.unwrap_err().is_lost());
    }

    #[tokio::test]
    async fn min_hold_skips_a_late_caller() {
        let (locks, _, clock) = faulty();
        let job = locks.mutex("job").min_hold(Duration::from_secs(60));
        let ran = async || job.try_run(|_held| async {}).await.unwrap().granted().is_some();
        assert!(ran().await);
        clock.advance(Duration::from_secs(59));
        assert!(!ran().await);
        clock.advance(Duration::from_secs(60));
        assert!(ran().await);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_of_many_spawned_callers_runs() {
        let server = RedisServer::start();
        let locks = Client::builder(server.url()).request_timeout(TTL / 10).build().unwrap();
        let mut callers = tokio::task::JoinSet::new();
        for _ in 0..100 {
            let job = locks.mutex("job").ttl(TTL).min_hold(TTL);
            callers.spawn(async move { job.try_run(|_held| async {}).await.unwrap().granted() });
        }
        assert_eq!(callers.join_all().await.into_iter().flatten().count(), 1);
    }

    #[test]
    fn blocking_call_runs_skips_and_fails() {
        let (locks, store, _) = faulty();
        let job = blocking::Client::new(locks).unwrap().mutex("job");
        assert_eq!(job.try_run(|held| held.is_valid()).unwrap().granted(), Some(true));

        let guard = job.try_lock().unwrap().granted().expect("`try_run` released the lock");
        assert!(matches!(job.try_run(|_held| unreachable!()), Ok(Attempt::<()>::Busy(_))));
        guard.release();

        store.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Denied));
        assert_eq!(job.try_run(|_held| ()).unwrap_err().kind(), ErrorKind::Denied);
    }
}

mod fencing_token {
    use super::*;

    #[test]
    fn serialises_as_a_number() {
        let json = serde_json::to_string(&FencingToken::MAX).unwrap();
        assert_eq!(json, "9007199254740991");
        assert_eq!(serde_json::from_str::<FencingToken>(&json).unwrap(), FencingToken::MAX);
        let bytes = postcard::to_allocvec(&FencingToken::MAX).unwrap();
        assert_eq!(postcard::from_bytes::<FencingToken>(&bytes).unwrap(), FencingToken::MAX);
    }

    #[test]
    fn deserialising_checks_the_range() {
        for json in ["0", "-1", "9007199254740992", "1.5", "\"7\"", "null"] {
            assert!(serde_json::from_str::<FencingToken>(json).is_err(), "{json}");
        }
    }
}

mod error_chain {
    use super::*;

    /// Returns the messages of the chain as `anyhow` prints them, after checking that none contains
    /// another.
    fn distinct_messages(error: &Error) -> String {
        let chain = std::iter::successors(Some(error as &dyn std::error::Error), |&e| e.source());
        let messages: Vec<String> = chain.map(|error| error.to_string().to_lowercase()).collect();
        let all = messages.join(": ");
        for message in &messages {
            let words = message.split(" (os error").next().unwrap_or_default();
            assert_eq!(all.matches(words).count(), 1, "{messages:#?}");
        }
        all
    }

    #[tokio::test]
    async fn refused_connection_is_printed_once() {
        let port = ReservedPort::draw();
        let url = format!("redis://127.0.0.1:{}/", port.port());
        let job = fencelock::connect(url).await.unwrap().mutex("job");
        // A wait retries, and reports the cause of an earlier attempt.
        for error in [job.try_lock().await.unwrap_err(), job.lock().await.unwrap_err()] {
            let all = distinct_messages(&error);
            assert_eq!(all.matches("can't be reached").count(), 1, "{all}");
            assert!(all.contains("connection refused"), "{all}");
            assert!(error.to_string().contains("can't be reached"), "{error}");
        }
    }

    #[tokio::test]
    async fn server_error_is_printed_once() {
        let server = RedisServer::start();
        let locks = fencelock::connect(server.url_as("nobody", "wrong")).await.unwrap();
        let all = distinct_messages(&locks.mutex("job").lock().await.unwrap_err());
        assert!(all.contains("rejected the username") && all.contains("wrongpass"), "{all}");
    }

    #[tokio::test]
    async fn sqlite_error_is_printed_once() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("notes.txt");
        std::fs::write(&file, "These notes are not a lock file.\n".repeat(100)).unwrap();
        for path in [file.join("locks.db"), file] {
            let locks = fencelock::connect(format!("sqlite:{}", path.display())).await.unwrap();
            let all = distinct_messages(&locks.mutex("job").lock().await.unwrap_err());
            assert!(all.contains("notes.txt"), "{all}");
        }
    }

    #[tokio::test]
    async fn source_is_the_store_error() {
        let (locks, store, _) = faulty();
        store.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Denied));
        let error = locks.mutex("job").lock().await.unwrap_err();
        assert_eq!(distinct_messages(&error).matches("injected failure").count(), 1);
        let source: &StoreError = error.source().unwrap().downcast_ref().unwrap();
        assert_eq!((source.kind(), source.message()), (StoreErrorKind::Denied, "injected failure"));
    }
}

mod reentrant_guard {
    use super::*;

    #[tokio::test]
    async fn ttl_and_ownership_come_from_the_store() {
        let (server, folder) = (RedisServer::start(), tempfile::tempdir().unwrap());
        for store in [
            Client::builder("memory:"),
            Client::builder(format!("sqlite:{}", folder.path().join("locks.db").display())),
            Client::builder(server.url()),
            Client::builder(server.url_with_db(1)).dialect("redisson"),
        ] {
            let locks = store.request_timeout(TTL / 10).build().unwrap();
            let order = locks.reentrant("order", "job-7").ttl(TTL);
            let (outer, inner) = (order.lock().await.unwrap(), order.lock().await.unwrap());
            // Asking twice shows that the first query did not shorten the lease.
            for guard in [&outer, &inner, &outer] {
                let left = guard.ttl().await.unwrap().expect("it is held");
                assert!(TTL / 2 < left && left <= TTL, "{locks:?}: {left:?}");
            }
            assert_eq!(inner.release().await, Released::Held);
            assert!(outer.is_owned().await.unwrap(), "{locks:?}");

            locks.danger().force_release("order").await.unwrap();
            assert!(!outer.is_owned().await.unwrap(), "{locks:?}");
            assert_eq!(outer.ttl().await.unwrap(), None);
            assert!(!outer.is_valid());
        }
    }

    #[test]
    fn blocking_guard_asks_the_store() {
        let locks = blocking::Client::new(faulty().0).unwrap();
        let guard = locks.reentrant("order", "job-7").ttl(TTL).lock().unwrap();
        assert_eq!(guard.ttl().unwrap(), Some(TTL));
        assert!(guard.is_owned().unwrap());
        locks.danger().force_release("order").unwrap();
        assert!(!guard.is_owned().unwrap());
    }
}
