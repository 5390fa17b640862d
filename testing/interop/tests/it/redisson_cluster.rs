//! Tests against Redisson on Redis Cluster, where release notifications use sharded Pub/Sub.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use fencelock::{Client, Released, blocking, config::Renew};
use fencelock_interop::{
    driver::{Driver, Reply},
    peers::{PEERS, Peer},
};
use fencelock_testkit::{RedisCluster, eventually};

/// Long enough that expiry never wakes a waiter.
const LONG: Duration = Duration::from_secs(300);
const LIMIT: Duration = Duration::from_secs(60);
/// Names whose slots cover all three primaries.
const NAMES: [&str; 6] = ["a", "b", "c", "order:1", "order:2", "{tag}x"];

/// A cluster that Fencelock and Redisson share.
struct Fixture {
    peer: &'static Peer,
    cluster: RedisCluster,
    locks: blocking::Client,
}

impl Fixture {
    fn start(name: &str) -> Self {
        let peer = PEERS.iter().find(|peer| peer.name == name).expect("a row");
        peer.require();
        let cluster = RedisCluster::start();
        let builder = Client::builder(cluster.url()).dialect(peer.dialect);
        let locks = builder.build_blocking().expect("a client");
        Self { peer, cluster, locks }
    }

    fn driver(&self) -> Driver {
        let url = format!("redis://{}/", self.cluster.servers()[0].addr());
        Driver::start_with(self.peer, &url, &["cluster=yes"])
    }

    fn mutex(&self, name: &str) -> blocking::Mutex {
        self.locks.mutex(name).ttl(LONG).wait(LIMIT).renewal(Renew::Manual)
    }

    /// Returns the number of subscribers to a sharded channel.
    fn listeners(&self, channel: &str) -> u64 {
        let ask = |server: &fencelock_testkit::RedisServer| {
            let mut request = redis::cmd("PUBSUB");
            request.arg("SHARDNUMSUB").arg(channel);
            let (_, count): (String, u64) =
                request.query(&mut server.connect()).expect("the server counts");
            count
        };
        self.cluster.servers().iter().map(ask).sum()
    }
}

fn done(driver: &mut Driver, command: &str) -> String {
    match driver.ask(command) {
        Reply::Done(text) => text,
        other => panic!("{command}: {other:?}"),
    }
}

fn acquire(name: &str, wait: Duration) -> String {
    format!("acquire {name} {} {}", LONG.as_millis(), wait.as_millis())
}

fn channel(name: &str) -> String {
    match name.contains('{') {
        true => format!("redisson_lock__channel:{name}"),
        false => format!("redisson_lock__channel:{{{name}}}"),
    }
}

#[test]
fn names_cover_all_primaries() {
    let cluster = RedisCluster::start();
    let primary = |name: &&str| cluster.primary(cluster.slot(name.as_bytes()));
    let mut primaries: Vec<_> = NAMES.iter().map(primary).collect();
    primaries.sort_unstable();
    primaries.dedup();
    assert_eq!(primaries, [0, 1, 2]);
}

/// On every primary, the libraries exclude each other, agree on the TTL and wake each other. The
/// leases outlast the wait limits, so a waiter retries only when it is notified.
#[test]
#[ignore = "needs Java and Maven"]
fn libraries_exclude_and_wake_on_every_primary_needs_redisson() {
    let fixture = Fixture::start("Redisson, lock");
    let (mut theirs, mut others) = (fixture.driver(), fixture.driver());
    for name in NAMES {
        let _ = done(&mut theirs, &acquire(name, Duration::ZERO));
        let error = fixture.mutex(name).try_lock().expect_err("they hold the lock");
        let busy = error.busy().expect("the lock is busy");
        let left = busy.holder.remaining.expect("it ends");
        assert!(left <= LONG && left > LONG / 2, "{name}: {left:?}");
        let ours = std::thread::scope(|scope| {
            let waiter = scope.spawn(|| (fixture.mutex(name).lock(), Instant::now()));
            eventually(LIMIT, "we listen", || fixture.listeners(&channel(name)) == 1);
            let released = Instant::now();
            let _ = done(&mut theirs, "release");
            let (guard, at) = waiter.join().expect("no panic");
            println!("{name}: we were woken in {:?}", at.saturating_duration_since(released));
            guard.expect("the peer released it")
        });

        let answer = theirs.ask(&acquire(name, Duration::ZERO));
        assert!(matches!(answer, Reply::Busy), "{name}: {answer:?}");
        others.send(&acquire(name, LIMIT));
        // Fencelock may still be subscribed, because it keeps idle subscriptions for a while.
        let before = fixture.listeners(&channel(name));
        eventually(LIMIT, "they listen", || fixture.listeners(&channel(name)) > before.min(1));
        assert_eq!(ours.release(), Released::Held);
        let answer = others.answer();
        assert!(answer.is_done(), "{name}: {answer:?}");
        let _ = done(&mut others, "release");
        let free = fixture.mutex(name).try_lock();
        assert_eq!(free.expect("the lock is free").release(), Released::Held);
    }
}

#[test]
#[ignore = "needs Java and Maven"]
fn contending_holders_never_overlap_needs_redisson() {
    const ROUNDS: usize = 100;
    let fixture = Fixture::start("Redisson, lock");
    let is_inside = AtomicBool::new(false);
    let enter = || assert!(!is_inside.swap(true, Ordering::SeqCst), "both are inside");
    let leave = || is_inside.store(false, Ordering::SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut theirs = fixture.driver();
            for _ in 0..ROUNDS {
                let _ = done(&mut theirs, &acquire("a", LIMIT));
                enter();
                leave();
                let _ = done(&mut theirs, "release");
            }
        });
        for _ in 0..ROUNDS {
            let guard = fixture.mutex("a").lock().expect("the peer releases it");
            enter();
            leave();
            assert_eq!(guard.release(), Released::Held);
        }
    });
}
