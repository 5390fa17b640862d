//! Delays the exit of the process until the keepers have sent their pending releases.
//!
//! A guard that is dropped as `main` returns only queues its release, and a client in a static is
//! never dropped. The keeper thread still runs during exit handlers, so one of them waits for it. On
//! Windows, it may have been killed by then, as `sys` explains.
//!
//! Locks whose guards still exist are not released, because their work may be running.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    fork::{self, PerProcess},
    rt::{self, IgnorePoison},
};

use super::Keeper;
use crate::{
    engine::context::{Context, Settings},
    sys,
};

/// The keeper may first need a connection of its own, with discovery, TLS and script loading.
const ROUND_TRIPS: u32 = 16;
/// Allows for a busy machine, and for releases whose round trip is unknown.
const MIN_PATIENCE: Duration = Duration::from_secs(1);
/// The longest delay, however many releases the stores are still confirming.
const EXIT_LIMIT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the clients of this process. A forked child does not wait for its parent's.
fn clients() -> MutexGuard<'static, Vec<Weak<Context>>> {
    static CLIENTS: PerProcess<Mutex<Vec<Weak<Context>>>> = PerProcess::new();
    CLIENTS.get().lock().ignore_poison()
}

/// Makes the exit of this process wait for the client's pending releases.
pub(super) fn register(context: &Arc<Context>) {
    static HAS_HOOK: AtomicBool = AtomicBool::new(false);
    if !HAS_HOOK.load(Ordering::Relaxed) {
        // The C library locks its list of hooks, which a child needs in order to exit.
        let _delay = fork::delay();
        if !HAS_HOOK.swap(true, Ordering::Relaxed) {
            // Without the hook, a release that is pending at exit is left to the TTL.
            let _registered = sys::at_exit(Keeper::wait_at_exit);
        }
    }

    let mut contexts = clients();
    let is_about_to_grow = contexts.len() == contexts.capacity();
    if is_about_to_grow {
        contexts.retain(|context| context.strong_count() > 0);
    }
    contexts.push(Arc::downgrade(context));
}

impl Keeper {
    /// Waits for the pending releases of every client, if their keepers can still send them.
    pub(crate) extern "C" fn wait_at_exit() {
        // A thread that was killed may hold any of the locks that the wait needs.
        if !sys::other_threads_are_gone() {
            wait_for_releases();
        }
    }
}

/// The exiting thread's thread-locals are already destroyed, so this must not log or use a runtime.
fn wait_for_releases() {
    let contexts: Vec<_> = clients().iter().filter_map(Weak::upgrade).collect();
    let start = rt::monotonic_now();
    let mut waits: Vec<_> = contexts.iter().map(|context| Wait::begin(context, start)).collect();

    loop {
        let now = rt::monotonic_now();
        waits.retain_mut(|wait| wait.continues(now));

        let Some(wait) = waits.first() else { break };
        if now.saturating_since(start) >= EXIT_LIMIT {
            break;
        }
        wait.pause();
    }

    // Dropping the last reference would close a store, which may need thread-locals.
    std::mem::forget(contexts);
}

/// The wait for one keeper's releases.
struct Wait<'a> {
    keeper: &'a Keeper,
    /// Jobs that other threads queue during the exit are not waited for.
    last_job: u64,
    patience: Duration,
    confirmed: u64,
    last_progress: Moment,
}

impl<'a> Wait<'a> {
    fn begin(context: &'a Context, now: Moment) -> Self {
        let state = context.keeper.state();
        Self {
            keeper: &context.keeper,
            last_job: state.jobs.last_id(),
            patience: patience(&context.settings, context.round_trip.typical()),
            confirmed: state.jobs.confirmed(),
            last_progress: now,
        }
    }

    /// Returns `true` while releases are pending and the store has confirmed one recently.
    fn continues(&mut self, now: Moment) -> bool {
        let state = self.keeper.state();
        if state.jobs.confirmed() != self.confirmed {
            self.confirmed = state.jobs.confirmed();
            self.last_progress = now;
        }

        if now.saturating_since(self.last_progress) >= self.patience {
            return false;
        }
        state.jobs.any_pending(|id| state.awaited_by_close < id && id <= self.last_job)
    }

    fn pause(&self) {
        let state = self.keeper.state();
        drop(self.keeper.drained.wait_timeout(state, CHECK_INTERVAL));
    }
}

/// Returns how long to wait for a confirmation. A store that needs longer than the client's
/// timeouts cannot be used at all.
fn patience(settings: &Settings, round_trip: Duration) -> Duration {
    let most = settings
        .discovery
        .saturating_add(settings.connect_timeout)
        .saturating_add(settings.request_timeout);
    round_trip.saturating_mul(ROUND_TRIPS).max(MIN_PATIENCE).min(most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_wait_follows_the_round_trip_within_the_timeouts() {
        let of = |millis| patience(&Settings::default(), Duration::from_millis(millis)).as_millis();
        assert_eq!([0, 1, 150, 60_000].map(of), [1_000, 1_000, 2_400, 3_000]);
    }
}
