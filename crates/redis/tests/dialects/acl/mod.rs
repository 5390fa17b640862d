//! Tests that the permissions in `docs/redis.md` are sufficient and necessary, and that
//! errors name the missing one. `partial` tests what a denied operation leaves behind.

mod denials;
mod other_libraries;
mod partial;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::support::{
    Subscriber, acquire, documented_permissions, inspect, name, queued_request, release,
    server_with_permissions, soon, store_at, take, token, ttl,
};
use fencelock_core::{
    Acquired, ExchangeRequest, FencingToken, ForceReleaseRequest, HealRequest, Inspection,
    ListRequest, RaiseFenceRequest, ReleaseRequest, Released, RevokeRequest, ShortenRequest,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreError, StoreErrorKind, WakeupSink, rt};
use fencelock_testkit::RedisServer;

/// Runs every operation on single names and sets that are free, held, expired or foreign.
async fn run_all_operations(server: &RedisServer, store: &RedisStore) -> Result<(), StoreError> {
    server.cli(&["FLUSHALL"]);
    let (first, second, by) = (token(), token(), soon(store));
    let at = |text: &str| name(format!("app:{text}"));
    let incarnation = store.connect(by).await?.incarnation;
    if incarnation.is_none() {
        return Err(StoreError::unavailable("the server's incarnation is unknown"));
    }
    for plant in [["fencelock:app:hash", "a"], ["app:hash", "a"]] {
        server.cli(&["HSET", plant[0], plant[1], "b"]);
    }
    for names in [vec![at("k")], vec![at("k"), at("l")]] {
        let set = fencelock_core::Names::new(names.clone()).expect("names");
        let attempt = |token| fencelock_core::AcquireRequest::new(set.clone(), token, ttl(30_000));
        let _ = store.acquire(&attempt(first), by).await?;
        let _ = store.acquire(&attempt(first), by).await?;
        let _ = store.acquire(&attempt(second), by).await?;
        let renew = fencelock_core::RenewRequest::new(set.clone(), first, ttl(60_000));
        let renewed = store.renew(&[renew], by).await?;
        if renewed.answer.contains(&fencelock_core::Renewed::Unknown) {
            return Err(StoreError::unavailable("a renewal is unknown"));
        }
        let _ = store.shorten(&ShortenRequest::new(set.clone(), first, ttl(20_000)), by).await?;
        let exchange = ExchangeRequest::new(set.clone(), first, second, ttl(30_000));
        let _ = store.exchange_token(&exchange, by).await?;
        if store.capabilities().fencing {
            let seen = store.inspect(&fencelock_core::InspectRequest::new(at("k")), by).await?;
            let Inspection::Held(holder) = seen.answer else { panic!("{seen:?}") };
            let fence = holder.fencing_token.and_then(FencingToken::next).expect("a fencing token");
            let raise = RaiseFenceRequest::new(set.clone(), second, fence);
            let _ = store.raise_fence(&raise, by).await?;
        }
        let _ = store.heal(&HealRequest::new(set.clone(), second, ttl(30_000)), by).await?;
        let release = ReleaseRequest::new(set.clone(), second);
        let _ = store.release(&release, by).await?;
        let _ = store.heal(&HealRequest::new(set.clone(), token(), ttl(30_000)), by).await?;
        for name in &names {
            let mut force = ForceReleaseRequest::new(name.clone());
            force.retain = fencelock_core::Retain::NOTHING;
            let _ = store.force_release(&force, by).await?;
        }
        let _ = store.list(&ListRequest::new("app:"), by).await?;
    }
    if store.capabilities().queue {
        run_queue_operations(server, store).await?;
        crate::support::run_shared_operations(store, || {}).await?;
    }
    let foreign = fencelock_core::AcquireRequest::new(at("hash"), first, ttl(30_000));
    match store.acquire(&foreign, by).await?.answer {
        Acquired::Foreign(foreign) if foreign.kind.to_string().contains("hash") => Ok(()),
        other => Err(StoreError::unavailable(format!("the type is not known: {other:?}"))),
    }
}

/// Queues three waiters, receives a hand-off, revokes the lease and unsubscribes.
async fn run_queue_operations(server: &RedisServer, store: &RedisStore) -> Result<(), StoreError> {
    let (holder, by) = (token(), soon(store));
    let wrong = |what: &str| StoreError::unavailable(what.to_owned());
    let subscriber = Arc::new(Subscriber::default());
    let subscription = store.listen(Arc::clone(&subscriber) as Arc<dyn WakeupSink>, by).await?;
    let _ = take(store, "w", holder).await;
    let waiters: Vec<_> =
        (0..3).map(|_| queued_request("w", Some(subscription.listener))).collect();
    for waiter in &waiters {
        let _ = store.acquire(waiter, by).await?;
    }
    let release = |token| ReleaseRequest::new(name("w"), token);
    let _ = store.release(&release(waiters[2].token), by).await?;
    let _ = store.release(&release(holder), by).await?;
    if !subscriber.received().iter().any(|wakeup| wakeup.token() == waiters[0].token) {
        return Err(wrong("no waiter was notified"));
    }
    let _ = store.revoke(&RevokeRequest::new(name("w")), by).await?;
    let _ = store.release(&release(waiters[0].token), by).await?;
    let _ = store.release(&release(waiters[1].token), by).await?;
    drop(subscription);
    let end = Instant::now() + Duration::from_secs(2);
    while server.cli(&["PUBSUB", "CHANNELS"]) != redis::Value::Array(Vec::new()) {
        if Instant::now() > end {
            return Err(wrong("the channel is still subscribed"));
        }
        rt::sleep(Duration::from_millis(5)).await;
    }
    let holder = token();
    let _ = take(store, "w", holder).await;
    let (gone, living) = (queued_request("w", waiters[0].listener), queued_request("w", None));
    let _ = store.acquire(&gone, by).await?;
    let _ = store.acquire(&living, by).await?;
    let _ = store.release(&release(holder), by).await?;
    match store.acquire(&living, by).await?.answer {
        Acquired::Granted(_) => Ok(()),
        other => Err(wrong(&format!("the disconnected waiter was not skipped: {other:?}"))),
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn documented_permissions_are_sufficient_and_necessary_needs_extended() {
    for dialect in crate::support::DIALECTS {
        let commands = documented_permissions(dialect);
        assert!(commands.len() > 5, "{commands:?}");
        let server = server_with_permissions(dialect, &commands);
        let store = store_at(&server.url_as("app", "p"), dialect);
        run_all_operations(&server, &store).await.expect("the documented permissions are enough");
        for left_out in &commands {
            // `EVAL` works without `EVALSHA`. The other two commands only make renewals cheaper.
            if ["+evalsha", "+mget", "+setrange"].contains(&left_out.as_str()) {
                continue;
            }

            // The command line's tests check these beside a replica.
            let reads_expiry = dialect != Dialect::Native && left_out == "+pexpiretime";
            if reads_expiry || ["+wait", "+pexpireat"].contains(&left_out.as_str()) {
                continue;
            }

            let fewer: Vec<_> = commands.iter().filter(|word| *word != left_out).cloned().collect();
            let server = server_with_permissions(dialect, &fewer);
            let store = store_at(&server.url_as("app", "p"), dialect);
            let result = run_all_operations(&server, &store).await;
            let error = result.expect_err(&format!("{dialect}: {left_out} is not needed"));
            // Without these, operations succeed with reduced function, which `run_all_operations`
            // reports as unavailable.
            if ["+info", "+type", "+pubsub|numsub", "+unsubscribe"].contains(&&left_out[..]) {
                assert_eq!(error.kind(), StoreErrorKind::Unavailable, "{left_out}: {error}");
                continue;
            }
            assert_eq!(error.kind(), StoreErrorKind::Denied, "{dialect} {left_out}: {error}");
            assert_eq!(error.outcome(), Outcome::NotDone, "{dialect} {left_out}: {error}");
            let message = error.to_string();
            assert!(
                message.ends_with(left_out) || message.contains(&format!("{left_out} ")),
                "{left_out}: {message}"
            );
        }
    }
}

#[tokio::test]
async fn renewal_works_without_mget_or_setrange() {
    for denied in [&["-mget"][..], &["-setrange"], &["-mget", "-setrange"]] {
        let server =
            server_with_permissions(Dialect::Native, &documented_permissions(Dialect::Native));
        let store = store_at(&server.url_as("app", "p"), Dialect::Native);
        let tokens: Vec<_> = (0..3).map(|_| token()).collect();
        let mut batch = Vec::new();
        for (number, &token) in tokens.iter().enumerate() {
            let at = format!("k{number}");
            let _ = take(&store, &at, token).await;
            batch.push(fencelock_core::RenewRequest::new(name(at), token, ttl(60_000)));
        }
        server.cli(&[&["ACL", "SETUSER", "app"], denied].concat());
        let reply = store.renew(&batch, soon(&store)).await.expect("a reply");
        for answer in reply.answer {
            assert_eq!(answer.remaining(), Some(Duration::from_secs(60)), "{denied:?}: {answer:?}");
        }
        let Inspection::Held(holder) = inspect(&store, "k2").await else { panic!("{denied:?}") };
        assert!(holder.remaining > Some(Duration::from_secs(30)), "{denied:?}: {holder:?}");
    }
}

#[tokio::test]
async fn key_outside_the_pattern_is_denied_with_advice() {
    let server = server_with_permissions(Dialect::Native, &documented_permissions(Dialect::Native));
    server.cli(&["ACL", "SETUSER", "app", "resetkeys", "~fencelock:t1:*"]);
    let store = store_at(&server.url_as("app", "p"), Dialect::Native);
    let _ = take(&store, "t1:k", token()).await;
    let error = acquire(&store, "t2:k", token()).await.expect_err("another tenant's key");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
    assert!(error.to_string().contains("key pattern"), "{error}");
}

#[tokio::test]
async fn denied_set_writes_nothing() {
    let commands: Vec<_> =
        documented_permissions(Dialect::Native).into_iter().filter(|word| word != "+set").collect();
    let server = server_with_permissions(Dialect::Native, &commands);
    let store = store_at(&server.url_as("app", "p"), Dialect::Native);
    let error = acquire(&store, "k", token()).await.expect_err("SET is denied");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
    assert_eq!(server.cli(&["EXISTS", "fencelock:k"]), redis::Value::Int(0));
}

#[tokio::test]
async fn denied_pexpire_leaves_the_value_unchanged() {
    for dialect in crate::support::DIALECTS {
        let server = server_with_permissions(dialect, &documented_permissions(dialect));
        let store = store_at(&server.url_as("app", "p"), dialect);
        let holder = token();
        let grant = take(&store, "app:k", holder).await;
        let key =
            String::from_utf8(crate::support::key_of(dialect, &name("app:k"))).expect("a key");
        let before = server.cli(&["GET", &key]);
        server.cli(&["ACL", "SETUSER", "app", "-pexpire"]);
        let result = if let Some(fence) = grant.fence.token() {
            let fence = fence.next().expect("a fencing token");
            let raise = RaiseFenceRequest::new(name("app:k"), holder, fence);
            store.raise_fence(&raise, soon(&store)).await.map(|_| ())
        } else {
            let exchange = ExchangeRequest::new(name("app:k"), holder, token(), ttl(30_000));
            store.exchange_token(&exchange, soon(&store)).await.map(|_| ())
        };
        let error = result.expect_err("PEXPIRE is denied");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
        assert_eq!(server.cli(&["GET", &key]), before, "{dialect}");
    }
}

#[tokio::test]
async fn waiter_is_granted_by_polling_if_publishing_is_denied() {
    for denied in [&["-publish"][..], &["resetchannels"], &["-publish", "-subscribe"]] {
        let server =
            server_with_permissions(Dialect::Native, &documented_permissions(Dialect::Native));
        let store = store_at(&server.url_as("app", "p"), Dialect::Native);
        let subscriber = Arc::new(Subscriber::default());
        let sink = Arc::clone(&subscriber) as Arc<dyn WakeupSink>;
        let listening = store_at(&server.url(), Dialect::Native);
        let subscription = listening.listen(sink, soon(&store)).await.expect("a subscription");
        server.cli(&[&["ACL", "SETUSER", "app"], denied].concat());
        let holder = token();
        let _ = take(&store, "k", holder).await;
        let waiter = queued_request("k", Some(subscription.listener));
        let answer = store.acquire(&waiter, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(answer, Acquired::Queued(_)), "{denied:?}: {answer:?}");
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert!(subscriber.received().is_empty(), "{denied:?}");
        let grant = crate::support::granted(store.acquire(&waiter, soon(&store)).await);
        assert_eq!(grant.novelty, fencelock_core::Novelty::Repeated, "{denied:?}");
        assert_eq!(release(&store, "k", waiter.token).await.expect("a reply"), Released::Held);
    }
}

#[tokio::test]
async fn denied_subscription_names_the_permission() {
    for (denied, expected) in [
        ("-subscribe", "grant +subscribe"),
        // A subscription that could never receive a wakeup must fail.
        ("-publish", "grant +publish"),
        ("resetchannels", "channel pattern"),
    ] {
        let server =
            server_with_permissions(Dialect::Native, &documented_permissions(Dialect::Native));
        let store = store_at(&server.url_as("app", "p"), Dialect::Native);
        server.cli(&["ACL", "SETUSER", "app", denied]);
        let result = store.listen(Arc::new(Subscriber::default()), soon(&store)).await;
        let error = result.map(|_| ()).expect_err("the subscription is denied");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
        assert!(error.to_string().contains(expected), "{error}");
        // The connection still works.
        let _ = take(&store, "k", token()).await;
    }
}

#[tokio::test]
async fn denied_enqueue_leaves_the_lock_unchanged() {
    for denied in ["-hset", "-pexpire", "-pexpiretime", "-del"] {
        let server =
            server_with_permissions(Dialect::Native, &documented_permissions(Dialect::Native));
        let store = store_at(&server.url_as("app", "p"), Dialect::Native);
        let _ = take(&store, "k", token()).await;
        server.cli(&["ACL", "SETUSER", "app", denied]);
        let before = server.cli(&["DUMP", "fencelock:k"]);
        let error =
            store.acquire(&queued_request("k", None), soon(&store)).await.expect_err(denied);
        assert_eq!(error.kind(), StoreErrorKind::Denied, "{denied}: {error}");
        assert_eq!(server.cli(&["DUMP", "fencelock:k"]), before, "{denied}");
        assert!(matches!(inspect(&store, "k").await, Inspection::Held(_)), "{denied}");
    }
}
