//! The keeper thread's event loop.
//!
//! The loop spawns each renewal batch and release as a task, and waits for the store only to close
//! it.

use std::{
    future::{Future, poll_fn},
    panic::{self, AssertUnwindSafe},
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::rt;

use super::Runner;
use crate::{engine::context::Context, types::sync::try_spawn};

pub(super) type Run = Pin<Box<dyn Future<Output = ()>>>;

/// Runs until no clients or work remain. A panic in one tick must not stop all renewals, so the
/// loop restarts and reschedules every lease.
pub(super) async fn run(context: Arc<Context>) {
    try_spawn(confirm_after_failovers(Arc::clone(&context)));

    loop {
        let mut event_loop = pin!(event_loop(&context));
        let ended = poll_fn(|cx| {
            let poll = AssertUnwindSafe(|| event_loop.as_mut().poll(cx));
            match panic::catch_unwind(poll) {
                Ok(poll) => poll.map(Ok),
                Err(_panic) => Poll::Ready(Err(())),
            }
        });
        if ended.await.is_ok() {
            return;
        }

        rt::sleep(PAUSE_AFTER_FAULT).await;
        context.keeper.reschedule_all();
    }
}

/// Stops a recurring panic from using a whole core. It is well below the minimum TTL.
const PAUSE_AFTER_FAULT: Duration = Duration::from_millis(1);
/// How often the thread checks whether a paused clock has resumed, or its runtime has shut down.
const STANDBY_INTERVAL: Duration = Duration::from_millis(10);

async fn event_loop(context: &Arc<Context>) {
    loop {
        let Some(tick) = context.keeper.tick(context, Runner::Thread) else {
            if context.keeper.state().stop_if_idle() {
                return;
            }

            // Another client of the store may have made the clock follow a new runtime.
            if let Some(clock) = context.tokio_clock() {
                context.keeper.ensure_task(clock);
            }
            rt::sleep(STANDBY_INTERVAL).await;
            continue;
        };

        if tick.close_store {
            context.store.close().await;
        }
        if tick.over {
            return;
        }

        tick.work.start(context, |future| {
            try_spawn(future);
        });

        let woken = context.keeper.wake.notified();
        rt::first(woken, context.clock.sleep_until(tick.next)).await;
    }
}

/// Reschedules all leases after each failover, which makes their renewals due immediately.
async fn confirm_after_failovers(context: Arc<Context>) {
    let Some(failovers) = &context.failovers else { return };
    let mut seen = Moment::START;
    loop {
        seen = failovers.after(seen).await;
        context.keeper.reschedule_all();
    }
}
