//! Tests the manual and system clocks.

use std::{
    pin::pin,
    sync::{Arc, mpsc},
    task::{Context, Wake, Waker},
    time::Duration,
};

use fencelock_store::{Clock, ManualClock, core::Moment, rt};

use crate::support::{SECOND, poll};

#[test]
fn manual_clock_moves_only_when_advanced() {
    let clock = ManualClock::new();
    let start = clock.now();
    assert!(start > Moment::START, "the clock must leave room for earlier moments");
    assert_eq!(clock.now(), start);
    clock.clone().advance(SECOND);
    assert_eq!(clock.now(), start.saturating_add(SECOND));
    assert_eq!(Clock::Manual(clock.clone()).now(), clock.now());
}

#[test]
fn sleep_ends_exactly_at_its_deadline() {
    let manual = ManualClock::new();
    let clock = Clock::Manual(manual.clone());
    let mut sleep = pin!(clock.sleep_until(manual.now().saturating_add(SECOND)));
    assert!(poll(&mut sleep).is_none());
    manual.advance(SECOND - Duration::from_nanos(1));
    assert!(poll(&mut sleep).is_none());
    manual.advance(Duration::from_nanos(1));
    assert!(poll(&mut sleep).is_some());
}

#[test]
fn advance_wakes_a_sleeper_on_another_thread() {
    let manual = ManualClock::new();
    let clock = Clock::Manual(manual.clone());
    let moment = manual.now().saturating_add(SECOND);
    let sleeper = std::thread::spawn(move || rt::block_on(clock.sleep_until(moment)));
    // The thread must wake whether or not it is already asleep.
    manual.advance(SECOND);
    sleeper.join().expect("the sleeper does not panic");
}

#[test]
fn past_deadline_does_not_wait() {
    let manual = Clock::Manual(ManualClock::new());
    for clock in [manual, Clock::Monotonic, Clock::Boottime] {
        rt::block_on(clock.sleep_until(clock.now()));
        rt::block_on(clock.sleep_until(Moment::START));
    }
}

#[test]
fn until_cancels_a_future_at_its_deadline() {
    let manual = ManualClock::new();
    let clock = Clock::Manual(manual.clone());
    let later = manual.now().saturating_add(SECOND);
    assert_eq!(rt::block_on(clock.timeout_at(later, async { 7 })), Some(7));
    let mut endless = pin!(clock.timeout_at(later, std::future::pending::<()>()));
    assert!(poll(&mut endless).is_none());
    manual.advance(SECOND);
    assert!(poll(&mut endless).is_some());
    for clock in [Clock::Monotonic, Clock::Boottime] {
        let now = clock.now();
        assert_eq!(rt::block_on(clock.timeout_at(now, std::future::pending::<()>())), None);
        assert_eq!(rt::block_on(clock.timeout_at(Moment::NEVER, async { 7 })), Some(7));
    }
}

#[test]
fn system_clocks_are_monotonic() {
    for clock in [Clock::Monotonic, Clock::Boottime] {
        let mut last = clock.now();
        for _ in 0..1_000 {
            let now = clock.now();
            assert!(now >= last);
            last = now;
        }
    }
}

struct Bell(mpsc::Sender<()>);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let _ended = self.0.send(());
    }
}

/// Timers stop while the system sleeps, so only this lets the keeper notice a lease's end soon after.
#[test]
fn long_sleep_wakes_early_to_read_the_clock() {
    let clock = Clock::Boottime;
    let mut sleep = pin!(clock.sleep_until(clock.now().saturating_add(SECOND * 3_600)));
    let (bell, rung) = mpsc::channel();
    let waker = Waker::from(Arc::new(Bell(bell)));

    let first_poll = sleep.as_mut().poll(&mut Context::from_waker(&waker));

    assert!(first_poll.is_pending());
    rung.recv_timeout(SECOND * 30).expect("the sleep wakes its task");
}
