//! State shared between a connection's handle and its I/O task.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
};

use fencelock_core::Moment;
use fencelock_store::rt::{self, IgnorePoison};
use redis::{PushKind, Value};

use super::{
    expected::Expected,
    requests::{Interest, State},
};
use crate::error::Broken;

#[derive(Default)]
pub(super) struct Shared {
    state: Mutex<State>,
    /// The pipeline was dropped.
    pub(super) is_dropped: AtomicBool,
    /// The connection is closed or abandoned.
    pub(super) has_ended: AtomicBool,
    /// When data last arrived, in nanoseconds.
    pub(super) last_read: AtomicU64,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // No critical section can panic and leave the state inconsistent.
        self.state.lock().ignore_poison()
    }

    pub(super) fn mark_read(&self) {
        self.last_read.store(rt::boottime_now().as_nanos(), Ordering::Relaxed);
    }

    /// Checks a reply against the oldest request and delivers it. Returns the number of recipients.
    pub(super) fn deliver(&self, value: Value) -> Result<usize, Broken> {
        let mut state = self.state();
        // After an unsolicited reply, later ones would reach the wrong callers.
        let Some(&slot) = state.unanswered.front() else { return Err(Broken::Malformed) };
        let request = state.requests.get_mut(slot).ok_or(Broken::Malformed)?;
        let Some(value) = request.expected.check(value)? else { return Ok(0) };
        if matches!(request.expected, Expected::Bundle(..)) {
            return self.deliver_bundle(state, value);
        }

        state.unanswered.pop_front();
        let waker = state.complete(slot, value);
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(1)
    }

    /// Delivers the results of the oldest bundle.
    fn deliver_bundle(
        &self,
        mut state: MutexGuard<'_, State>,
        value: Value,
    ) -> Result<usize, Broken> {
        let slot = state.unanswered.pop_front().ok_or(Broken::Malformed)?;
        let Expected::Bundle(_, mut bundle) = state.requests.remove(slot).expected else {
            return Err(Broken::Malformed);
        };

        let answers = state.bundling.open(&bundle, value)?;
        let mut answers = answers.into_iter();
        let mut wakers = Vec::with_capacity(bundle.len());
        for single in bundle.requests() {
            match answers.next() {
                // The server rejected the bundle, or the script left this request to be sent alone.
                None | Some(Value::Int(0)) => state.repeat(&single),
                Some(response) => {
                    if let Some(waker) = state.complete(single.slot, response) {
                        wakers.push(waker);
                    }
                }
            }
        }

        bundle.clear();
        state.spare = Some(bundle);
        drop(state);

        let count = wakers.len();
        wake_all(wakers);
        Ok(count)
    }

    /// Returns whether a push message confirms the oldest request.
    pub(super) fn confirms(&self, kind: &PushKind, data: &[Value]) -> bool {
        let state = self.state();
        let oldest = state.unanswered.front().and_then(|slot| state.requests.get(*slot));
        match (oldest.map(|request| &request.expected), data.first()) {
            (Some(Expected::Confirmation(awaited)), Some(Value::BulkString(channel))) => {
                let (awaited_kind, awaited_channel) = &**awaited;
                awaited_kind == kind && awaited_channel == channel
            }
            _ => false,
        }
    }

    /// Wakes the overdue requests and sets the next alarm.
    pub(super) fn expire(&self, now: Moment) {
        let mut state = self.state();
        let mut wakers = Vec::new();
        let mut next = None::<Moment>;

        for (_, request) in &mut state.requests {
            let (Some(due), Interest::Open(waker)) = (request.due, &mut request.interest) else {
                continue;
            };
            if due <= now {
                request.is_overdue = true;
                wakers.extend(waker.take());
            } else if next.is_none_or(|next| due < next) {
                next = Some(due);
            }
        }
        state.alarm = next;
        drop(state);

        wake_all(wakers);
    }

    /// Fails all pending requests.
    pub(super) fn end(&self, why: Broken) {
        self.has_ended.store(true, Ordering::Release);
        let mut state = self.state();
        if state.broken.is_some() {
            return;
        }

        state.broken = Some(why);
        state.writer = None;
        state.out.clear();
        state.unanswered.clear();
        state.bundle.clear();

        let mut wakers = Vec::new();
        state.requests.retain(|_, request| {
            if let Interest::Open(waker) = &mut request.interest {
                wakers.extend(waker.take());
            }
            !matches!(request.interest, Interest::Forgotten)
        });
        drop(state);

        wake_all(wakers);
    }
}

fn wake_all(wakers: Vec<Waker>) {
    for waker in wakers {
        waker.wake();
    }
}
