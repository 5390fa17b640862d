//! Tests lease transfer, chosen tokens and multi-key locks against redislock.

use std::time::Duration;

use fencelock::{LockName, Released, sync::Names, token::Token};
use fencelock_interop::{
    driver::{Driver, Reply},
    fixture::Fixture,
    peers::{PEERS, Peer},
};

const LEASE: &str = "60000";
const TTL: Duration = Duration::from_secs(60);

/// Starts a fixture for the Go library.
fn fixture() -> Fixture {
    let peer: &'static Peer = PEERS.iter().find(|peer| peer.name == "redislock").expect("a row");
    Fixture::start(peer)
}

fn done(driver: &mut Driver, command: &str) -> String {
    match driver.ask(command) {
        Reply::Done(text) => text,
        other => panic!("{command}: {other:?}"),
    }
}

/// Decodes a token that the driver reported in hex.
fn text(hex: &str) -> String {
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    String::from_utf8((0..hex.len()).step_by(2).map(byte).collect()).expect("base64")
}

fn only(name: &str) -> Names {
    Names::one(LockName::new(name).expect("a name"))
}

/// Adopting a Go lease changes its metadata, so Go can no longer renew or release it.
#[test]
#[ignore = "needs Go"]
fn go_lease_is_adopted_by_token_needs_go() {
    let fixture = fixture();
    let mut theirs = fixture.driver();
    let _ = done(&mut theirs, "with - theirs");
    let hex = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    let shown = fixture.refused("n").holder;
    assert!(shown.remaining.is_some_and(|left| left <= TTL));
    let token = Token::from_base64url(&text(&hex)).expect("a token of 16 bytes");
    let guard =
        fixture.locks().lease(only("n"), token).adopt(TTL).expect("the peer can release it");
    for late in ["extend 60000", "release"] {
        let answer = theirs.ask(late);
        assert!(matches!(answer, Reply::Expired), "{late}: {answer:?}");
    }
    assert!(guard.is_valid());
    assert_eq!(guard.release(), Released::Held);
}

/// Go takes over the lease by calling `Obtain` with the same token and new metadata.
#[test]
#[ignore = "needs Go"]
fn go_adopts_a_fencelock_lease_needs_go() {
    let fixture = fixture();
    let mut theirs = fixture.driver();
    let guard = fixture.mutex("n", TTL).lock().expect("it is free");
    let ticket = guard.detach().expect("Fencelock can release it");
    assert!(matches!(theirs.ask(&format!("acquire n {LEASE} 0")), Reply::Busy));
    let _ = done(&mut theirs, &format!("with {} theirs", ticket.token().reveal_base64url()));
    let _ = done(&mut theirs, &format!("acquire n {LEASE} 0"));
    let _ = done(&mut theirs, "extend 60000");
    let _ = done(&mut theirs, "release");
    drop(fixture.mutex("n", TTL).try_lock().expect("the lock is free"));
}

#[test]
#[ignore = "needs Go"]
fn key_sets_are_atomic_for_both_needs_go() {
    let fixture = fixture();
    let mut theirs = fixture.driver();
    let set = || fixture.locks().mutexes(["a", "b"]).ttl(TTL);
    let _ = done(&mut theirs, &format!("acquire b,c {LEASE} 0"));
    let _ = fixture.refused("c");
    assert!(set().try_lock().is_err_and(|error| error.is_busy()));
    let a = fixture.mutex("a", TTL).try_lock().expect("it is free");
    assert_eq!(a.release(), Released::Held);
    let _ = done(&mut theirs, "release");
    let guard = set().lock().expect("all are free");
    assert!(matches!(theirs.ask(&format!("acquire b,c {LEASE} 0")), Reply::Busy));
    let c = fixture.mutex("c", TTL).try_lock().expect("it is free");
    assert_eq!((c.release(), guard.release()), (Released::Held, Released::Held));
    let _ = done(&mut theirs, &format!("acquire b,c {LEASE} 0"));
}

fn worker(fixture: &Fixture, names: &str, token: &str) -> fencelock::blocking::Mutex {
    fixture.locks().mutexes(names.split(',')).ttl(TTL).chosen_token(token.parse().expect("a token"))
}

#[test]
#[ignore = "needs Go"]
fn chosen_token_retakes_a_go_lock_needs_go() {
    let fixture = fixture();
    let mut go = fixture.driver();
    for (names, token) in [("n", "w"), ("a,b", &"long".repeat(256))] {
        done(&mut go, &format!("with {token} go"));
        done(&mut go, &format!("acquire {names} 3600000 0"));
        let take = |token| worker(&fixture, names, token).try_lock();
        assert!(take("other").is_err_and(|error| error.is_busy()));
        let guard = take(token).expect("the token matches");
        for late in ["ttl", "extend 60000", "release"] {
            assert_eq!(go.ask(late), Reply::Expired, "{late}");
        }
        assert!(guard.ttl().expect("a reply").is_some_and(|left| left <= TTL));
        assert_eq!(guard.release(), Released::Held);
    }
}

#[test]
#[ignore = "needs Go"]
fn guard_does_not_release_a_lock_retaken_by_go_needs_go() {
    let fixture = fixture();
    let mut go = fixture.driver();
    for names in ["n", "a,b"] {
        let mutex = worker(&fixture, names, "w");
        // With empty metadata our value is a prefix of Go's.
        for mutex in [mutex.clone(), mutex.raw_metadata("")] {
            let guard = mutex.lock().expect("it is free");
            let acquire = format!("acquire {names} {LEASE} 0");
            done(&mut go, "with other go");
            assert_eq!(go.ask(&acquire), Reply::Busy);
            done(&mut go, "with w go");
            done(&mut go, &acquire);
            assert!(guard.refresh(TTL).expect_err("Go holds it").is_lost());
            assert_eq!(guard.release(), Released::Taken);
            done(&mut go, "release");
        }
    }
}

#[test]
#[ignore = "needs Go"]
fn raw_metadata_produces_the_same_value_as_go_needs_go() {
    let fixture = fixture();
    let mut go = fixture.driver();
    done(&mut go, "with w same");
    done(&mut go, &format!("acquire n {LEASE} 0"));
    let guard =
        worker(&fixture, "n", "w").raw_metadata("same").lock().expect("the lock is retaken");
    done(&mut go, "release");
    assert!(!guard.is_owned().expect("a reply"));
}
