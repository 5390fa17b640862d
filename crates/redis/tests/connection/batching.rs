//! Tests that queued requests are batched into one script call without changing their replies.

use std::time::Duration;

use crate::support::{
    DIALECTS, acquire, granted, inspect, name, queued_request, release, soon, store_at, take,
    token, ttl,
};
use fencelock_core::{AcquireRequest, Acquired, Inspection, Metadata, Novelty, Released, Token};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Store, StoreErrorKind, StoreResult, rt};
use fencelock_testkit::{Proxy, RedisServer};
use futures_util::future::{join, join_all};

const MANY: usize = 70;

/// Returns many names, each with a new token.
fn locks(prefix: &str) -> Vec<(String, Token)> {
    (0..MANY).map(|number| (format!("{prefix}{number}"), token())).collect()
}

/// Sends an acquire that other requests may overtake.
async fn acquire_unordered(store: &RedisStore, at: &str, token: Token) -> StoreResult<Acquired> {
    let mut request = AcquireRequest::new(name(at), token, ttl(30_000));
    request.unordered = true;
    store.acquire(&request, soon(store)).await
}

/// Acquires all locks concurrently, and then releases them concurrently.
async fn cycle(store: &RedisStore, locks: &[(String, Token)]) {
    let taken =
        join_all(locks.iter().map(|(at, token)| acquire_unordered(store, at, *token))).await;
    taken.into_iter().for_each(|grant| drop(granted(grant)));
    let released = join_all(locks.iter().map(|(at, token)| release(store, at, *token))).await;
    for released in released {
        assert_eq!(released.expect("a reply"), Released::Held);
    }
}

/// Returns how many script calls the server has received.
fn calls(server: &RedisServer) -> u64 {
    let stats: String =
        redis::cmd("INFO").arg("commandstats").query(&mut server.connect()).expect("a reply");
    let count = |name: &str| {
        let line = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":calls="));
        line.and_then(|line| line.split(',').next()?.parse().ok()).unwrap_or(0)
    };
    count("cmdstat_eval") + count("cmdstat_evalsha")
}

#[tokio::test]
async fn concurrent_requests_share_a_call() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let store = store_at(&server.url(), dialect);
        // Each script is first sent once with `EVAL`, outside a batch.
        cycle(&store, &locks("first")).await;
        cycle(&store, &locks("second")).await;
        let before = calls(&server);
        cycle(&store, &locks("third")).await;
        let needed = calls(&server) - before;
        // Each phase sends one request alone, then batches of 32, 32 and 5. A plain acquire uses no
        // script.
        assert!(needed <= 8, "{dialect}: {needed} calls");
    }
}

#[tokio::test]
async fn requests_survive_a_script_flush() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        let store = store_at(&server.url(), dialect);
        for round in 0..6 {
            cycle(&store, &locks("k")).await;
            if round % 2 == 1 {
                server.cli(&["SCRIPT", "FLUSH"]);
            }
        }
    }
}

#[tokio::test]
async fn denied_name_fails_only_its_own_request() {
    for dialect in DIALECTS {
        let keys = if dialect == Dialect::Native { "~fencelock:ours*" } else { "~ours*" };
        let rules = format!("on >p {keys} &* +@all");
        let server = RedisServer::builder().acl_user("app", &rules).start();
        let store = store_at(&server.url_as("app", "p"), dialect);
        cycle(&store, &locks("ours")).await;
        cycle(&store, &locks("ours")).await;
        let (ours, theirs) = (locks("ours"), token());
        let all = join_all(ours.iter().map(|(at, token)| acquire_unordered(&store, at, *token)));
        let (taken, denied) = join(all, acquire(&store, "theirs", theirs)).await;
        assert_eq!(
            denied.expect_err("the ACL denies this key").kind(),
            StoreErrorKind::Denied,
            "{dialect}"
        );
        taken.into_iter().for_each(|grant| drop(granted(grant)));
    }
}

#[tokio::test]
async fn contended_acquire_is_busy_or_queued() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    cycle(&store, &locks("k")).await;
    let holder = take(&store, "k1", token()).await;
    let free = locks("free");
    let all = join_all(free.iter().map(|(at, token)| acquire_unordered(&store, at, *token)));
    let mut waiter = queued_request("k1", None);
    waiter.unordered = true;
    let ((_, busy), queued) =
        join(join(all, acquire(&store, "k1", token())), store.acquire(&waiter, soon(&store))).await;
    match busy.expect("a reply").answer {
        Acquired::Busy(busy) => assert_eq!(busy.holder.fencing_token, holder.fence.token()),
        other => panic!("{other:?}"),
    }
    match queued.expect("a reply").answer {
        Acquired::Queued(queued) => assert_eq!(queued.position, 1),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn acquire_after_release_is_granted() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let store = store_at(&server.url(), dialect);
        cycle(&store, &locks("k")).await;
        for _ in 0..3 {
            let (mine, next) = (locks("k"), locks("k"));
            join_all(mine.iter().map(|(at, token)| acquire_unordered(&store, at, *token))).await;
            let released = join_all(mine.iter().map(|(at, token)| release(&store, at, *token)));
            let taken =
                join_all(next.iter().map(|(at, token)| acquire_unordered(&store, at, *token)));
            let (_, taken) = join(released, taken).await;
            taken.into_iter().for_each(|grant| drop(granted(grant)));
            join_all(next.iter().map(|(at, token)| release(&store, at, *token))).await;
        }
    }
}

/// One waiter enqueues, the holder releases and a second waiter enqueues, all while another request
/// occupies the connection. The queue must keep that order.
#[tokio::test]
async fn waiters_keep_their_request_order() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    cycle(&store, &locks("k")).await;
    for unordered in [[false; 2], [true, false], [false, true], [true; 2]] {
        let holder = token();
        let _ = take(&store, "k", holder).await;
        let (mut first, mut last) = (queued_request("k", None), queued_request("k", None));
        (first.unordered, last.unordered) = (unordered[0], unordered[1]);
        let by = soon(&store);
        let (_, _, released, second) = tokio::join!(
            release(&store, "busy", token()),
            store.acquire(&first, by),
            release(&store, "k", holder),
            store.acquire(&last, by),
        );
        assert_eq!(released.expect("a reply"), Released::Held);
        let second = second.expect("a reply").answer;
        // Only a request that is marked as unordered may be overtaken.
        let may = unordered == [true, false];
        assert!(may || matches!(second, Acquired::Queued(_)), "{unordered:?}: {second:?}");
        for waiter in [first.token, last.token] {
            let _ = release(&store, "k", waiter).await;
        }
    }
}

/// A submitted release hands the lock to the waiter, even if its future is dropped.
#[tokio::test]
async fn dropped_release_is_executed() {
    let server = RedisServer::start();
    let (store, other) =
        (store_at(&server.url(), Dialect::Native), store_at(&server.url(), Dialect::Native));
    cycle(&store, &locks("k")).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let waiter = queued_request("k", None);
    let queued = other.acquire(&waiter, soon(&other)).await.expect("a reply").answer;
    assert!(matches!(queued, Acquired::Queued(_)), "{queued:?}");
    {
        let busy = join(release(&store, "x", token()), release(&store, "y", token()));
        let mut all = std::pin::pin!(join(busy, release(&store, "k", holder)));
        assert!(rt::once(all.as_mut()).await.is_none());
    }
    let is_granted = async {
        while !matches!(
            other.acquire(&waiter, soon(&other)).await.expect("a reply").answer,
            Acquired::Granted(_)
        ) {
            rt::sleep(Duration::from_millis(1)).await;
        }
    };
    rt::timeout(Duration::from_secs(10), is_granted).await.expect("the waiter is granted the lock");
}

/// A batched release is also atomic if the key's value has metadata after the token.
#[tokio::test]
async fn acquire_after_release_with_metadata_is_granted() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Redislock);
    let request = |at: &str, own| {
        let mut request = AcquireRequest::new(name(at), own, ttl(30_000));
        request.metadata = Metadata::new(b"{\"host\":\"a\"}".as_slice()).expect("short");
        request
    };
    for _ in 0..5 {
        let (first, next) = (request("k", token()), request("k", token()));
        let _ = granted(store.acquire(&first, soon(&store)).await);
        let (_, _, released, taken) = tokio::join!(
            release(&store, "x", token()),
            release(&store, "y", token()),
            release(&store, "k", first.token),
            store.acquire(&next, soon(&store)),
        );
        assert_eq!(released.expect("a reply"), Released::Held);
        let _ = granted(taken);
        assert_eq!(release(&store, "k", next.token).await.expect("a reply"), Released::Held);
    }
}

#[tokio::test]
async fn full_memory_fails_acquires_but_not_releases() {
    let server = RedisServer::start();
    let store = store_at(&server.url(), Dialect::Native);
    cycle(&store, &locks("k")).await;
    let held = locks("held");
    join_all(held.iter().map(|(at, token)| acquire_unordered(&store, at, *token))).await;
    server.cli(&["CONFIG", "SET", "maxmemory", "1"]);
    let new = locks("new");
    let (released, taken) = join(
        join_all(held.iter().map(|(at, token)| release(&store, at, *token))),
        join_all(new.iter().map(|(at, token)| acquire_unordered(&store, at, *token))),
    )
    .await;
    for released in released {
        assert_eq!(released.expect("a reply"), Released::Held);
    }
    for taken in taken {
        assert_eq!(taken.expect_err("no memory").kind(), StoreErrorKind::Full);
    }
}

/// A request that a batch left undecided must not be resent after its cancellation, because it
/// would follow the release that cleans up after it.
#[tokio::test]
async fn cancelled_request_is_not_resent() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    cycle(&store, &locks("k")).await;
    let _ = take(&store, "k1", token()).await;
    proxy.hold_requests();
    let (free, mut waiter) = (locks("free"), queued_request("k1", None));
    waiter.unordered = true;
    {
        let all = join_all(free.iter().map(|(at, token)| acquire_unordered(&store, at, *token)));
        let both = join(all, store.acquire(&waiter, soon(&store)));
        assert!(
            rt::timeout(Duration::from_millis(50), both).await.is_none(),
            "the proxy holds the requests"
        );
    }
    proxy.release_requests();
    // These releases follow all requests in flight.
    for (at, token) in &free {
        assert_eq!(release(&store, at, *token).await.expect("a reply"), Released::Held);
    }
    match inspect(&store, "k1").await {
        Inspection::Held(holder) => assert_eq!(holder.waiting, 0),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn lost_reply_is_retried_for_each_request() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let proxy = Proxy::start(&server);
        let store = store_at(&proxy.url(), dialect);
        cycle(&store, &locks("k")).await;
        cycle(&store, &locks("k")).await;
        proxy.target_commands(&["SET", "EVAL", "EVALSHA"]);
        // The proxy closes the connection after the third call, which is a batch or one `SET`.
        proxy.cut_after_requests(3);
        let lost = if dialect == Dialect::Native { 32 } else { 1 };
        let taken = locks("k");
        let grants =
            join_all(taken.iter().map(|(at, token)| acquire_unordered(&store, at, *token))).await;
        let repeated = grants.into_iter().map(|grant| granted(grant).novelty);
        let repeated = repeated.filter(|novelty| *novelty == Novelty::Repeated).count();
        assert!(repeated >= lost, "{dialect}: {repeated}");
    }
}
