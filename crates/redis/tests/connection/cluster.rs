//! Tests routing, sets of names, slot migration and failover on a cluster of three primaries.

use std::{collections::BTreeSet, sync::{Arc, Mutex, atomic::{AtomicU16, Ordering}}, task::Poll, time::Duration};

use fencelock_core::{AcquireRequest, Acquired, ForceReleaseRequest, Forced, Inspection, ListRequest, Released, RenewRequest, Renewed, RevokeRequest, Revoked, Wakeup};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{FakeServer, RedisCluster, RedisServer, Reply, eventually};

use crate::support::{DIALECTS, Subscriber, acquire, connections, granted, inspect, key_of, name, names, queued_request, release, renew, soon, store_at, take, token, ttl};

/// How long a failover may take on an overloaded machine.
const FAILOVER_WITHIN: Duration = Duration::from_secs(60);

/// Returns the slot of a name and the index of its server.
fn locate(cluster: &RedisCluster, dialect: Dialect, at: &str) -> (u16, usize) {
    let slot = cluster.slot(&key_of(dialect, &name(at)));
    (slot, cluster.primary(slot))
}

/// Returns lock names that cover every primary.
fn names_on_all_primaries() -> Vec<String> {
    (0..40).map(|number| format!("job:{number}")).collect()
}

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
async fn held_lock_follows_its_migrating_slot() {
    let cluster = RedisCluster::start();
    for dialect in DIALECTS {
        let store = store_at(&cluster.url(), dialect);
        let mine = token();
        let _ = take(&store, "job", mine).await;
        let (slot, from) = locate(&cluster, dialect, "job");
        let to = (from + 1) % 3;
        cluster.begin_move(slot, to);
        // The key has not migrated yet, so the old server replies.
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        cluster.migrate_keys(slot, to);
        // Each request is now redirected with `ASK`.
        for _ in 0..3 {
            assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
            assert!(matches!(
                acquire(&store, "job", token()).await.map(|r| r.answer),
                Ok(Acquired::Busy(_))
            ));
        }
        assert!(matches!(inspect(&store, "job").await, Inspection::Held(_)));
        cluster.end_move(slot, to);
        // One `MOVED` redirection updates the slot map.
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        let before = cluster.servers()[from].monitor();
        assert!(matches!(renew(&store, "job", mine).await, Ok(Renewed::Extended { .. })));
        assert_eq!(release(&store, "job", mine).await.ok(), Some(Released::Held));
        let seen = before.take();
        assert!(
            !seen.iter().any(|seen| seen.text().concat().contains("job")),
            "the slot map was updated"
        );
    }
}

/// The server replies `TRYAGAIN` while only one of two names has migrated. The call retries until
/// its deadline, and succeeds once the migration ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_migrated_names_wait_for_the_migration() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let other = token();
    let _ = take(&store, "{pair}:b", other).await;
    assert_eq!(release(&store, "{pair}:b", other).await.ok(), Some(Released::Held));
    let (slot, from) = locate(&cluster, Dialect::Native, "{pair}:a");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    cluster.migrate_keys(slot, to);
    // The old server now has neither key, and the new one has only `b`.
    let request = AcquireRequest::new(names(&["{pair}:a", "{pair}:b"]), token(), ttl(30_000));
    let short = crate::support::within(&store, 300);
    let error = store.acquire(&request, short).await.expect_err("only one key has migrated");
    assert_eq!(
        (error.kind(), error.outcome()),
        (StoreErrorKind::Unavailable, Outcome::NotDone),
        "{error}"
    );
    let by = soon(&store);
    let (result, ()) =
        tokio::join!(store.acquire(&request, by), async { cluster.end_move(slot, to) });
    let _ = granted(result);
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

/// The server sends `sunsubscribe` when a slot migrates. That message must not be mistaken for the
/// reply to a request.
#[tokio::test]
async fn migration_breaks_the_subscription_but_keeps_the_queue() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let holder = token();
    let _ = take(&store, "job", holder).await;
    let mut waiting = queued_request("job", Some(subscription.listener));
    let queued = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(queued, Acquired::Queued(_)), "{queued:?}");
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    cluster.move_slot(slot, (from + 1) % 3);
    subscriber.until("the subscription breaks", |sink| sink.breaks() == 1).await;
    for _ in 0..20 {
        assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    }
    // Subscribe again and refresh the queue entry, as a client would.
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    waiting.listener = Some(subscription.listener);
    match store.acquire(&waiting, soon(&store)).await.expect("a reply").answer {
        Acquired::Queued(queued) => assert_eq!(queued.position, 1),
        other => panic!("the queue entry was lost: {other:?}"),
    }
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    subscriber
        .until("the new server notifies the waiter", |sink| {
            sink.received().iter().any(|received| matches!(received, Wakeup::Granted(_)))
        })
        .await;
}

#[tokio::test]
async fn password_is_sent_to_every_node() {
    let cluster = RedisCluster::builder().password("s3cret").start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let subscriber = Arc::new(Subscriber::default());
    let _subscription = store.listen(subscriber, soon(&store)).await.expect("a subscription");
    for at in names_on_all_primaries() {
        let _ = take(&store, &at, token()).await;
    }
    assert!(!store.to_string().contains("s3cret"), "{store}");
    let without = cluster.url().replace(":s3cret@", "");
    let error = acquire(&store_at(&without, Dialect::Native), "job", token()).await;
    assert_eq!(error.expect_err("no password").kind(), StoreErrorKind::Denied);
}

#[tokio::test]
async fn standalone_server_is_rejected() {
    let server = RedisServer::start();
    let url = server.url().replace("redis://", "redis+cluster://");
    let error = acquire(&store_at(&url, Dialect::Native), "job", token()).await;
    let error = error.expect_err("not a cluster");
    assert_eq!(error.kind(), StoreErrorKind::Config);
    assert!(error.to_string().contains("redis://"), "{error}");
}

/// A `redis://` URL must not use a cluster node, even for the node's own slots. A lock acquired
/// before the client detects the node can still be released. The last case covers a user without
/// `INFO`.
#[tokio::test]
async fn node_is_rejected_as_a_standalone_server() {
    let cluster = RedisCluster::builder().replicas(1).start();
    for (dialect, server) in DIALECTS.iter().flat_map(|d| cluster.servers().iter().map(|s| (*d, s)))
    {
        let (store, mine) = (store_at(&server.url(), dialect), token());
        let error = acquire(&store, "job", mine).await.expect_err("a cluster node");
        assert_eq!(error.kind(), StoreErrorKind::Config, "{error}");
        assert!(error.to_string().contains("redis+cluster://"), "{error}");
        if error.outcome() == Outcome::Unknown {
            assert_eq!(release(&store, "job", mine).await.ok(), Some(Released::Held));
        }
        let error = store.connect(soon(&store)).await.expect_err("a cluster node");
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
        let whole = store_at(&cluster.url(), dialect);
        assert!(matches!(inspect(&whole, "job").await, Inspection::Free { .. }));
    }
    let (_, at) = locate(&cluster, Dialect::Native, "job");
    for server in cluster.servers() {
        server.cli(&["ACL", "SETUSER", "app", "on", ">p", "~*", "&*", "+@all", "-info"]);
    }
    let other = &cluster.servers()[(at + 1) % 3];
    let error =
        acquire(&store_at(&other.url_as("app", "p"), Dialect::Native), "job", token()).await;
    let error = error.expect_err("another server has the slot");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Config, Outcome::NotDone));
    assert!(error.to_string().contains("redis+cluster://"), "{error}");
}

/// A stand-in closes the store during a request, and then redirects that request to another server.
#[tokio::test]
async fn closed_store_follows_no_redirection() {
    let other = RedisServer::start();
    let held: Arc<Mutex<Option<RedisStore>>> = Arc::default();
    let (closing, there) = (Arc::clone(&held), other.addr());
    let port = Arc::new(AtomicU16::new(0));
    let own = Arc::clone(&port);
    let server = FakeServer::start(move |args| match args[0].as_slice() {
        b"CLUSTER" => {
            let own = Reply::Int(own.load(Ordering::SeqCst).into());
            let primary = Reply::Array(vec![Reply::bulk("127.0.0.1"), own, Reply::bulk("id")]);
            Reply::Array(vec![Reply::Array(vec![Reply::Int(0), Reply::Int(16_383), primary])])
        }
        b"INFO" => Reply::bulk("redis_version:7.2.0\r\nrun_id:a\r\nredis_mode:cluster\r\n"),
        b"EVAL" | b"EVALSHA" => {
            let store = closing.lock().expect("not poisoned").take().expect("only one request");
            drop(store.close());
            Reply::error(format!("ASK 1 {there}"))
        }
        _ => Reply::Usual,
    });
    let address = server.addr();
    let (_, number) = address.rsplit_once(':').expect("a host and a port");
    port.store(number.parse().expect("a number"), Ordering::SeqCst);
    let store =
        store_at(&server.url().replacen("redis://", "redis+cluster://", 1), Dialect::Native);
    *held.lock().expect("not poisoned") = Some(store.clone());
    let before = connections(&other);
    let error = acquire(&store, "job", token()).await.expect_err("the store is closed");
    assert_eq!(error.kind(), StoreErrorKind::Closed, "{error}");
    assert_eq!(connections(&other), before + 1, "only this check opened a connection");
}

/// The primary becomes a replica while the store may not fetch a new slot map. The replica's
/// `MOVED` is trusted, although its other replies are not.
#[tokio::test]
async fn redirection_from_a_replica_is_followed() {
    let cluster = RedisCluster::builder().replicas(1).start();
    for dialect in DIALECTS {
        // Choose a name on the primary that has a replica.
        let is_there = |at: &&String| cluster.slot(&key_of(dialect, &name(at))) < 5_000;
        let all = names_on_all_primaries();
        let at = all.iter().find(is_there).expect("a name of the first primary");
        let store = store_at(&cluster.url(), dialect);
        let mine = token();
        let _ = take(&store, at, mine).await;
        for server in cluster.servers() {
            server.cli(&["ACL", "SETUSER", "default", "-cluster"]);
        }
        let (_, old) = locate(&cluster, dialect, at);
        let old = &cluster.servers()[old];
        fail_over(&cluster, old);
        // Force a new connection, whose handshake reports the replica role.
        old.cli(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        let renewed = renew(&store, at, mine).await.expect("the new primary replies");
        assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
        for server in cluster.servers() {
            server.cli(&["ACL", "SETUSER", "default", "+cluster"]);
        }
        assert_eq!(release(&store, at, mine).await.ok(), Some(Released::Held));
    }
}

/// Promotes the replica of `old` once it has all data.
fn fail_over(cluster: &RedisCluster, old: &RedisServer) {
    let role = |server: &RedisServer| format!("{:?}", server.cli(&["ROLE"]));
    let is_its = |server: &&RedisServer| {
        let role = role(server);
        role.contains("slave") && role.contains(&old.port().to_string())
    };
    let replica = cluster.servers().iter().find(is_its).expect("the primary has a replica");
    let is_primary = || role(replica).contains("master") && role(old).contains("slave");
    eventually(FAILOVER_WITHIN, "the replica is connected", || role(replica).contains("connected"));
    old.await_replication(1);
    replica.cli(&["CLUSTER", "FAILOVER", "TAKEOVER"]);
    eventually(FAILOVER_WITHIN, "the replica is the primary", is_primary);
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

/// The source of a migrating slot rejects commands on missing keys, even inside a script. Deleting
/// a key to rewrite it as a hash would therefore lose the lease. The first waiter is instead
/// refused as busy, and enqueues once the key has migrated.
#[tokio::test]
async fn first_waiter_polls_during_a_migration_and_keeps_the_lease() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let holder = token();
    let _ = take(&store, "job", holder).await;
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    let waiting = queued_request("job", None);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Busy(_)), "{attempted:?}");
    assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    cluster.migrate_keys(slot, to);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    // A release on the new server must not skip a waiter that is subscribed on the old one.
    let (_subscriber, subscription) = Subscriber::listen(&store).await;
    let mut waiting = waiting;
    waiting.listener = Some(subscription.listener);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    let handed = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    match handed {
        Acquired::Granted(grant) => {
            assert_eq!(grant.novelty, fencelock_core::Novelty::Repeated, "the lock was handed off");
        }
        other => panic!("the waiter was skipped: {other:?}"),
    }
    cluster.end_move(slot, to);
    assert!(matches!(renew(&store, "job", waiting.token).await, Ok(Renewed::Extended { .. })));
}

#[tokio::test]
async fn failed_node_does_not_affect_renewals_on_others() {
    let cluster = RedisCluster::start();
    let store = store_at(&cluster.url(), Dialect::Native);
    let all: Vec<_> = names_on_all_primaries().into_iter().map(|at| (at, token())).collect();
    for (at, token) in &all {
        let _ = take(&store, at, *token).await;
    }
    let servers: Vec<usize> =
        all.iter().map(|(at, _)| locate(&cluster, Dialect::Native, at).1).collect();
    cluster.servers()[2].kill();
    let batch: Vec<_> =
        all.iter().map(|(at, token)| RenewRequest::new(name(at), *token, ttl(60_000))).collect();
    let by = crate::support::within(&store, 500);
    let renewed = store.renew(&batch, by).await.expect("two servers reply").answer;
    for ((at, server), renewed) in all.iter().zip(&servers).zip(&renewed) {
        match server {
            2 => assert_eq!(*renewed, Renewed::Unknown, "{at:?}"),
            _ => assert!(matches!(renewed, Renewed::Extended { .. }), "{at:?}: {renewed:?}"),
        }
    }
    let gone = all
        .iter()
        .zip(&servers)
        .find(|(_, server)| **server == 2)
        .expect("a name on the failed node");
    let request = AcquireRequest::new(name(&gone.0.0), token(), ttl(30_000));
    let error = store.acquire(&request, crate::support::within(&store, 300)).await;
    assert_eq!(error.expect_err("the node is down").kind(), StoreErrorKind::Unavailable);
    cluster.servers()[2].restart();
    cluster.wait_until_agreed();
    let _ = granted(store.acquire(&request, soon(&store)).await);
}

/// Includes slot migration and notifications.
#[tokio::test]
async fn documented_permissions_are_enough() {
    let readme = include_str!("../../README.md");
    let permissions = include_str!("../../../../docs/operating/acl.md");
    let after =
        readme.split("and on a cluster also").nth(1).expect("the README lists the permissions");
    let more = after.split('`').nth(1).expect("a code span");
    let line =
        permissions.lines().find(|line| line.contains("~fencelock:*")).expect("the native line");
    let rules = line.split_once("user fencelock ").expect("a user").1;
    let cluster =
        RedisCluster::builder().config("user", &format!("fencelock {rules} {more}")).start();
    let url = cluster.url().replace("://", "://fencelock:secret@");
    let store = store_at(&url, Dialect::Native);
    let _ = store.connect(soon(&store)).await.expect("connecting is allowed");
    let (subscriber, subscription) = Subscriber::listen(&store).await;
    let (holder, waiting) = (token(), queued_request("job", Some(subscription.listener)));
    let _ = take(&store, "job", holder).await;
    let (slot, from) = locate(&cluster, Dialect::Native, "job");
    let to = (from + 1) % 3;
    cluster.begin_move(slot, to);
    cluster.migrate_keys(slot, to);
    assert!(matches!(renew(&store, "job", holder).await, Ok(Renewed::Extended { .. })));
    cluster.end_move(slot, to);
    let attempted = store.acquire(&waiting, soon(&store)).await.expect("a reply").answer;
    assert!(matches!(attempted, Acquired::Queued(_)), "{attempted:?}");
    assert_eq!(release(&store, "job", holder).await.ok(), Some(Released::Held));
    subscriber
        .until("the waiter is notified", |sink| {
            sink.received().iter().any(|received| matches!(received, Wakeup::Granted(_)))
        })
        .await;
    let page = store.list(&ListRequest::new(""), soon(&store)).await;
    let _ = page.expect("listing is allowed");
}

/// After a failover, the only seed in the URL may be a replica.
#[tokio::test]
async fn replica_works_as_the_only_seed() {
    let cluster = RedisCluster::builder().replicas(1).start();
    let replica = cluster.servers().last().expect("a replica").url();
    let store = store_at(&replica.replacen("redis://", "redis+cluster://", 1), Dialect::Native);
    for at in names_on_all_primaries() {
        let _ = take(&store, &at, token()).await;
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
