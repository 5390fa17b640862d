//! A FIFO semaphore that a stalled task cannot block.
//!
//! ```text
//!   waiting --a slot is free--> admitted --its task runs--> running --handle dropped--> gone
//!      ^                           |                           |
//!      +---- when polled again ----+   (stalled: the slot is reclaimed)
//! ```
//!
//! A task stalls if its runtime is blocked or its future is kept but not polled. While others wait,
//! the [`StallMonitor`](super::stalls::StallMonitor) wakes every task that has a slot, and reclaims
//! the slots of those that have not run by a later check. Gates only pace and order requests, so
//! exclusion never depends on them.
//!
//! # Invariants
//!
//! - No slot stays free while the first waiter fits, and each lane admits its tasks in order.
//! - A task whose slot was reclaimed keeps running, so every capacity is a soft limit.
//! - A baton is taken, passed or dropped exactly once, and is never dropped under the mutex.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Poll, Waker},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    Clock,
    rt::{self, IgnorePoison},
};

use super::stalls::{self, Host, Monitored};
use crate::types::sync::{Mutex, MutexGuard};

/// Roll calls wake at most this many tasks per check on average. On a starved machine every task
/// looks stalled, and waking a long queue each time would starve it further.
const WAKEUPS_PER_CHECK: usize = 500;

/// Decides how many tasks a gate admits.
pub(crate) trait Policy: Send + 'static {
    /// Describes a waiting task.
    type Waiter: Clone + Send;
    /// A value that one task can pass to the next together with its slot.
    type Baton: Send;
    /// Whether a task is admitted only after the previous one has started. Otherwise tasks are
    /// woken in order, but a multi-threaded runtime may run them in another.
    const ORDERED: bool;
    /// How long a woken task may take to run in [`SlotHandle::keep_during`] before it has stalled.
    const PATIENCE: Duration = stalls::INTERVAL;
    /// How long a task keeps its slot outside `keep_during`, counted from the first check.
    const LONGEST_HOLD: Duration = stalls::INTERVAL;

    /// Returns the number of slots, as seen by `waiter`.
    fn capacity(&self, waiter: &Self::Waiter) -> usize;

    fn lane(_waiter: &Self::Waiter) -> Lane {
        Lane::Normal
    }
}

/// Which of a gate's queues a task joins. The first three take turns, so that none can starve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Normal,
    Express,
    Background,
    /// Is served first, and does not count the slots of the other lanes against its capacity.
    Priority,
}

pub(crate) struct Gate<P: Policy> {
    process: u32,
    state: Mutex<State<P>>,
}

struct State<P: Policy> {
    policy: P,
    handles: u64,
    /// The waiters of each lane, by handle number.
    lanes: [BTreeMap<u64, (P::Waiter, Waker)>; 4],
    next_lane: usize,
    slots: BTreeMap<u64, Slot<P::Baton>>,
    /// How many of them belong to the priority lane.
    priority_slots: usize,
    /// The last admitted handle, until it has started. A newcomer must not run before it.
    starting: Option<u64>,
    is_monitored: bool,
    /// Whether a task joined, or rejoined after a roll call, since the last check.
    joined: bool,
    rejoined: bool,
    /// The number of checks until another roll call is allowed.
    cooldown: usize,
}

struct Slot<B> {
    lane: Lane,
    waker: Option<Waker>,
    baton: Option<B>,
    /// Whether the task has noticed its admission.
    is_running: bool,
    /// Whether the task is waiting in `keep_during`.
    is_pending: bool,
    /// The number of checks since the task last ran.
    missed: u32,
}

impl<B> Slot<B> {
    fn is_overdue<P: Policy>(&self) -> bool {
        let limit = if !self.is_running {
            stalls::INTERVAL
        } else if self.is_pending {
            P::PATIENCE
        } else {
            P::LONGEST_HOLD
        };
        let idle_for = stalls::INTERVAL * self.missed;
        idle_for >= limit
    }
}

/// A position in a gate's queue, and then a slot. Dropping it admits the next task.
pub(crate) struct SlotHandle<P: Policy> {
    gate: Arc<Gate<P>>,
    number: u64,
}

impl<P: Policy> Gate<P> {
    pub(crate) fn new(policy: P) -> Arc<Self> {
        let state = State {
            policy,
            handles: 0,
            lanes: Default::default(),
            next_lane: 0,
            slots: BTreeMap::new(),
            priority_slots: 0,
            starting: None,
            is_monitored: false,
            joined: false,
            rejoined: false,
            cooldown: 0,
        };
        Arc::new(Self { process: rt::process_id(), state: Mutex::new(state) })
    }

    /// Takes a slot if one is free and no task waits. Otherwise returns a handle for
    /// [`SlotHandle::admitted`] as the error.
    pub(crate) fn try_enter(
        self: Arc<Self>,
        waiter: &P::Waiter,
    ) -> Result<SlotHandle<P>, SlotHandle<P>> {
        let mut state = self.state();
        state.handles += 1;
        let number = state.handles;
        let is_free = state.enter_if_free(number, waiter);
        drop(state);

        let handle = SlotHandle { gate: self, number };
        if is_free { Ok(handle) } else { Err(handle) }
    }

    /// Reads or changes the policy, which is also given the number of waiting tasks.
    pub(crate) fn update<T>(&self, update: impl FnOnce(&mut P, usize) -> T) -> T {
        self.change(|state| {
            let waiting = state.waiting();
            update(&mut state.policy, waiting)
        })
    }

    /// Applies `change`, then admits the tasks that fit. They are woken with no mutex held.
    fn change<T>(&self, change: impl FnOnce(&mut State<P>) -> T) -> T {
        let mut state = self.state();
        let result = change(&mut state);
        if state.waiting() == 0 {
            return result;
        }

        let mut admitted = Vec::new();
        while let Some(waker) = state.admit_next() {
            admitted.push(waker);
        }
        drop(state);

        for waker in admitted {
            waker.wake();
        }
        result
    }

    fn state(&self) -> MutexGuard<'_, State<P>> {
        self.state.lock().ignore_poison()
    }

    /// Returns `true` in a forked child, where a thread of the parent may have held the mutex.
    pub(crate) fn is_forked(&self) -> bool {
        self.process != rt::process_id()
    }
}

impl<P: Policy> State<P> {
    fn waiting(&self) -> usize {
        self.lanes.iter().map(BTreeMap::len).sum()
    }

    fn has_room(&self, waiter: &P::Waiter) -> bool {
        if P::ORDERED && self.starting.is_some() {
            return false;
        }

        let is_priority = P::lane(waiter) == Lane::Priority;
        let used = if is_priority { self.priority_slots } else { self.slots.len() };
        used < self.policy.capacity(waiter)
    }

    fn enter_if_free(&mut self, number: u64, waiter: &P::Waiter) -> bool {
        let lane = P::lane(waiter);
        let is_first = match lane {
            Lane::Priority => self.lanes[lane as usize].is_empty(),
            _ => self.waiting() == 0 && self.starting.is_none(),
        };

        let is_free = is_first && self.has_room(waiter);
        if is_free {
            let slot = self.occupy(number, lane);
            slot.is_running = true;
        }
        is_free
    }

    /// Returns the index of the lane whose turn it is, or `None` if no task waits.
    fn lane_to_serve(&self) -> Option<usize> {
        let priority = Lane::Priority as usize;
        if !self.lanes[priority].is_empty() {
            return Some(priority);
        }

        let rest_of_round = self.next_lane..priority;
        let next_round = 0..priority;
        let mut rotation = rest_of_round.chain(next_round);
        rotation.find(|&lane| !self.lanes[lane].is_empty())
    }

    fn admit_next(&mut self) -> Option<Waker> {
        let lane = self.lane_to_serve()?;
        let (_, (waiter, _)) = self.lanes[lane].first_key_value()?;
        if !self.has_room(waiter) {
            return None;
        }

        let (number, (waiter, waker)) = self.lanes[lane].pop_first()?;
        if lane != Lane::Priority as usize {
            self.next_lane = lane + 1;
        }
        self.occupy(number, P::lane(&waiter));
        self.starting = Some(number);
        Some(waker)
    }

    fn occupy(&mut self, number: u64, lane: Lane) -> &mut Slot<P::Baton> {
        if lane == Lane::Priority {
            self.priority_slots += 1;
        }

        let slot = Slot {
            lane,
            waker: None,
            baton: None,
            is_running: false,
            is_pending: false,
            missed: 0,
        };
        self.slots.entry(number).or_insert(slot)
    }

    fn free(&mut self, number: u64) -> Option<Slot<P::Baton>> {
        self.clear_starting(number);

        let slot = self.slots.remove(&number)?;
        if slot.lane == Lane::Priority {
            self.priority_slots -= 1;
        }
        Some(slot)
    }

    /// Stops holding newcomers back for this handle.
    fn clear_starting(&mut self, number: u64) {
        if self.starting == Some(number) {
            self.starting = None;
        }
    }

    /// Frees the slots of stalled tasks, and returns them for the caller to drop.
    fn reclaim_stalled(&mut self) -> Vec<Slot<P::Baton>> {
        let mut overdue = Vec::new();
        for (&number, slot) in &self.slots {
            if slot.is_overdue::<P>() {
                overdue.push(number);
            }
        }

        let mut stalled = Vec::new();
        for number in overdue {
            if let Some(slot) = self.free(number) {
                stalled.push(slot);
            }
        }
        stalled
    }

    /// Counts a missed check for every slot, and returns the wakers of their tasks. A task that
    /// still runs resets its count when it is woken.
    fn probe_slots(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for slot in self.slots.values_mut() {
            slot.missed += 1;
            if let Some(waker) = slot.waker.take() {
                wakers.push(waker);
            }
        }
        wakers
    }

    fn needs_another_check(&self) -> bool {
        self.joined
            || self.waiting() > 0
            || self.slots.values().any(|slot| !slot.is_running || slot.baton.is_some())
    }

    /// Empties the queue and returns its wakers. Each task that still runs rejoins at its position.
    fn roll_call(&mut self) -> impl Iterator<Item = Waker> + use<P> {
        let lanes = std::mem::take(&mut self.lanes);
        lanes.into_iter().flat_map(BTreeMap::into_values).map(|(_, waker)| waker)
    }
}

impl<P: Policy> SlotHandle<P> {
    pub(crate) fn gate(&self) -> &Arc<Gate<P>> {
        &self.gate
    }

    /// Waits for a slot. Returns `false` at `end`, or if the client is closed.
    ///
    /// This is cancel safe: the handle keeps its position. The keeper must be running.
    pub(crate) async fn admitted(&self, host: &dyn Host, waiter: &P::Waiter, end: Moment) -> bool {
        let mut is_first_poll = true;
        let admitted = poll_fn(|cx| {
            let is_first_poll = std::mem::take(&mut is_first_poll);
            self.poll_admitted(host, waiter, cx.waker(), is_first_poll)
        });

        if end == Moment::NEVER {
            return admitted.await;
        }

        // Boxed, so that a task without a limit does not carry a timer.
        let timer = Box::pin(sleep_until(host.clock(), end));
        rt::first(admitted, timer).await.unwrap_or(false)
    }

    fn poll_admitted(
        &self,
        host: &dyn Host,
        waiter: &P::Waiter,
        waker: &Waker,
        is_first_poll: bool,
    ) -> Poll<bool> {
        if self.gate.is_forked() {
            return Poll::Ready(false);
        }

        let mut state = self.gate.state();
        let lane = P::lane(waiter) as usize;
        let is_waiting = state.lanes[lane].contains_key(&self.number);
        let is_joining = !is_waiting && !state.slots.contains_key(&self.number);
        if is_joining {
            state.joined = true;
            if !is_first_poll {
                state.rejoined = true;
            }
            state.enter_if_free(self.number, waiter);
        }

        if let Some(slot) = state.slots.get_mut(&self.number) {
            slot.is_running = true;
            slot.missed = 0;
            if !P::ORDERED {
                state.clear_starting(self.number);
            }
            return Poll::Ready(true);
        }

        state.lanes[lane].insert(self.number, (waiter.clone(), waker.clone()));
        let was_monitored = std::mem::replace(&mut state.is_monitored, true);
        // This task may have rejoined ahead of one that needs more room.
        let next = state.admit_next();
        drop(state);

        if let Some(next) = next {
            next.wake();
        }
        if !was_monitored {
            host.monitor(Arc::downgrade(&self.gate) as Weak<dyn Monitored>);
        }

        // Check this last, so that a concurrent `close` is either seen here or wakes this task.
        if host.is_closed() { Poll::Ready(false) } else { Poll::Pending }
    }

    /// Runs `future`, and keeps the slot for as long as it is polled.
    pub(crate) async fn keep_during<F: Future + Unpin>(&self, mut future: F) -> F::Output {
        poll_fn(|cx| {
            let poll = Pin::new(&mut future).poll(cx);
            let must_report = poll.is_pending() || P::ORDERED;
            if must_report && !self.gate.is_forked() {
                self.gate.change(|state| {
                    state.clear_starting(self.number);

                    let Some(slot) = state.slots.get_mut(&self.number) else { return };
                    slot.missed = 0;
                    slot.is_pending = poll.is_pending();
                    slot.waker = if slot.is_pending { Some(cx.waker().clone()) } else { None };
                });
            }
            poll
        })
        .await
    }

    /// Stores `baton` in the slot, so that it is dropped when the slot is freed or reclaimed. The
    /// gate is monitored meanwhile if several tasks have slots.
    pub(crate) fn attach(&self, host: &dyn Host, baton: P::Baton) {
        let mut state = self.gate.state();
        let Some(slot) = state.slots.get_mut(&self.number) else { return };
        slot.baton = Some(baton);

        if state.slots.len() > 1 && !state.is_monitored {
            state.is_monitored = true;
            drop(state);
            host.monitor(Arc::downgrade(&self.gate) as Weak<dyn Monitored>);
        }
    }

    /// Gives the slot to the first waiter, if `baton` returns one for it. Returns `true` if it did.
    pub(crate) fn pass(&self, baton: impl FnOnce(&mut P, &P::Waiter) -> Option<P::Baton>) -> bool {
        let mut guard = self.gate.state();
        let state = &mut *guard;
        if !state.slots.contains_key(&self.number) {
            return false;
        }
        let Some(first) = state.lanes[Lane::Normal as usize].first_entry() else { return false };
        let (waiter, _) = first.get();
        let Some(baton) = baton(&mut state.policy, waiter) else { return false };

        let (number, (_, waker)) = first.remove_entry();
        let own_slot = state.free(self.number);
        let next_slot = state.occupy(number, Lane::Normal);
        next_slot.baton = Some(baton);
        drop(guard);

        drop(own_slot);
        waker.wake();
        true
    }

    /// Leaves the queue, and returns the baton if one came with a slot. The slot is kept.
    pub(crate) fn take_baton(&self) -> Option<P::Baton> {
        let mut state = self.gate.state();
        state.lanes[Lane::Normal as usize].remove(&self.number);
        let slot = state.slots.get_mut(&self.number)?;
        slot.baton.take()
    }

    /// Leaves the queue or frees the slot, as dropping the handle does.
    pub(crate) fn leave(&self) {
        if self.gate.is_forked() {
            return;
        }

        // The slot is dropped with no mutex held, because dropping a baton can advance the queue.
        let _slot = self.gate.change(|state| {
            for lane in &mut state.lanes {
                lane.remove(&self.number);
            }
            state.free(self.number)
        });
    }
}

/// Works like [`Clock::sleep_until`], but does not wake every second to look for a system suspend,
/// which would cost a long queue more than its requests. The tasks ahead notice it instead.
async fn sleep_until(clock: &Clock, end: Moment) {
    if matches!(clock, Clock::Boottime | Clock::Monotonic) {
        rt::sleep(end.saturating_since(clock.now())).await;
    }
    clock.sleep_until(end).await;
}

impl<P: Policy> Drop for SlotHandle<P> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl<P: Policy> Monitored for Gate<P> {
    fn check(&self) -> bool {
        let mut woken = Vec::new();
        let mut stalled = Vec::new();
        let is_monitored = self.change(|state| {
            // A long roll call delays the tasks that have slots, which is no stall.
            if state.rejoined {
                state.rejoined = false;
                return true;
            }

            stalled = state.reclaim_stalled();
            woken = state.probe_slots();

            // More waiters of the same runtime or future may follow, so skip all of them at once.
            state.cooldown = state.cooldown.saturating_sub(1);
            let any_never_started = stalled.iter().any(|slot| !slot.is_running);
            if any_never_started && state.cooldown == 0 {
                state.cooldown = state.waiting() / WAKEUPS_PER_CHECK;
                woken.extend(state.roll_call());
            }

            state.is_monitored = state.needs_another_check();
            state.joined = false;
            if !state.is_monitored {
                state.cooldown = 0;
            }
            state.is_monitored
        });

        drop(stalled);
        for waker in woken {
            waker.wake();
        }
        is_monitored
    }

    fn wake_all(&self) {
        let woken = self.state().roll_call();
        for waker in woken {
            waker.wake();
        }
    }
}
