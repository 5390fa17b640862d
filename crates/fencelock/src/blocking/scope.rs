//! Runs blocking work under any kind of guard.
//!
//! The work runs outside this crate's runtimes, so tasks that it spawns go to the calling thread's
//! runtime.

use fencelock_core::FencingToken;
use fencelock_store::rt::Driver;

use super::{
    AcrossGuard, AcrossHeld, CompositeGuard, CompositeHeld, Guard, Held, in_child::InChild as _,
};
use crate::{
    guard::{ScopedLock, scope},
    primitives::Attempt,
    primitives::RunSpan,
    types::Error,
};

/// A guard that supports scoped work.
pub(super) trait Scope: Sized {
    /// The view passed to the work.
    type Held;

    fn held(&self) -> Self::Held;

    /// Returns the fencing token if it authorises writes, which a shared grant's number does not.
    fn own_fence(&self) -> Option<FencingToken> {
        None
    }

    /// Marks the start of scoped work, and returns the locks to record for nesting checks.
    fn begin_work(&self) -> Vec<ScopedLock>;

    fn check_live(&self) -> Result<(), Error>;

    /// Releases the lock after scoped work, failing if it was lost.
    fn finish<T>(self, output: T) -> Result<T, Error>;
}

/// Acquires the lock, runs `work` and releases the lock, all in one span.
pub(super) fn run_under<G: Scope, T>(
    mutex: &crate::primitives::Mutex,
    acquire: impl FnOnce() -> Result<G, Error>,
    work: impl FnOnce(G::Held) -> T,
) -> Result<T, Error> {
    run_in(RunSpan::begin(mutex), acquire, work)
}

/// Works like [`run_under`] in an existing span.
pub(super) fn run_in<G: Scope, T>(
    running: RunSpan,
    acquire: impl FnOnce() -> Result<G, Error>,
    work: impl FnOnce(G::Held) -> T,
) -> Result<T, Error> {
    let result = running.span().around(|| {
        let guard = acquire()?;
        running.granted(guard.own_fence());
        run(guard, work)
    });
    running.ended(result)
}

/// Works like [`run_under`], but skips `work` if the single attempt finds the lock busy.
pub(super) fn try_run_under<G: Scope, T>(
    mutex: &crate::primitives::Mutex,
    attempt: impl FnOnce() -> Result<G, Error>,
    work: impl FnOnce(G::Held) -> T,
) -> Result<Attempt<T>, Error> {
    let running = RunSpan::begin(mutex);
    let result = running.span().around(|| match attempt() {
        Ok(guard) => {
            running.granted(guard.own_fence());
            run(guard, work).map(Attempt::Granted)
        }
        Err(error) => Attempt::refused(error),
    });
    running.tried(result)
}

/// Runs `work` and releases the lock.
pub(super) fn run<G: Scope, T>(guard: G, work: impl FnOnce(G::Held) -> T) -> Result<T, Error> {
    let held = guard.held();
    let output = scoped(&guard, || work(held))?;
    guard.finish(output)
}

/// Runs one step of the work with nesting checks enabled, unless the lock is already lost.
pub(super) fn scoped<T>(guard: &impl Scope, step: impl FnOnce() -> T) -> Result<T, Error> {
    let locks = guard.begin_work();
    guard.check_live()?;
    Ok(scope::scoped_blocking(&locks, step))
}

/// Implements [`Scope`] for a guard with a single lease.
macro_rules! impl_scope {
    ($guard:ident: $held:ident, $view:expr) => {
        impl $crate::blocking::scope::Scope for $guard {
            type Held = $held;

            fn held(&self) -> $held {
                let view: fn(&$guard) -> _ = $view;
                $held::of(view(self), &self.driver)
            }

            fn own_fence(&self) -> Option<fencelock_core::FencingToken> {
                self.inner.as_guard().own_fence()
            }

            fn begin_work(&self) -> Vec<$crate::guard::ScopedLock> {
                vec![self.inner.as_guard().begin_work()]
            }

            fn check_live(&self) -> Result<(), $crate::types::Error> {
                self.inner.as_guard().check_live()
            }

            fn finish<T>(self, output: T) -> Result<T, $crate::types::Error> {
                $crate::blocking::scope::finish(self.inner.into_guard(), &self.driver, output)
            }
        }
    };
}
pub(super) use impl_scope;

pub(super) fn finish<T>(
    guard: crate::guard::Guard,
    driver: &Driver,
    output: T,
) -> Result<T, Error> {
    driver.wait(scope::finish(guard, output)).unwrap_or_else(Result::in_child)
}

impl crate::guard::Guard {
    pub(crate) const fn as_guard(&self) -> &Self {
        self
    }

    pub(crate) const fn into_guard(self) -> Self {
        self
    }
}

impl_scope!(Guard: Held, |guard| guard.inner.held());

impl Scope for CompositeGuard {
    type Held = CompositeHeld;

    fn held(&self) -> CompositeHeld {
        CompositeHeld::of(self.inner.held(), &self.driver)
    }

    fn begin_work(&self) -> Vec<ScopedLock> {
        self.inner.begin_work()
    }

    fn check_live(&self) -> Result<(), Error> {
        self.inner.check_live()
    }

    fn finish<T>(self, output: T) -> Result<T, Error> {
        let Self { inner, driver } = self;
        driver.wait(inner.finish(output)).unwrap_or_else(Result::in_child)
    }
}

impl Scope for AcrossGuard {
    type Held = AcrossHeld;

    fn held(&self) -> AcrossHeld {
        AcrossHeld::of(self.inner.held(), &self.driver)
    }

    fn own_fence(&self) -> Option<FencingToken> {
        self.inner.fencing_token()
    }

    fn begin_work(&self) -> Vec<ScopedLock> {
        self.inner.begin_work()
    }

    fn check_live(&self) -> Result<(), Error> {
        self.inner.check_live()
    }

    fn finish<T>(self, output: T) -> Result<T, Error> {
        let Self { inner, driver } = self;
        driver.wait(inner.finish(output)).unwrap_or_else(Result::in_child)
    }
}
