//! Tests delayed and lost subscriptions, confirmations and notifications over a real connection.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use fencelock::{Client, ErrorKind, Guard, Released, admin::Inspection};
use fencelock_testkit::{Proxy, RedisServer, eventually};

use crate::support::{LONG_TIMEOUT, client_at, subscriptions};

const TTL: Duration = Duration::from_secs(60);
/// A lower bound on the heartbeat interval.
const HEARTBEAT: Duration = Duration::from_secs(8);
const NAME: &str = "job";

fn tolerant_client(url: &str) -> Client {
    Client::builder(url).request_timeout(LONG_TIMEOUT).build().expect("a valid URL")
}

/// A server behind a proxy. The holder connects directly.
struct Proxied {
    _server: RedisServer,
    proxy: Proxy,
    direct: Client,
    /// A client that has already connected through the proxy.
    own: Client,
}

impl Proxied {
    async fn new() -> Self {
        let server = RedisServer::start();
        let proxy = Proxy::start(&server);
        let (direct, own) = (client_at(server.url()), client_at(proxy.url()));
        for client in [&direct, &own] {
            client.connect_now().await.expect("the server replies");
        }
        Self { _server: server, proxy, direct, own }
    }

    async fn hold(&self) -> Guard {
        let attempt = self.direct.mutex(NAME).ttl(TTL).try_lock().await;
        attempt.expect("the lock is free")
    }

    /// Returns the number of waiters.
    async fn waiting(&self) -> u32 {
        match self.direct.inspect(NAME).await.expect("the server replies") {
            Inspection::Held(holder) => holder.waiting,
            other => panic!("expected a held lock: {other:?}"),
        }
    }

    /// Waits until the lock has `count` waiters.
    async fn until_waiting(&self, count: u32, what: &str) {
        let end = Instant::now() + LONG_TIMEOUT;
        while self.waiting().await != count {
            assert!(Instant::now() < end, "{count} waiters are queued: {what}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

/// The proxy holds back `SUBSCRIBE`, or discards its reply and all later ones. A second, shorter
/// wait sends its request behind that, and must end in time and leave no entry. `faults.rs` tests a
/// hanging subscription on its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wait_ends_in_time_while_subscribe_is_unanswered() {
    for executed in [false, true] {
        let what = if executed { "no confirmation" } else { "no SUBSCRIBE" };
        let proxied = Proxied::new().await;
        let guard = proxied.hold().await;
        proxied.proxy.target_commands(&["SUBSCRIBE"]);
        proxied.proxy.hold_requests();
        let wait = |wait: Duration| {
            let mutex = proxied.own.mutex(NAME).ttl(TTL).strict_fifo().wait(wait);
            tokio::spawn(async move {
                let start = Instant::now();
                let error = mutex.lock().await.map(drop).expect_err("the lock is held");
                (error, start.elapsed())
            })
        };
        let long = wait(Duration::from_secs(600));
        let proxy = &proxied.proxy;
        tokio::task::block_in_place(|| proxy.wait_for_held_requests(1));
        if executed {
            proxied.proxy.drop_replies();
            proxied.proxy.release_requests();
        }
        let (error, took) =
            wait(Duration::from_millis(300)).await.expect("the task does not panic");
        println!("{what}: the wait of 300 ms took {took:?}: {error}");
        // If the acquire request is lost too, the waiter cannot know that the lock is held.
        let kinds = [ErrorKind::WaitExpired, ErrorKind::Unavailable, ErrorKind::Unknown];
        assert!(kinds.contains(&error.kind()), "{what}: {error}");
        assert!(took < LONG_TIMEOUT / 2, "{what}: {took:?}");
        long.abort();
        assert!(long.await.is_err_and(|error| error.is_cancelled()), "{what}");
        proxied.proxy.heal();
        proxied.until_waiting(0, what).await;
        assert_eq!(guard.release().await, Released::Held, "{what}");
        let next = proxied.hold().await;
        assert_eq!(next.release().await, Released::Held, "{what}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn entry_whose_reply_was_lost_is_removed_with_its_waiter_needs_extended() {
    for round in 0..5 {
        // A new client has no clean-up in flight whose reply could be swallowed instead.
        let proxied = Proxied::new().await;
        let what = format!("round {round}");
        let guard = proxied.hold().await;
        proxied.proxy.target_commands(&["EVALSHA", "EVAL"]);
        proxied.proxy.drop_next_replies(1);
        let mutex = proxied.own.mutex(NAME).ttl(TTL).wait(Duration::from_millis(800));
        let waiter = tokio::spawn(async move { mutex.lock().await.map(drop) });
        proxied.until_waiting(1, &what).await;
        let error = waiter.await.expect("the task does not panic").expect_err("the lock is held");
        assert_eq!(error.kind(), ErrorKind::Unknown, "{what}: {error}");
        proxied.proxy.heal();
        proxied.until_waiting(0, &what).await;
        assert_eq!(guard.release().await, Released::Held, "{what}");
        // The lock is free at once, so it was not handed to the abandoned entry.
        let next = proxied.hold().await;
        assert_eq!(next.release().await, Released::Held, "{what}");
    }
}

/// Each wait uses a new client on a network with varying latency, and the lock is released at a
/// random time while it subscribes. Runs 200 waits, or 2,000 with `FENCELOCK_SOAK`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_subscriptions_and_notifications_lose_no_wakeup() {
    const LANES: u64 = 20;
    let is_soak = std::env::var_os("FENCELOCK_SOAK").is_some();
    let waits = if is_soak { 2_000 } else { 200 };
    let server = RedisServer::start();
    let proxy = Arc::new(Proxy::start(&server));
    let direct = tolerant_client(&server.url());
    let jitter = Jitter::begin(&proxy);
    let lanes: Vec<_> = (0..LANES)
        .map(|lane| {
            let (direct, url) = (direct.clone(), proxy.url());
            tokio::spawn(async move {
                let mut random = Random(lane + 1);
                let mut longest = Duration::ZERO;
                for _ in 0..waits / LANES {
                    longest = longest.max(late(&direct, &url, lane, &mut random).await);
                }
                longest
            })
        })
        .collect();
    let mut longest = Duration::ZERO;
    for lane in lanes {
        longest = longest.max(lane.await.expect("no lane panics"));
    }
    drop(jitter);
    println!("{waits} waits: each was served within {longest:?} of the release");
    eventually(LONG_TIMEOUT, "no subscription is left", || subscriptions(&server) == 0);
    let keys: u64 = redis::cmd("DBSIZE").query(&mut server.connect()).expect("a number");
    assert!(keys <= LANES, "{keys} keys");
}

/// Runs one wait, and returns how long after the release it ended.
async fn late(direct: &Client, url: &str, lane: u64, random: &mut Random) -> Duration {
    let name = format!("job:{lane}");
    let mutex = direct.mutex(name.as_str()).ttl(TTL);
    let holder = mutex.try_lock().await.expect("the lock is free");
    let token = holder.fencing_token();
    let own = tolerant_client(url);
    let mutex = own.mutex(name.as_str()).ttl(TTL);
    let waiter = tokio::spawn(async move {
        let guard = mutex.lock().await.expect("the server replies");
        (guard, Instant::now())
    });
    tokio::time::sleep(Duration::from_millis(random.below(160))).await;
    assert!(!waiter.is_finished() && holder.is_valid(), "two holds overlap");
    let start = Instant::now();
    assert_eq!(holder.release().await, Released::Held);
    let waited = tokio::time::timeout(HEARTBEAT, waiter).await.expect("the waiter is notified");
    let (guard, at) = waited.expect("the task does not panic");
    assert!(guard.fencing_token() > token && guard.is_valid(), "{guard:?}");
    assert_eq!(guard.release().await, Released::Held);
    own.close().await;
    at.saturating_duration_since(start)
}

/// Varies the proxy's latency in each direction until dropped.
struct Jitter {
    over: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Jitter {
    fn begin(proxy: &Arc<Proxy>) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let (proxy, ended) = (Arc::clone(proxy), Arc::clone(&over));
        let thread = std::thread::spawn(move || {
            let mut random = Random(4_711);
            while !ended.load(Ordering::Relaxed) {
                proxy.delay_requests(Duration::from_millis(random.below(30)));
                proxy.delay_replies(Duration::from_millis(random.below(60)));
                std::thread::sleep(Duration::from_millis(5));
            }
            proxy.heal();
        });
        Self { over, thread: Some(thread) }
    }
}

impl Drop for Jitter {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

/// A seeded splitmix64 generator.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}
