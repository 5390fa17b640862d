//! Tests that requests and notifications reach the primary of their slot.

use std::{collections::BTreeSet, task::Poll};

use fencelock_core::{
    AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, ListRequest, Released,
    RenewRequest, Renewed, RevokeRequest, Revoked, Wakeup,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{RedisCluster, RedisServer};

use super::{locate, names_on_all_primaries};
use crate::support::{
    DIALECTS, Subscriber, granted, inspect, key_of, name, names, queued_request, release, soon,
    store_at, take, token, ttl,
};

#[tokio::test]
async fn operations_reach_every_primary() {
    let cluster = RedisCluster::start();
    for dialect in DIALECTS {
        let store = store_at(&cluster.url(), dialect);
        let all: Vec<_> = names_on_all_primaries().into_iter().map(|at| (at, token())).collect();
        let servers: BTreeSet<_> =
            all.iter().map(|(at, _)| locate(&cluster, dialect, at).1).collect();
        assert_eq!(servers.len(), 3, "the names are on all servers");
        for (at, token) in &all {
            let _ = take(&store, at, *token).await;
        }
        let mut batch: Vec<_> = all
            .iter()
            .map(|(at, token)| RenewRequest::new(name(at), *token, ttl(60_000)))
            .collect();
        batch.insert(7, RenewRequest::new(name("job:7"), token(), ttl(60_000)));
        let renewed = store.renew(&batch, soon(&store)).await.expect("a reply").answer;
        assert_eq!(renewed.len(), 41);
        for (index, renewed) in renewed.iter().enumerate() {
            let is_held = matches!(renewed, Renewed::Extended { .. });
            assert_eq!(is_held, index != 7, "{index}: {renewed:?}");
        }
        let mut listed = BTreeSet::new();
        let mut request = ListRequest::new("job:");
        request.limit = 5;
        loop {
            let page = store.list(&request, soon(&store)).await.expect("a reply").answer;
            listed.extend(page.locks.iter().map(|(name, _)| name.to_string()));
            request.cursor = page.next;
            if request.cursor.is_none() {
                break;
            }
        }
        assert_eq!(
            listed,
            names_on_all_primaries().into_iter().collect::<BTreeSet<_>>(),
            "{dialect}"
        );
        for (at, token) in &all[1..] {
            assert_eq!(release(&store, at, *token).await.ok(), Some(Released::Held), "{at}");
        }
        let request = ForceReleaseRequest::new(name("job:0"));
        let forced = store.force_release(&request, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
        assert!(matches!(inspect(&store, "job:0").await, Inspection::Free { .. }));
    }
}

/// Covers names with braces in every position, and names that are not text.
#[tokio::test]
async fn any_name_works_and_shares_a_slot_with_its_channel() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let long = "x".repeat(512);
    let texts: [&[u8]; 16] = [
        b"job:{1}",
        b"{job}:1",
        b"job:{}:1",
        b"{}job",
        b"job:{1",
        b"job}:{1}",
        b"{{x}}",
        b"a{b}c{d}",
        b"}{",
        b"{",
        b"\0",
        b"\xff\xfe",
        b" a b\n",
        "e\u{301}🔒".as_bytes(),
        b"!boot",
        long.as_bytes(),
    ];
    for text in texts {
        let at = name(text);
        let (holder, waiter) = (token(), token());
        let request = AcquireRequest::new(at.clone(), holder, ttl(30_000));
        let _ = granted(store.acquire(&request, soon(&store)).await);
        let mut request = queued_request("x", Some(subscription.listener));
        request.token = waiter;
        request.names = at.clone().into();
        let attempted = store.acquire(&request, soon(&store)).await.expect("a reply").answer;
        assert!(matches!(attempted, Acquired::Queued(_)), "{at}: {attempted:?}");
        let gone = fencelock_core::ReleaseRequest::new(at.clone(), holder);
        let gone = store.release(&gone, soon(&store)).await.expect("a reply").answer;
        assert_eq!(gone, Released::Held, "{at}");
        subscriber.until("the waiter is notified", |sink| {
            sink.received()
                .iter()
                .any(|received| matches!(received, Wakeup::Granted(hand_off) if hand_off.token == waiter))
        })
        .await;
        let gone = fencelock_core::ReleaseRequest::new(at.clone(), waiter);
        let gone = store.release(&gone, soon(&store)).await.expect("a reply").answer;
        assert_eq!(gone, Released::Held, "{at}");
    }
    // Each subscribed channel is on the server that owns its slot.
    let mut channels = 0;
    for (index, server) in cluster.servers().iter().enumerate() {
        let mut connection = server.connect();
        let here: Vec<Vec<u8>> =
            redis::cmd("PUBSUB").arg("SHARDCHANNELS").query(&mut connection).expect("a reply");
        for channel in &here {
            assert_eq!(cluster.primary(cluster.slot(channel)), index);
        }
        channels += here.len();
    }
    assert!(channels > 10, "a channel for each slot: {channels}");
    assert_eq!(subscriber.breaks(), 0);
}

#[tokio::test]
async fn cross_slot_names_are_rejected_before_sending() {
    let cluster = RedisCluster::start();
    for dialect in DIALECTS {
        let store = store_at(&cluster.url(), dialect);
        let (one, mine) = (names(&["{order:1}:a", "{order:1}:b"]), token());
        let _ = granted(
            store.acquire(&AcquireRequest::new(one, mine, ttl(30_000)), soon(&store)).await,
        );
        let monitors: Vec<_> = cluster.servers().iter().map(RedisServer::monitor).collect();
        let request = AcquireRequest::new(names(&["alpha", "beta"]), token(), ttl(30_000));
        let error = store.acquire(&request, soon(&store)).await.expect_err("two slots");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::CrossSlot, Outcome::NotDone));
        for part in ["`alpha`", "`beta`", "{order}", "across_slots"] {
            assert!(error.to_string().contains(part), "{error}");
        }
        for monitor in monitors {
            let seen = monitor.take();
            assert!(!seen.iter().any(|seen| seen.text().concat().contains("alpha")), "{seen:?}");
        }
    }
}

#[tokio::test]
async fn parts_group_names_in_slot_order() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let all: Vec<String> =
        names_on_all_primaries().into_iter().chain(["{job:1}b".to_owned()]).collect();
    let parts = store.parts(&names(&all.iter().map(String::as_str).collect::<Vec<_>>()));
    let mut last = None;
    let mut count = 0;
    for part in parts {
        let slots: BTreeSet<u16> =
            part.iter().map(|at| cluster.slot(&key_of(Dialect::Native, at))).collect();
        assert_eq!(slots.len(), 1, "{part}");
        let slot = slots.first().copied();
        assert!(slot > last, "{part}");
        last = slot;
        count += part.len();
    }
    assert_eq!(count, all.len());
}

#[tokio::test]
async fn revoke_notifies_the_holder() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let mine = token();
    let mut request = AcquireRequest::new(name("job"), mine, ttl(30_000));
    request.listener = Some(subscription.listener);
    let _ = granted(store.acquire(&request, soon(&store)).await);
    let request = RevokeRequest::new(name("job"));
    let attempted = store.revoke(&request, soon(&store)).await;
    assert!(matches!(attempted.expect("a reply").answer, Revoked::Requested(_)));
    subscriber
        .until("the holder is notified", |sink| sink.received().contains(&Wakeup::Revoked(mine)))
        .await;
}

/// An acquire and its release are polled in turn before the store has a slot map.
#[tokio::test]
async fn first_requests_keep_their_order() {
    let cluster = RedisCluster::start();
    for _ in 0..10 {
        let store: RedisStore = store_at(&cluster.url(), Dialect::Native);
        let mine = token();
        let request = AcquireRequest::new(name("job"), mine, ttl(30_000));
        let gone = fencelock_core::ReleaseRequest::new(name("job"), mine);
        let by = soon(&store);
        let mut taking = store.acquire(&request, by);
        let first = std::future::poll_fn(|cx| Poll::Ready(taking.as_mut().poll(cx).is_pending()));
        assert!(first.await, "the acquire is pending");
        let gone = store.release(&gone, by);
        let (taken, gone) = tokio::join!(taking, gone);
        let _ = granted(taken);
        assert_eq!(gone.expect("a reply").answer, Released::Held);
    }
}

#[tokio::test]
async fn names_share_a_shard_if_they_share_a_primary() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Plain);
    assert_eq!(store.shard(&name("k")), 0, "there is no slot map yet");
    let _ = take(&store, "k", token()).await;
    let pair = |number: u32| {
        let key = number.to_string();
        (store.shard(&name(&key)), cluster.primary(cluster.slot(key.as_bytes())))
    };
    let pairs: BTreeSet<_> = (0..20).map(pair).collect();
    let shards: BTreeSet<_> = pairs.iter().map(|(shard, _)| *shard).collect();
    assert_eq!((pairs.len(), shards.len()), (3, 3));
}
