//! Limits retries to a failing node.
//!
//! A node that is down collects one pending release per lease, and independent retries would swamp
//! a busy client. They therefore run one at a time, with a growing pause, until the node replies.
//! Even then only a few run at once, or their backlog would make the node time out again.
//!
//! The pause doubles with each failed release, from 20 ms to 500 ms, less a random part. A reply to
//! a retry resets it.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    Clock,
    rt::{self, IgnorePoison},
};

/// The retry state of one node.
#[derive(Debug)]
pub(crate) struct Backoff {
    slots: rt::sync::Semaphore,
    turns: rt::sync::Mutex<()>,
    state: Mutex<State>,
}

impl Default for Backoff {
    fn default() -> Self {
        let slots = rt::sync::Semaphore::new(Self::MOST_AT_ONCE);
        Self { slots, turns: rt::sync::Mutex::default(), state: Mutex::default() }
    }
}

/// The right to send one retry, which is the only one if the node is failing.
type Turn<'a> = (rt::sync::SemaphorePermit<'a>, Option<rt::sync::MutexGuard<'a, ()>>);

/// Set while the node fails.
type State = Option<Failing>;

#[derive(Clone, Copy, Debug)]
struct Failing {
    pause: Duration,
    again_at: Moment,
}

impl Backoff {
    pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(20);
    pub(crate) const LONGEST_PAUSE: Duration = Duration::from_millis(500);
    const MOST_AT_ONCE: usize = 16;

    /// Waits until the node may be tried, or returns `None` at `until`. Hold the result for the
    /// duration of the request.
    pub(crate) async fn turn(&self, clock: &Clock, until: Moment) -> Option<Turn<'_>> {
        let Some(Ok(slot)) = clock.timeout_at(until, self.slots.acquire()).await else {
            return None;
        };
        if self.state().is_none() {
            return Some((slot, None));
        }

        let turn = clock.timeout_at(until, self.turns.lock()).await?;
        // An earlier retry may have succeeded.
        let Some(Failing { again_at, .. }) = *self.state() else { return Some((slot, None)) };

        clock.sleep_until(again_at.min(until)).await;
        if clock.now() >= until {
            return None;
        }
        Some((slot, Some(turn)))
    }

    /// Resets the pause after a reply.
    pub(crate) fn answered(&self) {
        *self.state() = None;
    }

    /// Lengthens the pause after a failure.
    pub(crate) fn failed(&self, now: Moment) {
        let mut state = self.state();
        let pause = match *state {
            Some(failing) => failing.pause.saturating_mul(2).min(Self::LONGEST_PAUSE),
            None => Self::FIRST_PAUSE,
        };

        let jitter = rt::jitter(pause / 4);
        let again_at = now.saturating_add(pause - jitter);
        *state = Some(Failing { pause, again_at });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can panic partway through an update.
        self.state.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use fencelock_store::ManualClock;

    use super::*;

    #[test]
    fn pause_grows_to_its_limit_and_resets_after_a_reply() {
        let (backoff, now) = (Backoff::default(), Moment::START);
        let pause = || {
            backoff.failed(now);
            backoff.state().expect("a recorded failure").pause.as_millis()
        };
        let grown: Vec<_> = (0..7).map(|_| pause()).collect();
        assert_eq!(grown, [20, 40, 80, 160, 320, 500, 500]);
        backoff.answered();
        assert!(backoff.state().is_none());
        assert_eq!(pause(), 20);
    }

    #[tokio::test]
    async fn a_healthy_node_gets_only_a_few_retries_at_once() {
        let (backoff, clock) = (Backoff::default(), Clock::Manual(ManualClock::new()));
        let mut turns = Vec::new();
        for _ in 0..100 {
            turns.extend(backoff.turn(&clock, clock.now()).await);
        }
        assert_eq!(turns.len(), Backoff::MOST_AT_ONCE);
    }

    #[tokio::test]
    async fn waiting_for_a_turn_ends_at_the_deadline() {
        let (backoff, manual) = (Backoff::default(), ManualClock::new());
        let clock = Clock::Manual(manual.clone());
        let end = manual.now().saturating_add(Duration::from_millis(1));
        let turn = backoff.turn(&clock, end).await;
        assert!(matches!(turn, Some((_, None))), "a healthy node needs no turn");
        backoff.failed(manual.now());
        let mut waiting = std::pin::pin!(backoff.turn(&clock, end));
        let early = rt::first(waiting.as_mut(), rt::yield_now()).await;
        assert!(early.is_none(), "the retry waits for the pause");
        manual.advance(Duration::from_millis(1));
        assert!(waiting.await.is_none(), "the deadline passed during the pause");
    }
}
