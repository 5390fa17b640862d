//! Tests re-entry, fencing tokens, semaphores, multi-locks, latches and readers against Redisson.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use fencelock::{Released, admin::Inspection};
use fencelock_interop::{
    driver::{Driver, Reply},
    fixture::Fixture,
    peers::{PEERS, Peer},
};
use fencelock_testkit::eventually;

const LEASE: &str = "60000";

/// Starts a fixture for one of Redisson's lock types.
fn fixture(name: &str) -> Fixture {
    let peer: &'static Peer = PEERS.iter().find(|peer| peer.name == name).expect("a row");
    Fixture::start(peer)
}

fn done(driver: &mut Driver, command: &str) -> String {
    match driver.ask(command) {
        Reply::Done(text) => text,
        other => panic!("{command}: {other:?}"),
    }
}

fn is_free(fixture: &Fixture, name: &str) -> bool {
    match fixture.mutex(name, Duration::from_secs(60)).try_lock() {
        Ok(guard) => {
            assert_eq!(guard.release(), Released::Held);
            true
        }
        Err(error) if error.is_busy() => false,
        Err(error) => panic!("the attempt failed: {error}"),
    }
}

#[test]
#[ignore = "needs Java and Maven"]
fn java_reentry_needs_two_releases_needs_redisson() {
    let fixture = fixture("Redisson, lock");
    let mut theirs = fixture.driver();
    for _ in 0..2 {
        let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    }
    assert!(!is_free(&fixture, "n"));
    let Inspection::Held(holder) = fixture.locks().inspect("n").expect("the server answers") else {
        panic!("they hold it");
    };
    assert_eq!(holder.sharing.map(|sharing| sharing.holders), Some(2));
    let _ = done(&mut theirs, "release");
    assert!(!is_free(&fixture, "n"));
    let _ = done(&mut theirs, "release");
    assert!(is_free(&fixture, "n"));
}

#[test]
#[ignore = "needs Java and Maven"]
fn rust_reentry_excludes_java_until_the_last_release_needs_redisson() {
    let fixture = fixture("Redisson, lock");
    let mut theirs = fixture.driver();
    let lock = fixture.locks().reentrant("n", "order 42").ttl(Duration::from_secs(60));
    let holds = [(); 2].map(|()| lock.lock().expect("Fencelock holds it"));
    for hold in holds {
        let answer = theirs.ask(&format!("acquire n {LEASE} 0"));
        assert!(matches!(answer, Reply::Busy), "{answer:?}");
        assert_eq!(hold.release(), Released::Held);
    }
    let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    let _ = done(&mut theirs, "release");
}

#[test]
#[ignore = "needs Java and Maven"]
fn fencing_tokens_increase_across_libraries_needs_redisson() {
    let fixture = fixture("Redisson, fenced lock");
    let mut theirs = fixture.driver();
    let ours = || {
        let guard = fixture.mutex("n", Duration::from_secs(60)).lock().expect("it is free");
        let token = guard.fencing_token().expect("it is fenced").as_u64();
        assert_eq!(guard.release(), Released::Held);
        token
    };
    for round in 0..3 {
        assert_eq!(ours(), 2 * round + 1);
        let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
        let reply = done(&mut theirs, "token");
        assert!(reply.contains(&(2 * round + 2).to_string()), "round {round}: {reply}");
        let _ = done(&mut theirs, "release");
    }
}

const fn semaphore(name: &'static str, kind: &'static str, dialect: &'static str) -> Peer {
    Peer {
        name,
        folder: "redisson",
        kind,
        language: "Java",
        dialect,
        prefix: None,
        key: "NAME",
        wait_ms: 20_000,
        in_small: true,
    }
}

static PERMITS: Peer = semaphore("Redisson, permits", "permits", "redisson-permits");
static SEMAPHORE: Peer = semaphore("Redisson, semaphore", "semaphore", "redisson-semaphore");

#[test]
#[ignore = "needs Java and Maven"]
fn expiring_permits_are_shared_needs_redisson() {
    assert_permits_are_shared(&PERMITS);
}

#[test]
#[ignore = "needs Java and Maven"]
fn non_expiring_permits_are_shared_needs_redisson() {
    assert_permits_are_shared(&SEMAPHORE);
}

fn assert_permits_are_shared(peer: &'static Peer) {
    let fixture = Fixture::start(peer);
    let mut theirs = fixture.driver();
    let permits = fixture.locks().semaphore("n", 2).ttl(Duration::from_secs(60));
    // The first client sets the number of permits.
    let ours = permits.acquire().expect("two are free");
    let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    assert!(permits.try_acquire().is_err_and(|error| error.is_busy()));
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| permits.acquire().expect("one becomes free"));
        eventually(Duration::from_secs(60), "the Fencelock waiter is subscribed", || {
            fixture.subscribers("redisson_sc:{n}") == 1
        });
        let _ = done(&mut theirs, "release");
        assert_eq!(waiter.join().expect("no panic").release(), Released::Held);
    });
    let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    let mut second = fixture.driver();
    second.send(&format!("acquire n {LEASE} 20000"));
    eventually(Duration::from_secs(60), "the peer's waiter is subscribed", || {
        fixture.subscribers("redisson_sc:{n}") == 2
    });
    assert_eq!(ours.release(), Released::Held);
    assert!(second.answer().is_done(), "Fencelock's lock was released");
}

static MULTI: Peer =
    Peer { in_small: true, ..semaphore("Redisson, multi-lock", "multi", "redisson") };

/// A Redisson multi-lock and a Fencelock lock on several names exclude and wake each other.
#[test]
#[ignore = "needs Java and Maven"]
fn multi_lock_is_atomic_for_both_needs_redisson() {
    let fixture = Fixture::start(&MULTI);
    let mut theirs = fixture.driver();
    let set = || fixture.locks().mutexes(["a", "b"]).ttl(Duration::from_secs(60));
    let _ = done(&mut theirs, &format!("acquire b,c {LEASE} 0"));
    let _ = fixture.refused("c");
    assert!(set().try_lock().is_err_and(|error| error.is_busy()));
    assert!(is_free(&fixture, "a"), "a refused set holds no keys");
    let _ = done(&mut theirs, "release");

    let guard = set().lock().expect("all are free");
    assert!(matches!(theirs.ask(&format!("acquire b,c {LEASE} 0")), Reply::Busy));
    assert!(is_free(&fixture, "c"), "the peer's refused set holds no keys");
    theirs.send(&format!("acquire b,c {LEASE} 20000"));
    eventually(Duration::from_secs(60), "the peer's waiter is subscribed", || {
        fixture.subscribers("redisson_lock__channel:{b}") == 1
    });
    assert_eq!(guard.release(), Released::Held);
    assert!(theirs.answer().is_done(), "Fencelock's lock was released");
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| set().lock().expect("the peer's lock is released"));
        eventually(Duration::from_secs(60), "the Fencelock waiter is subscribed", || {
            fixture.subscribers("redisson_lock__channel:{b}") == 1
        });
        let _ = done(&mut theirs, "release");
        assert_eq!(waiter.join().expect("no panic").release(), Released::Held);
    });
}

/// Both libraries contend for overlapping sets of names and never hold them at the same time.
#[test]
#[ignore = "needs Java and Maven"]
fn contending_sets_never_overlap_needs_redisson() {
    const ROUNDS: usize = 50;
    let fixture = Fixture::start(&MULTI);
    let is_inside = AtomicBool::new(false);
    let visit = || {
        assert!(!is_inside.swap(true, Ordering::SeqCst), "both are inside");
        is_inside.store(false, Ordering::SeqCst);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut theirs = fixture.driver();
            for _ in 0..ROUNDS {
                let _ = done(&mut theirs, &format!("acquire c,b {LEASE} 60000"));
                visit();
                let _ = done(&mut theirs, "release");
            }
        });
        for _ in 0..ROUNDS {
            let set = fixture.locks().mutexes(["a", "b", "c"]).ttl(Duration::from_secs(60));
            let guard = set.lock().expect("the peer's lock is released");
            visit();
            assert_eq!(guard.release(), Released::Held);
        }
    });
}

static LATCH: Peer = semaphore("Redisson, latch", "latch", "redisson-latch");

/// Either library can create the latch or count it down, and opening it wakes the waiters of both.
#[test]
#[ignore = "needs Java and Maven"]
fn latch_is_shared_needs_redisson() {
    const LIMIT: Duration = Duration::from_secs(60);
    let fixture = Fixture::start(&LATCH);
    let (mut theirs, mut others) = (fixture.driver(), fixture.driver());
    for driver in [&mut theirs, &mut others] {
        let _ = done(driver, "name n");
    }
    let ours = || fixture.locks().latch("n", 3).wait_limit(LIMIT);
    for they_set_it_up in [true, false] {
        if they_set_it_up {
            let _ = done(&mut theirs, "count 3");
            assert!(!ours().set_up().expect("the server replies"), "the latch was closed");
        } else {
            assert!(ours().set_up().expect("the server replies"));
            assert!(matches!(theirs.ask("count 3"), Reply::Busy));
        }
        assert_eq!(ours().remaining().expect("the server replies"), 3);
        others.send("await 60000");
        std::thread::scope(|scope| {
            let waiter = scope.spawn(|| ours().wait());
            eventually(LIMIT, "both libraries are subscribed", || {
                fixture.subscribers("redisson_countdownlatch__channel__{n}") == 2
            });
            ours().count_down_as("one").expect("it is counted");
            ours().count_down_as("one").expect("once");
            let _ = done(&mut theirs, "countdown");
            assert_eq!(ours().remaining().expect("the server replies"), 1);
            assert_eq!(done(&mut theirs, "get"), "1");
            if they_set_it_up {
                let _ = done(&mut theirs, "countdown");
            } else {
                ours().count_down().expect("it is counted");
            }
            waiter.join().expect("no panic").expect("it is open");
        });
        assert!(others.answer().is_done(), "the latch is open for the peer");
        assert_eq!(ours().remaining().expect("the server replies"), 0);
        ours().wait().expect("it stays open");
    }
}

/// When Redisson releases a read lock, it deletes the hash unless it finds another reader's lease.
#[test]
#[ignore = "needs Java and Maven"]
fn java_reader_release_keeps_the_rust_reader_needs_redisson() {
    let fixture = fixture("Redisson, write lock");
    let (mut theirs, mut others) = (fixture.driver(), fixture.driver());
    let lock = fixture.locks().rwlock("n").ttl(Duration::from_secs(60));
    let _ = done(&mut theirs, "as read");
    let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    let guard = lock.read().expect("the peer also holds a read lock");
    assert!(lock.try_write().is_err_and(|error| error.is_busy()));
    let _ = done(&mut theirs, "release");
    let answer = others.ask(&format!("acquire n {LEASE} 0"));
    assert!(matches!(answer, Reply::Busy), "we read: {answer:?}");
    assert_eq!(guard.release(), Released::Held);
    let _ = done(&mut others, &format!("acquire n {LEASE} 0"));
    assert!(lock.try_read().is_err_and(|error| error.is_busy()), "the peer holds the write lock");
    let _ = done(&mut others, "release");
    drop(lock.try_read().expect("the lock is free"));
}
