//! A FIFO queue of callers waiting for a connection or a slot map.
//!
//! All callers are woken together once a connection exists. Waking them one by one would add a
//! delay per caller while new callers kept joining, so the queue would never drain under load.
//!
//! An application may keep a future without polling it. The callers behind such an entry remove it
//! once it has ignored a wakeup for a whole [`SWEEP`]. An entry that is merely waiting for the
//! server keeps its position.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::rt::{self, IgnorePoison};
use futures_util::task::AtomicWaker;

/// How often waiting callers look for entries that are no longer polled.
const SWEEP: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct ConnectQueue {
    state: Mutex<State>,
    /// The queue's length, readable without the lock.
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct State {
    /// The waiters, in ascending order of their numbers.
    waiters: VecDeque<Waiter>,
    last_number: u64,
    next_sweep: Moment,
}

#[derive(Debug)]
struct Waiter {
    number: u64,
    relay: Arc<Relay>,
    /// Whether the caller has looked for its turn since it was last woken for it.
    is_parked: bool,
}

/// Forwards wakeups to a caller, and records whether it has been polled since.
#[derive(Debug, Default)]
struct Relay {
    caller: AtomicWaker,
    stage: AtomicU8,
}

impl Relay {
    const POLLED: u8 = 0;
    const WOKEN: u8 = 1;
    /// A sweep found the caller woken. Requiring two sweeps tolerates a pause of the whole process.
    const LATE: u8 = 2;

    /// Moves on from the stage `from`, and returns the previous stage.
    fn advance(&self, from: u8) -> u8 {
        match self.stage.compare_exchange(from, from + 1, Ordering::AcqRel, Ordering::Acquire) {
            Ok(previous) | Err(previous) => previous,
        }
    }
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.advance(Self::POLLED);
        self.caller.wake();
    }
}

/// A queue entry. Dropping it wakes the next waiter.
#[derive(Debug)]
pub(crate) struct Entry<'a> {
    queue: &'a ConnectQueue,
    number: u64,
    relay: Arc<Relay>,
    /// Whether to wake all waiters on drop.
    is_open: bool,
}

impl ConnectQueue {
    /// Returns whether no caller is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// Joins the queue on the first poll and waits to reach its head.
    pub(crate) async fn enter(&self) -> Entry<'_> {
        let entry = self.join();
        let turn = async {
            loop {
                let reached_head =
                    rt::first(poll_fn(|_| entry.poll_turn()), rt::sleep(SWEEP)).await;
                if reached_head.is_some() {
                    break;
                }
                self.sweep(rt::boottime_now());
            }
        };

        entry.hold(turn).await;
        entry
    }

    fn join(&self) -> Entry<'_> {
        self.change(false, |state| {
            state.last_number += 1;
            let number = state.last_number;
            let relay = Arc::<Relay>::default();
            state.waiters.push_back(Waiter { number, relay: Arc::clone(&relay), is_parked: false });
            Entry { queue: self, number, relay, is_open: false }
        })
    }

    /// Removes the entries that have ignored a wakeup since the previous sweep.
    fn sweep(&self, now: Moment) {
        self.change(false, |state| {
            if now >= state.next_sweep {
                state.next_sweep = now.saturating_add(SWEEP);
                state.waiters.retain(|waiter| {
                    let previous_stage = waiter.relay.advance(Relay::WOKEN);
                    previous_stage != Relay::LATE
                });
            }
        });
    }

    /// Changes the queue, and then wakes its head, or all waiters if `is_open`.
    fn change<T>(&self, is_open: bool, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        self.count.store(state.waiters.len(), Ordering::Release);

        let admitted = if is_open { usize::MAX } else { 1 };
        let mut unparked = Vec::new();
        for waiter in state.waiters.iter_mut().take(admitted) {
            if waiter.is_parked {
                waiter.is_parked = false;
                unparked.push(Arc::clone(&waiter.relay));
            }
        }
        drop(state);

        for relay in unparked {
            relay.wake();
        }
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can panic and leave the state inconsistent.
        self.state.lock().ignore_poison()
    }
}

impl State {
    fn position(&self, number: u64) -> Option<usize> {
        self.waiters.binary_search_by_key(&number, |waiter| waiter.number).ok()
    }
}

impl Entry<'_> {
    /// Awaits `future` while the queue watches that the caller is still polled. The owner of an
    /// entry must await everything through this method.
    pub(crate) async fn hold<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        let waker = Waker::from(Arc::clone(&self.relay));

        poll_fn(|context| {
            self.relay.caller.register(context.waker());
            self.relay.stage.store(Relay::POLLED, Ordering::Release);
            future.as_mut().poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Leaves the queue and wakes all waiters, because they can now proceed.
    pub(crate) fn open(mut self) {
        self.is_open = true;
    }

    /// Completes at the head of the queue, or once a sweep has removed this entry.
    fn poll_turn(&self) -> Poll<()> {
        let mut state = self.queue.state();
        match state.position(self.number) {
            Some(0) | None => Poll::Ready(()),
            Some(index) => {
                state.waiters[index].is_parked = true;
                Poll::Pending
            }
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.queue.change(self.is_open, |state| {
            let index = state.position(self.number)?;
            state.waiters.remove(index)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test]
    async fn opening_wakes_all_callers_and_keeps_their_order() {
        let queue = ConnectQueue::default();
        let woken: [Arc<Count>; 4] = Default::default();
        let wakers = woken.clone().map(Waker::from);
        let mut waits = [(); 4].map(|()| Box::pin(queue.enter()));
        let mut poll =
            |who: usize| waits[who].as_mut().poll(&mut Context::from_waker(&wakers[who]));
        assert!(queue.is_empty(), "no caller has been polled");
        let Poll::Ready(first) = poll(0) else { panic!("the queue is not empty") };
        assert!(poll(1).is_pending() && poll(2).is_pending() && poll(3).is_pending());
        first.open();
        assert_eq!(woken.each_ref().map(|count| count.0.load(Ordering::SeqCst)), [0, 1, 1, 1]);
        assert!(poll(2).is_pending(), "the second caller is ahead");
        let Poll::Ready(second) = poll(1) else { panic!("not at the head") };
        assert_eq!(woken[2].0.load(Ordering::SeqCst), 1);
        drop(second);
        assert_eq!(woken[2].0.load(Ordering::SeqCst), 2, "the third caller is woken again");
        let Poll::Ready(third) = poll(2) else { panic!("not at the head") };
        let Poll::Ready(fourth) = ({
            drop(third);
            poll(3)
        }) else {
            panic!("not at the head")
        };
        drop(fourth);
        assert!(queue.is_empty());
    }

    #[tokio::test]
    async fn cancelled_caller_does_not_block_the_queue() {
        let queue = ConnectQueue::default();
        let woken = Arc::<Count>::default();
        let waker = Waker::from(Arc::clone(&woken));
        let context = &mut Context::from_waker(&waker);
        let mut last = pin!(queue.enter());
        let first = {
            let mut first = pin!(queue.enter());
            let Poll::Ready(entry) = first.as_mut().poll(context) else {
                panic!("the queue is not empty")
            };
            entry
        };
        {
            let mut second = pin!(queue.enter());
            assert!(second.as_mut().poll(context).is_pending());
            assert!(last.as_mut().poll(context).is_pending());
        }
        assert_eq!(woken.0.load(Ordering::SeqCst), 0);
        drop(first);
        assert_eq!(woken.0.load(Ordering::SeqCst), 1);
        assert!(last.as_mut().poll(context).is_ready());
    }

    #[tokio::test]
    async fn only_a_head_that_ignores_a_wakeup_is_removed() {
        let queue = ConnectQueue::default();
        let (reply, received) = rt::sync::oneshot::channel();
        let head = queue.enter().await;
        let (mut waiting, mut next) = (pin!(head.hold(received)), pin!(queue.enter()));
        assert!(rt::once(waiting.as_mut()).await.is_none());
        let mut rounds = 0;
        let mut is_next = || {
            rounds += 1;
            queue.sweep(Moment::START.saturating_add(SWEEP * rounds));
            next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        assert_eq!([is_next(), is_next(), is_next()], [false; 3]);
        reply.send(()).expect("the head is waiting");
        assert_eq!([is_next(), is_next()], [false, true]);
    }
}
