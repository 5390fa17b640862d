//! The memory store's clock in builds that can pause Tokio's clock.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use fencelock_core::{Moment, StoreTime};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::oneshot,
    time::Instant,
};

use super::{IgnorePoison, RuntimeId, monotonic_now, process_id, runtime_id, timer, wall_now};

/// A clock that follows one Tokio runtime, from whichever thread it is read. Clones share the same
/// time.
///
/// Before it follows a runtime, and after that runtime has shut down, it advances in real time. It
/// never goes back.
#[derive(Clone, Debug)]
pub struct TokioClock(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    process: u32,
    created: (Moment, StoreTime),
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    source: Source,
    /// This clock's time when it began to use `source`.
    base: Moment,
    /// The latest reading.
    last: Moment,
}

/// What advances the clock, with its own time when it began to do so.
#[derive(Debug)]
enum Source {
    System(Moment),
    Runtime {
        handle: Handle,
        since: Instant,
        /// Dropping this ends the task that watches for the runtime's shutdown.
        _watch: oneshot::Sender<Infallible>,
    },
}

impl TokioClock {
    /// The longest sleep on another runtime, whose timers do not notice when this clock jumps.
    const LONGEST_NAP: Duration = Duration::from_secs(1);

    pub(crate) fn new() -> Self {
        let now = monotonic_now();
        let state = Mutex::new(State { source: Source::System(now), base: now, last: now });
        Self(Arc::new(Shared { process: process_id(), created: (now, wall_now()), state }))
    }

    /// Creates a clock that follows the current runtime, and shows `start` now.
    #[cfg(feature = "simulation")]
    pub(super) fn following_from(start: Moment) -> Self {
        let clock = Self::new();
        clock.follow_current_runtime();
        if let Some(mut state) = clock.state() {
            state.base = start;
            state.last = start;
        }
        clock
    }

    /// Returns `true` if `other` is a clone of this clock.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns `None` in a forked child, where a thread of the parent may have held the mutex.
    fn state(&self) -> Option<MutexGuard<'_, State>> {
        if self.0.process != process_id() {
            return None;
        }
        Some(self.0.state.lock().ignore_poison())
    }

    /// Starts to follow the current runtime, if its clock can be paused. A runtime that is already
    /// followed is replaced only if it runs in real time and the current one is paused.
    pub fn follow_current_runtime(&self) {
        let Ok(handle) = Handle::try_current() else { return };
        if handle.runtime_flavor() != RuntimeFlavor::CurrentThread || !timer::has_timers() {
            return;
        }

        let Some(mut state) = self.state() else { return };
        if !state.should_follow(&handle) {
            return;
        }

        let (watch, dropped) = oneshot::channel();
        let source =
            Source::Runtime { handle: handle.clone(), since: Instant::now(), _watch: watch };
        // Dropping the previous source wakes its task, so keep it until the mutex is unlocked.
        let _previous = state.switch_to(source);
        drop(state);

        self.watch_for_shutdown(&handle, dropped);
    }

    /// Spawns the task that returns this clock to real time if the runtime shuts down.
    fn watch_for_shutdown(&self, handle: &Handle, dropped: oneshot::Receiver<Infallible>) {
        let shutdown = OnShutdown { clock: Arc::downgrade(&self.0), runtime: handle.id() };
        handle.spawn(async move {
            let _shutdown = shutdown;
            let _dropped = dropped.await;
        });
    }

    /// Returns the ID of the runtime that this clock follows.
    #[must_use]
    pub fn runtime_id(&self) -> Option<RuntimeId> {
        self.state()?.runtime().map(Handle::id)
    }

    /// Returns `true` if this clock follows a runtime that is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.state().is_some_and(|state| state.is_paused())
    }

    /// Spawns a task on the runtime that this clock follows. Without one, drops the future.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        let handle = self.state().and_then(|state| state.runtime().cloned());
        if let Some(handle) = handle {
            handle.spawn(future);
        }
    }

    pub(crate) fn now(&self) -> Moment {
        match self.state() {
            Some(mut state) => state.now(),
            None => monotonic_now(),
        }
    }

    /// Returns the wall-clock time at `moment`, on a wall clock that advances with this one.
    pub(crate) fn wall_at(&self, moment: Moment) -> StoreTime {
        let (created, wall) = self.0.created;
        let elapsed = moment.as_nanos().saturating_sub(created.as_nanos());
        StoreTime::from_micros(wall.as_micros().saturating_add(elapsed / 1_000))
    }

    pub(crate) async fn sleep_until(&self, moment: Moment) {
        if moment == Moment::NEVER {
            // An idle, paused runtime would advance to any timer, however distant.
            return std::future::pending().await;
        }

        loop {
            let left = moment.saturating_since(self.now());
            if left.is_zero() {
                return;
            }

            if self.is_on_followed_runtime() {
                tokio::time::sleep(left).await;
            } else {
                timer::sleep(left.min(Self::LONGEST_NAP)).await;
            }
        }
    }

    fn is_on_followed_runtime(&self) -> bool {
        let Some(current) = runtime_id() else { return false };
        self.runtime_id() == Some(current)
    }
}

impl State {
    fn runtime(&self) -> Option<&Handle> {
        match &self.source {
            Source::Runtime { handle, .. } => Some(handle),
            Source::System(_) => None,
        }
    }

    fn is_paused(&self) -> bool {
        let Some(handle) = self.runtime() else { return false };
        within(handle, timer::is_paused).unwrap_or(false)
    }

    /// Returns whether the `current` runtime should replace the source.
    fn should_follow(&self, current: &Handle) -> bool {
        let Some(followed) = self.runtime() else { return true };
        if followed.id() == current.id() {
            return false;
        }

        let current_is_paused = timer::is_paused();
        current_is_paused && !self.is_paused()
    }

    fn now(&mut self) -> Moment {
        let elapsed = match &self.source {
            Source::System(since) => Some(monotonic_now().saturating_since(*since)),
            Source::Runtime { handle, since, .. } => within(handle, || since.elapsed()),
        };

        if let Some(elapsed) = elapsed {
            self.last = self.base.saturating_add(elapsed);
        }
        self.last
    }

    /// Continues from the current time with another source, and returns the previous one.
    fn switch_to(&mut self, source: Source) -> Source {
        self.base = self.now();
        std::mem::replace(&mut self.source, source)
    }
}

/// Calls `read` in the context of a runtime. Returns `None` on an exiting thread, which has none.
fn within<T>(runtime: &Handle, read: impl FnOnce() -> T) -> Option<T> {
    let _entered = match Handle::try_current() {
        Ok(current) if current.id() == runtime.id() => None,
        Err(error) if error.is_thread_local_destroyed() => return None,
        _ => Some(runtime.enter()),
    };
    Some(read())
}

/// Returns the clock to real time when the runtime drops its tasks.
struct OnShutdown {
    clock: Weak<Shared>,
    runtime: RuntimeId,
}

impl Drop for OnShutdown {
    fn drop(&mut self) {
        let Some(clock) = self.clock.upgrade().map(TokioClock) else { return };
        if let Some(mut state) = clock.state()
            && state.runtime().is_some_and(|handle| handle.id() == self.runtime)
        {
            state.switch_to(Source::System(monotonic_now()));
        }
    }
}
