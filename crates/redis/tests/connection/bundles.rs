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

/// Names with a token each.
fn locks(prefix: &str) -> Vec<(String, Token)> {
    (0..MANY).map(|number| (format!("{prefix}{number}"), token())).collect()
}

/// Sends an acquire that other requests may overtake.
async fn acquire_unordered(store: &RedisStore, at: &str, token: Token) -> StoreResult<Acquired> {
    let mut request = AcquireRequest::new(name(at), token, ttl(30_000));
    request.unordered = true;
    store.acquire(&request, soon(store)).await
}

/// Acquires all at once, and gives them back so.
async fn cycle(store: &RedisStore, locks: &[(String, Token)]) {
    let taken =
        join_all(locks.iter().map(|(at, token)| acquire_unordered(store, at, *token))).await;
    taken.into_iter().for_each(|grant| drop(granted(grant)));
    let released = join_all(locks.iter().map(|(at, token)| release(store, at, *token))).await;
    for released in released {
        assert_eq!(released.expect("the store answers"), Released::Held);
    }
}

/// How many calls of scripts the server has had.
fn calls(server: &RedisServer) -> u64 {
    let stats: String = redis::cmd("INFO")
        .arg("commandstats")
        .query(&mut server.connect())
        .expect("the server answers");
    let count = |name: &str| {
        let line = stats.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":calls="));
        line.and_then(|line| line.split(',').next()?.parse().ok()).unwrap_or(0)
    };
    count("cmdstat_eval") + count("cmdstat_evalsha")
}

#[tokio::test]
async fn requests_that_wait_together_are_one_call() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let store = store_at(&server.url(), dialect);
        // A connection is given each script once by its text, alone.
        cycle(&store, &locks("first")).await;
        cycle(&store, &locks("second")).await;
        let before = calls(&server);
        cycle(&store, &locks("third")).await;
        let needed = calls(&server) - before;
        // Each time the first alone, then 32, 32 and 5. To acquire is a command in the plain dialect.
        assert!(needed <= 8, "{dialect}: {needed} calls");
    }
}

#[tokio::test]
async fn a_lost_script_cache_costs_nobody_an_answer() {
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

/// Goal: a name that is not this user's is denied to whoever asks for it, and to nobody else.
#[tokio::test]
async fn a_denied_name_costs_the_others_nothing() {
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
        assert_eq!(denied.expect_err("not ours").kind(), StoreErrorKind::Denied, "{dialect}");
        taken.into_iter().for_each(|grant| drop(granted(grant)));
    }
}

#[tokio::test]
async fn who_finds_a_name_taken_hears_by_whom_or_waits_in_line() {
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
    match busy.expect("the store answers").answer {
        Acquired::Busy(busy) => assert_eq!(busy.holder.fencing_token, holder.fence.token()),
        other => panic!("{other:?}"),
    }
    match queued.expect("the store answers").answer {
        Acquired::Queued(queued) => assert_eq!(queued.position, 1),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn who_asks_behind_a_release_finds_the_name_free() {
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

/// Goal: the order in which one process asks is that of the line. Method: B wants a place, the holder
/// gives back, C asks; all at once, behind something that keeps the connection busy.
#[tokio::test]
async fn whoever_asked_first_is_served_first() {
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
        assert_eq!(released.expect("it answers"), Released::Held);
        let second = second.expect("it answers").answer;
        // Only who said that its order does not matter may be overtaken.
        let may = unordered == [true, false];
        assert!(may || matches!(second, Acquired::Queued(_)), "{unordered:?}: {second:?}");
        for waiter in [first.token, last.token] {
            let _ = release(&store, "k", waiter).await;
        }
    }
}

/// Goal: a release that is on its way is carried out, whoever waits for the lock and whether or not
/// somebody waits for the answer.
#[tokio::test]
async fn a_dropped_release_is_carried_out() {
    let server = RedisServer::start();
    let (store, other) =
        (store_at(&server.url(), Dialect::Native), store_at(&server.url(), Dialect::Native));
    cycle(&store, &locks("k")).await;
    let holder = token();
    let _ = take(&store, "k", holder).await;
    let waiter = queued_request("k", None);
    let queued = other.acquire(&waiter, soon(&other)).await.expect("it answers").answer;
    assert!(matches!(queued, Acquired::Queued(_)), "{queued:?}");
    {
        let busy = join(release(&store, "x", token()), release(&store, "y", token()));
        let mut all = std::pin::pin!(join(busy, release(&store, "k", holder)));
        assert!(rt::once(all.as_mut()).await.is_none());
    }
    let has_it = async {
        while !matches!(
            other.acquire(&waiter, soon(&other)).await.expect("it answers").answer,
            Acquired::Granted(_)
        ) {
            rt::sleep(Duration::from_millis(1)).await;
        }
    };
    rt::timeout(Duration::from_secs(10), has_it).await.expect("the waiter has it");
}

/// Goal: where the value of a key is more than the token, a release in a bundle is one step, too.
#[tokio::test]
async fn who_asks_behind_a_release_with_metadata_finds_the_name_free() {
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
        assert_eq!(released.expect("it answers"), Released::Held);
        let _ = granted(taken);
        assert_eq!(release(&store, "k", next.token).await.expect("it answers"), Released::Held);
    }
}

#[tokio::test]
async fn when_memory_is_full_a_bundle_grants_nothing_and_releases_all() {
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
        assert_eq!(released.expect("it answers"), Released::Held);
    }
    for taken in taken {
        assert_eq!(taken.expect_err("no memory").kind(), StoreErrorKind::Full);
    }
}

/// Goal: a request that a bundle did not decide is not sent again for somebody who has given up: it
/// would come behind the release that cleans up.
#[tokio::test]
async fn who_gave_up_is_not_asked_for_again() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    cycle(&store, &locks("k")).await;
    let _ = take(&store, "k1", token()).await;
    proxy.hold_requests();
    let (free, mut waiter) = (locks("free"), queued_request("k1", None));
    waiter.unordered = true;
    {
        let all = join_all(free.iter().map(|(at, token)| acquire_unordered(&store, at, *token)));
        let both = join(all, store.acquire(&waiter, soon(&store)));
        assert!(rt::timeout(Duration::from_millis(50), both).await.is_none(), "they are held");
    }
    proxy.release_requests();
    // Behind all that was on its way.
    for (at, token) in &free {
        assert_eq!(release(&store, at, *token).await.expect("it answers"), Released::Held);
    }
    match inspect(&store, "k1").await {
        Inspection::Held(holder) => assert_eq!(holder.waiting, 0),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_lost_answer_to_many_is_repaired_for_each() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        server.cli(&["FLUSHALL"]);
        let proxy = Proxy::before(&server);
        let store = store_at(&proxy.url(), dialect);
        cycle(&store, &locks("k")).await;
        cycle(&store, &locks("k")).await;
        proxy.aim(&["SET", "EVAL", "EVALSHA"]);
        // The server closed the connection when it had carried the third call out: a bundle, or one SET.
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
