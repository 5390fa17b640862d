//! Timers that count real time on any executor.
//!
//! A timer normally belongs to the caller's Tokio runtime. If there is none, or if its timers are
//! disabled or paused, a helper thread drives the timer instead.

use std::{
    cell::{Cell, RefCell},
    panic::catch_unwind,
    time::{Duration, Instant},
};

use tokio::runtime::{Builder, Handle, RuntimeFlavor};

use super::{Driver, RuntimeId, runtime_id};

/// Whether Tokio was built with its `test-util` feature, without which no clock can be paused.
///
/// A crate cannot query another's features. Instead, this relies on method resolution: the
/// feature adds an inherent `Builder::start_paused`, which takes precedence over the trait's.
pub(crate) const CAN_PAUSE: bool = {
    #[allow(dead_code)] // Unused with the feature.
    trait WithoutTestUtil {
        fn start_paused(&mut self, _: bool) {}
    }
    impl WithoutTestUtil for Builder {}

    const fn returns_value<T>(_: fn(&'static mut Builder) -> T) -> bool {
        size_of::<T>() > 0
    }
    returns_value(|builder| builder.start_paused(true))
};

/// Sleeps for `span` of real time.
///
/// # Panics
///
/// Panics if the helper thread is needed and cannot be started.
pub async fn sleep(span: Duration) {
    let helper = helper();
    create(helper.as_ref(), || tokio::time::sleep(span)).await;
}

/// Runs a future for up to `span` of real time, returning `None` if that expires.
///
/// # Panics
///
/// Same as [`sleep`].
pub async fn timeout<F: Future>(span: Duration, future: F) -> Option<F::Output> {
    let helper = helper();
    create(helper.as_ref(), || tokio::time::timeout(span, future)).await.ok()
}

/// Returns `true` inside a Tokio runtime whose timers are enabled.
///
/// Tokio offers no way to ask, so this creates a timer and catches the panic. That happens once
/// for each thread and runtime.
#[must_use]
pub fn has_timers() -> bool {
    thread_local! {
        static KNOWN: Cell<Option<(RuntimeId, bool)>> = const { Cell::new(None) };
    }

    let Some(runtime) = runtime_id() else { return false };
    if let Some((known, has_timers)) = KNOWN.get()
        && known == runtime
    {
        return has_timers;
    }

    let has_timers = catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok();
    KNOWN.set(Some((runtime, has_timers)));
    has_timers
}

/// Returns `true` if the current runtime's clock is paused. Tokio has no way to ask for that.
pub(super) fn is_paused() -> bool {
    let can_pause = |handle: Handle| handle.runtime_flavor() == RuntimeFlavor::CurrentThread;
    if !CAN_PAUSE || !Handle::try_current().is_ok_and(can_pause) {
        return false;
    }

    // A paused runtime on another thread can skip ahead during a sample. If this thread was
    // descheduled for longer than the skip, that sample looks like one of a running clock, so
    // several must agree.
    const SAMPLES: u32 = 4;
    (0..SAMPLES).any(|_| departs_from_real_time())
}

/// Samples the current runtime's clock. Unless it is paused, it advances, but no more than the
/// system's.
fn departs_from_real_time() -> bool {
    let real_start = Instant::now();
    let runtime_start = tokio::time::Instant::now();

    // Wait for the system's clock to tick, so that a running clock must have advanced.
    let tick = Instant::now();
    while Instant::now() == tick {
        std::hint::spin_loop();
    }

    let advanced = runtime_start.elapsed();
    if advanced.is_zero() {
        return true;
    }

    let real_elapsed = real_start.elapsed();
    advanced > real_elapsed
}

/// Returns this thread's helper, unless the current runtime's timers count real time.
fn helper() -> Option<Driver> {
    thread_local! {
        static HELPER: RefCell<Option<Driver>> = const { RefCell::new(None) };
    }

    if has_timers() && !is_paused() {
        return None;
    }

    let start = || Driver::start("fencelock-timer").ok();
    let cached = HELPER.try_with(|helper| {
        let mut helper = helper.borrow_mut();
        if helper.as_ref().is_none_or(Driver::is_forked) {
            *helper = start();
        }
        helper.clone()
    });
    cached.unwrap_or_else(|_destroyed| start())
}

/// Creates a timer on the helper's runtime, or else on the current one.
fn create<T>(helper: Option<&Driver>, timer: impl FnOnce() -> T) -> T {
    let _entered = helper.map(|helper| helper.0.handle.enter());
    timer()
}
