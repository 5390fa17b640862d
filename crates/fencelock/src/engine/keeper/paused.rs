//! Runs the keeper's ticks on the application's runtime while a test has paused its clock.
//!
//! A paused runtime skips ahead to its next timer whenever it is idle, so it would outrun the
//! keeper thread. The thread therefore stands by, and a task on that runtime does the work. The
//! task also exists before a pause, when it only keeps a timer set to the next tick.
//!
//! This applies only to a [`TokioClock`], which only the memory store has, and only in builds with
//! Tokio's `test-util` feature.

use std::{
    future::poll_fn,
    panic::{self, AssertUnwindSafe},
    pin::pin,
    sync::{Arc, Weak},
    task::{self, Wake, Waker},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    BoxFuture,
    rt::{self, TokioClock, sync::watch},
};

use super::{Keeper, Runner, Tick};
use crate::engine::context::Context;

/// How soon the task looks again at a tick that the thread has yet to run.
const RECHECK: Duration = Duration::from_millis(1);

/// The keeper's task on one runtime. Dropping this ends it.
pub(super) struct Task {
    runtime: rt::RuntimeId,
    wake: watch::Sender<()>,
}

impl Task {
    pub(super) fn wake(&self) {
        let _ended = self.wake.send(());
    }
}

impl Keeper {
    /// Spawns the task on the runtime that `clock` follows, unless it is already there.
    pub(crate) fn ensure_task(&self, clock: &TokioClock) {
        let Some(runtime) = clock.runtime_id() else { return };
        let Some(context) = self.context.get() else { return };

        let mut state = self.state();
        if let Some(task) = &state.task
            && task.runtime == runtime
            && !task.wake.is_closed()
        {
            return;
        }

        let (wake, woken) = watch::channel(());
        state.task = Some(Task { runtime, wake });
        drop(state);
        clock.spawn(run(Weak::clone(context), woken));
    }

    /// Returns when the thread next has work.
    fn next_tick(&self) -> Moment {
        let state = self.state();
        if state.running { state.next } else { Moment::NEVER }
    }
}

/// Runs until the context is dropped, or its clock follows another runtime.
async fn run(weak: Weak<Context>, mut woken: watch::Receiver<()>) {
    while let Some(context) = weak.upgrade() {
        let clock = context.clock.clone();
        let next = match run_due(&context) {
            Some(next) => next,
            None => {
                let next_tick = context.keeper.next_tick();
                let recheck = clock.now().saturating_add(RECHECK);
                next_tick.max(recheck)
            }
        };
        drop(context);

        let mut timer = pin!(clock.sleep_until(next));
        let timer = poll_fn(|cx| {
            let on_timer = OnTimer { context: Weak::clone(&weak), task: cx.waker().clone() };
            let waker = Waker::from(Arc::new(on_timer));
            timer.as_mut().poll(&mut task::Context::from_waker(&waker))
        });
        if let Some(Err(_ended)) = rt::first(woken.changed(), timer).await {
            return;
        }
    }
}

/// Runs the due ticks as soon as the task's timer fires. Tokio's `advance` returns before the tasks
/// that it woke have run, so a second `advance` could otherwise skip a renewal.
struct OnTimer {
    context: Weak<Context>,
    task: Waker,
}

impl Wake for OnTimer {
    fn wake(self: Arc<Self>) {
        if let Some(context) = self.context.upgrade() {
            run_due(&context);
        }
        self.task.wake_by_ref();
    }
}

/// Runs ticks until none is due, and returns the time of the next. Returns `None` unless the clock
/// is paused.
pub(super) fn run_due(context: &Arc<Context>) -> Option<Moment> {
    let clock = context.tokio_clock()?;
    loop {
        let Tick { work, close_store, .. } = context.keeper.tick(context, Runner::Task)?;
        // The thread may still be asleep with a timer from before the pause.
        context.keeper.wake.notify_one();

        if close_store {
            let context = Arc::clone(context);
            start(clock, Box::pin(async move { context.store.close().await }));
        }
        work.start(context, |future| start(clock, future));

        let next = context.keeper.next_tick();
        if next > context.clock.now() {
            return Some(next);
        }
    }
}

/// Polls `future` once, which completes a request to the memory store unless a fault delays it.
/// The runtime may shut down before it would poll a new task.
fn start(clock: &TokioClock, mut future: BoxFuture<'static, ()>) {
    let poll = || future.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
    // As in a task, a panic affects only this future.
    let polled = panic::catch_unwind(AssertUnwindSafe(poll));
    if polled.is_ok_and(|poll| poll.is_pending()) {
        clock.spawn(future);
    }
}
