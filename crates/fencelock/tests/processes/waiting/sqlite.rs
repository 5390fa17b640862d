//! Tests waiting across processes on SQLite.

use std::time::{Duration, Instant};

use crate::{
    support::TestStore,
    waiting::child::{Child, LIMIT},
};

const PROCESSES: usize = 8;
const HOLD: Duration = Duration::from_secs(2);
const MAX_REQUESTS_PER_SECOND: f64 = 10.0;
/// A lower bound on the heartbeat interval, so a waiter that is served sooner was notified.
const HEARTBEAT: Duration = Duration::from_secs(8);

/// Counts each process's requests, both while it waits and during its hand-off.
#[test]
#[ignore = "slow"]
fn waiters_rarely_poll_and_are_notified_needs_extended() {
    let store = TestStore::sqlite();
    let mut holder = Child::start(&store.url());
    holder.lock("first", "job", "default", LIMIT);
    holder.granted("first");
    let mut children: Vec<Child> = (0..PROCESSES).map(|_| Child::start(&store.url())).collect();
    for (number, child) in children.iter_mut().enumerate() {
        child.lock("waiter", "job", "default", LIMIT);
        child.until_subscribed("job");
        assert_eq!(child.waiting("job"), u64::try_from(number + 1).expect("a small number"));
    }
    let before: Vec<u64> = children.iter_mut().map(Child::requests).collect();
    let start = Instant::now();
    std::thread::sleep(HOLD);
    let idle: Vec<u64> = children.iter_mut().map(Child::requests).collect();
    let span = start.elapsed();
    for (after, before) in idle.iter().zip(&before) {
        let per_second = (after - before) as f64 / span.as_secs_f64();
        println!("{} requests in {span:?} of waiting", after - before);
        assert!(per_second <= MAX_REQUESTS_PER_SECOND, "{per_second} requests per second");
    }
    let mut releasing = holder.release("first").0;
    let mut notified = 0;
    for (child, requests) in children.iter_mut().zip(idle) {
        let granted = child.granted("waiter");
        println!("the next process has the lock {:?} after the release", granted.after(&releasing));
        assert!(granted.after(&releasing) < HEARTBEAT);
        notified += u32::from(child.requests() == requests);
        releasing = child.release("waiter").0;
    }
    // The first waiter may have polled in between. Without notifications, all would have to.
    println!("{notified} of {PROCESSES} acquired the lock without another request");
    assert!(notified > 0);
}

#[test]
fn waiter_that_has_just_become_the_first_notices_a_killed_holder() {
    let store = TestStore::sqlite();
    let [mut holder, mut victim, mut waiter] = [(); 3].map(|()| Child::start(&store.url()));
    holder.lock("a", "job", "default", LIMIT);
    holder.granted("a");
    for (child, id) in [(&mut victim, "b"), (&mut waiter, "c")] {
        child.lock(id, "job", "default", LIMIT);
        child.until_subscribed("job");
    }

    let (releasing, _) = holder.release("a");
    victim.granted("b");
    victim.kill();

    let delay = waiter.granted("c").after(&releasing);
    assert!(delay < HEARTBEAT / 2, "{delay:?}");
}
