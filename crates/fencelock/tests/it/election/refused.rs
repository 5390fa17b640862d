//! Tests the pause after a term that was lost because its renewals were refused.

use std::{
    future::pending,
    ops::ControlFlow::{Break, Continue},
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use fencelock::{
    Error,
    election::Leading,
    store::StoreErrorKind,
    testing::{Fault, Operation},
};
use fencelock_testkit::RedisServer;

use crate::support::{Simulation, millis, poll_once, secs, until, within};

/// Fails the renewals of the first term with `kind`. Ends the loop in the second term.
async fn two_terms(
    sim: &Simulation,
    kind: StoreErrorKind,
    shutdown: impl Future,
    end_term: impl Fn(),
) -> Result<Option<()>, Error> {
    let has_led = AtomicBool::new(false);
    let work = async |leading: Leading| {
        if has_led.swap(true, Ordering::SeqCst) {
            return Break(());
        }

        sim.faulty.inject_all(Some(Fault::Fail(kind)));
        let requests = sim.faulty.calls(Operation::Renew);
        let has_retried = || sim.faulty.calls(Operation::Renew) > requests + 1;
        sim.advance_in_steps(millis(200), secs(25), "a renewal is retried", has_retried).await;
        end_term();
        sim.faulty.inject_all(None);
        sim.advance_until(secs(15), "the term ends", || !leading.is_leader()).await;
        Continue(())
    };
    sim.client.election("job").lead_until(shutdown, "a", work).await
}

/// Runs a candidate until its first term has expired, and asserts that it then leaves the lock free.
async fn assert_pauses(sim: &Simulation, mut candidate: Pin<&mut impl Future>) {
    let expired_at = sim.clock.now().saturating_add(secs(30));
    let expired = async {
        until("the term expires", || sim.clock.now() > expired_at).await;
        sim.clock.advance(secs(2));
        tokio::time::sleep(millis(200)).await;
    };
    tokio::select! {
        _ = &mut candidate => panic!("the candidate did not pause"),
        () = expired => {}
    }
    assert!(poll_once(candidate).is_none() && !sim.is_held("job"));
}

#[tokio::test]
async fn refusal_delays_the_next_campaign() {
    for kind in [StoreErrorKind::Denied, StoreErrorKind::Config] {
        let sim = Simulation::connected().await;
        let expire = || sim.clock.advance(secs(30));
        let mut candidate = pin!(two_terms(&sim, kind, pending::<()>(), expire));
        assert_pauses(&sim, candidate.as_mut()).await;

        sim.clock.advance(secs(1));
        assert_eq!(within(candidate).await.unwrap(), Some(()));
    }
}

#[tokio::test]
async fn shutdown_ends_the_pause() {
    let sim = Simulation::connected().await;
    let (stop, shutdown) = tokio::sync::oneshot::channel();
    let expire = || sim.clock.advance(secs(30));
    let mut candidate = pin!(two_terms(&sim, StoreErrorKind::Denied, shutdown, expire));
    assert_pauses(&sim, candidate.as_mut()).await;

    stop.send(()).unwrap();
    assert_eq!(within(candidate).await.unwrap(), None);
}

#[tokio::test]
async fn outage_causes_no_pause() {
    let sim = Simulation::connected().await;
    let expire = || sim.clock.advance(secs(30));
    let candidate = two_terms(&sim, StoreErrorKind::Unavailable, pending::<()>(), expire);
    assert_eq!(within(candidate).await.unwrap(), Some(()));
}

#[tokio::test]
async fn forced_release_after_a_brief_refusal_causes_no_pause() {
    let sim = Simulation::connected().await;
    let candidate = two_terms(&sim, StoreErrorKind::Denied, pending::<()>(), || sim.delete("job"));
    assert_eq!(within(candidate).await.unwrap(), Some(()));
}

#[test]
fn blocking_candidate_pauses_after_its_password_is_withdrawn() {
    let server = RedisServer::builder().acl_user("app", "on >old ~* &* +@all").start();
    let url = format!("{}?request_timeout=30s", server.url_as("app", "old"));
    let client = fencelock::blocking::connect(&url).unwrap();

    let mut lost_at: Option<Instant> = None;
    let pause = client.election("job").ttl(secs(6)).lead("a", |leading| {
        if let Some(lost_at) = lost_at {
            return Break(lost_at.elapsed());
        }

        server.cli(&["ACL", "SETUSER", "app", "<old"]);
        server.cli(&["CLIENT", "KILL", "USER", "app"]);
        assert!(leading.lost_within(secs(60)).is_some());
        server.cli(&["ACL", "SETUSER", "app", ">old"]);
        lost_at = Some(Instant::now());
        Continue(())
    });
    assert!(pause.unwrap() >= secs(2));
}
