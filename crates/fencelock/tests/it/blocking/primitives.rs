//! Tests each blocking primitive on every store, without a runtime.

use std::time::Instant;

use fencelock::{ErrorKind, LossReason, blocking, election::Observed, sync::Part};

use crate::{
    scoped::apis::{Outcome, TTL},
    support::{BlockingPair, millis, secs},
};

#[test]
fn every_primitive_works_without_a_runtime() {
    for pair in &BlockingPair::all() {
        let (own, other) = (&pair.own, &pair.other);
        let lock = own.rwlock("shared").ttl(TTL);
        let writer = lock.write().unwrap();
        let token = writer.fencing_token().expect("the store issues fencing tokens");
        let reader = writer.downgrade().unwrap();
        assert_eq!(reader.shared_token().map(|number| number.as_u64()), Some(token.as_u64()));
        let second_reader =
            other.rwlock("shared").ttl(TTL).enqueue_read().unwrap().granted().unwrap();
        assert!(lock.try_write().unwrap_err().is_busy());
        assert_eq!(Outcome::from(second_reader.release()), Outcome::Done);
        drop(reader.leak().unwrap());
        assert!(own.danger().force_release("shared").unwrap().is_some());

        let gpus = own.semaphore("gpu", 4).ttl(TTL);
        let permit = gpus.acquire_many(3).unwrap();
        let change = gpus.set_limit(8).unwrap();
        assert_eq!((change.before, change.used), (Some(4), 3));
        assert!(gpus.try_acquire_many(2).unwrap_err().is_busy(), "its own limit still applies");
        let more = other.semaphore("gpu", 8).enqueue_many(5).unwrap().granted().unwrap();
        assert_eq!((permit.permits(), more.permits()), (3, 5));
        assert_eq!(Outcome::from(permit.release()), Outcome::Done);
        assert_eq!(Outcome::from(more.release()), Outcome::Done);

        let latch = own.latch("ready", 2);
        latch.count_down_as("one").unwrap();
        latch.count_down_as("one").unwrap();
        assert_eq!(latch.remaining().unwrap(), 1);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| other.latch("ready", 2).wait());
            latch.count_down().unwrap();
            waiting.join().unwrap().unwrap();
        });

        let barrier = |client: &blocking::Client| client.barrier("step", 2).wait().unwrap();
        let (one, two) = std::thread::scope(|scope| {
            let there = scope.spawn(|| barrier(other));
            (barrier(own), there.join().unwrap())
        });
        assert!(one.is_leader() != two.is_leader() && one.number() == two.number());

        let set = own.all_of([Part::from(own.mutex("a")), Part::from(own.reentrant("b", "me"))]);
        let guard = set.lock().unwrap();
        assert!(guard.is_valid() && guard.parts().count() == 2);
        assert!(other.mutex("a").try_lock().unwrap_err().is_busy());
        assert_eq!(Outcome::from(guard.release()), Outcome::Done);
    }
}

#[test]
fn invalid_counts_are_rejected_before_any_request() {
    let locks = blocking::connect("redis://127.0.0.1:9/").unwrap();
    let refused = [
        (locks.semaphore("job", 3).acquire_many(4).map(drop), "requested 4 permits"),
        (locks.semaphore("job", 3).acquire_many(0).map(drop), "at least 1 permit"),
        (locks.semaphore("job", 1_000_001).acquire().map(drop), "1000001"),
        (locks.semaphore("job", 3).set_limit(0).map(drop), "not 0"),
        (locks.latch("job", 1_025).count_down(), "a latch must have 1 to 1024 steps, not 1025"),
        (locks.latch("job", 0).wait(), "not 0"),
        (
            locks.barrier("job", 1_025).wait().map(drop),
            "a barrier must have 1 to 1024 parties, not 1025",
        ),
    ];
    for (answer, what) in refused {
        let error = answer.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Config);
        assert!(error.to_string().contains(what), "{error}");
    }
}

#[test]
fn elections_work_without_a_runtime() {
    use std::ops::ControlFlow;

    for pair in &BlockingPair::all() {
        let (own, other) = (pair.own.election("boss").ttl(TTL), pair.other.election("boss"));
        let mut changes = other.observe().poll_interval(std::time::Duration::from_millis(50));
        assert_eq!(changes.next().unwrap().unwrap(), Observed::Vacant);
        let leadership = own.campaign("first").unwrap();
        let Observed::Leader(leader) = changes.next().unwrap().unwrap() else {
            panic!("expected a leader")
        };
        assert_eq!((leader.info.as_str(), leader.term), ("first", leadership.term()));
        assert_eq!(Outcome::from(leadership.resign()), Outcome::Done);

        // The first term is lost, the second resigns, the third breaks.
        let mut terms = Vec::new();
        let led = own.lead("second", |leading| {
            assert!(leading.is_leader());
            terms.push(leading.term());
            match terms.len() {
                1 => {
                    pair.other.danger().force_release("boss").expect("the lock is held");
                    ControlFlow::Continue(())
                }
                2 => ControlFlow::Continue(()),
                _ => ControlFlow::Break(leading.info().to_owned()),
            }
        });
        assert_eq!(led.unwrap(), "second");
        assert!(terms.len() == 3 && terms.is_sorted_by(|one, next| one < next), "{terms:?}");
        assert!(pair.is_free("boss"));

        // Work that breaks after its leadership was lost returns the loss.
        let broke = own.lead("third", |_leading| {
            pair.other.danger().force_release("boss").expect("the lock is held");
            ControlFlow::Break(())
        });
        let reason = broke.unwrap_err().loss_reason();
        assert!(
            matches!(reason, Some(LossReason::Taken | LossReason::ExpiredAtStore)),
            "{reason:?}"
        );
    }
}

#[test]
fn next_within_returns_none_if_the_leader_does_not_change() {
    for pair in &BlockingPair::all() {
        let mut changes = pair.other.election("boss").observe().poll_interval(millis(50));
        assert_eq!(changes.next().unwrap().unwrap(), Observed::Vacant);
        let span = millis(200);

        let start = Instant::now();
        let change = changes.next_within(span);
        let waited = start.elapsed();

        assert!(change.is_none(), "{change:?}");
        assert!(waited >= span, "{waited:?}");
    }
}

#[test]
fn next_within_returns_a_new_leader_even_after_a_timeout() {
    for pair in &BlockingPair::all() {
        let mut changes = pair.other.election("boss").observe().poll_interval(millis(50));
        assert_eq!(changes.next().unwrap().unwrap(), Observed::Vacant);
        assert!(changes.next_within(millis(10)).is_none());

        let leadership = pair.own.election("boss").campaign("first").unwrap();
        let change = changes.next_within(secs(60));

        let Some(Ok(Observed::Leader(leader))) = change else {
            panic!("expected a leader, not {change:?}")
        };
        assert_eq!(leader.info, "first");
        assert_eq!(leader.term, leadership.term());
    }
}
