//! A real `RedissonRedLock` and a Fencelock quorum on the same three servers.

use std::time::Duration;

use fencelock::{Released, admin::Inspection, blocking::Client};
use fencelock_interop::{
    driver::{Driver, Reply},
    peers::PEERS,
};
use fencelock_testkit::{RedisServer, eventually};
use redis::Value;

const TIMEOUT: Duration = Duration::from_secs(30);
/// `tryLock()`, with the watchdog.
const TRY_LOCK: &str = "acquire n 0 -1";
/// `tryLock(60 s, 60 s)`.
const LOCK: &str = "acquire n 60000 60000";

struct Quorum {
    java: Driver,
    rust: Client,
    servers: [RedisServer; 3],
}

/// The scenarios share one JVM, and each leaves the lock free.
#[test]
#[ignore = "needs Java and Maven"]
fn redisson_red_lock_and_fencelock_share_a_lock_needs_redisson() {
    let peer = PEERS.iter().find(|peer| peer.name == "Redisson, lock").expect("a peer");
    peer.require();
    let servers = [(); 3].map(|()| RedisServer::start());
    let urls = servers.each_ref().map(RedisServer::url);
    let others = format!("others={}", urls[1..].join(","));
    let mut java = Driver::start_with(peer, &urls[0], &[&others]);
    assert!(java.ask("as red").is_done());
    let builder = fencelock::Client::quorum_builder(urls).dialect("redisson");
    let client = builder.node_timeout(TIMEOUT).request_timeout(TIMEOUT).build();
    let rust = client.and_then(Client::new).expect("a client");

    let mut quorum = Quorum { java, rust, servers };
    for scenario in [
        Quorum::each_side_wakes_the_other,
        Quorum::java_excludes_rust_until_its_last_unlock,
        Quorum::rust_excludes_java_until_its_last_release,
        Quorum::a_java_lock_is_listed_and_can_be_forced,
    ] {
        scenario(&mut quorum);
        quorum.until_held_on(0);
    }
    quorum.a_majority_is_enough_for_both();
}

impl Quorum {
    #[track_caller]
    fn java(&mut self, command: &str) {
        let reply = self.java.ask(command);
        assert!(reply.is_done(), "{command}: {reply:?}");
    }

    fn until_held_on(&self, count: usize) {
        let has_key = |server: &&RedisServer| server.cli(&["EXISTS", "n"]) == Value::Int(1);
        eventually(TIMEOUT, "the key count", || {
            self.servers.iter().filter(has_key).count() == count
        });
    }

    fn until_subscribed(&self, server: usize) {
        let channels = || self.servers[server].cli(&["PUBSUB", "CHANNELS", "redisson_lock__*"]);
        eventually(TIMEOUT, "a subscription", || channels() != Value::Array(Vec::new()));
    }

    fn each_side_wakes_the_other(&mut self) {
        let mutex = self.rust.mutex("n").wait(TIMEOUT);
        let guard = mutex.lock().expect("a grant");
        self.until_held_on(3);
        self.java.send(LOCK);
        self.until_subscribed(0);
        assert_eq!(guard.release(), Released::Held);
        assert!(self.java.answer().is_done());

        let waiter = std::thread::spawn(move || mutex.lock().expect("a grant").release());
        self.until_subscribed(2);
        assert!(!waiter.is_finished());
        self.java("release");
        assert_eq!(waiter.join().expect("no panic"), Released::Held);
    }

    fn java_excludes_rust_until_its_last_unlock(&mut self) {
        self.java(LOCK);
        self.java(TRY_LOCK);
        let lock = self.rust.reentrant("n", "job");
        for _ in 0..2 {
            assert!(lock.try_lock().is_err_and(|error| error.is_busy()));
            self.java("release");
        }
        assert_eq!(lock.wait(TIMEOUT).lock().expect("a grant").release(), Released::Held);
    }

    fn rust_excludes_java_until_its_last_release(&mut self) {
        let lock = self.rust.reentrant("n", "job").ttl(Duration::from_secs(6));
        let holds = [(); 2].map(|()| lock.lock().expect("a grant"));
        let deadlines = holds.each_ref().map(|hold| hold.deadline());
        for (hold, deadline) in holds.into_iter().zip(deadlines) {
            eventually(TIMEOUT, "a renewal", || hold.deadline() > deadline);
            assert_eq!(self.java.ask(TRY_LOCK), Reply::Busy);
            assert_eq!(hold.release(), Released::Held);
        }
        self.java(LOCK);
        self.java("release");
    }

    fn a_java_lock_is_listed_and_can_be_forced(&mut self) {
        self.java(LOCK);
        assert!(matches!(self.rust.inspect("n"), Ok(Inspection::Held(_))));
        assert_eq!(self.rust.list(b"n").expect("a reply").len(), 1);
        for unsupported in ["isLocked", "holdcount", "force", "ttl"] {
            assert_eq!(self.java.ask(unsupported), Reply::Unsupported, "{unsupported}");
        }
        let forced = self.rust.danger().force_release("n").expect("a reply");
        assert!(forced.is_some());
        assert_eq!(self.java.ask("holding"), Reply::Expired);
    }

    fn a_majority_is_enough_for_both(&mut self) {
        self.servers[2].cli(&["HSET", "n", "stale:1", "1"]);
        self.java(TRY_LOCK);
        assert!(self.rust.mutex("n").try_lock().is_err_and(|error| error.is_busy()));
        self.java("release");
        self.servers[2].kill();
        let _guard = self.rust.mutex("n").wait(TIMEOUT).lock().expect("a grant");
        assert_eq!(self.java.ask(TRY_LOCK), Reply::Busy);
    }
}
