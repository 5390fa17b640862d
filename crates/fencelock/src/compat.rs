//! Released method names that have a newer spelling. Each one forwards to its replacement.

use std::time::Duration;

use fencelock_core::{LossReason, Moment};

use crate::{
    guard::{Guard, Held},
    primitives::{
        Barrier, Latch, Mutex, Observation, Permit, ReadGuard, Reentrant, ReentrantGuard, RwLock,
        Semaphore, WriteGuard,
    },
    types::Error,
};

macro_rules! lock_aliases {
    ($($lock:ident),+) => {$(
        impl $lock {
            #[doc(hidden)]
            pub fn on_trouble(
                self,
                callback: impl Fn(Option<&Error>) + Send + Sync + 'static,
            ) -> Self {
                self.on_store_error(callback)
            }
        }
    )+};
}

macro_rules! guard_aliases {
    ($($guard:ident),+) => {$(
        impl $guard {
            #[doc(hidden)]
            pub fn hold_limit(&self) -> Option<Moment> {
                self.max_hold_end()
            }

            #[doc(hidden)]
            pub fn kept_until(&self) -> Option<Moment> {
                self.min_hold_end()
            }
        }
    )+};
}

lock_aliases!(Mutex, RwLock, Semaphore, Reentrant, Latch, Barrier);
guard_aliases!(Guard, ReadGuard, WriteGuard, Permit, ReentrantGuard);

impl Guard {
    #[doc(hidden)]
    pub async fn run_adopted<Fut: Future>(
        self,
        work: impl FnOnce(Held) -> Fut,
    ) -> Result<Fut::Output, Error> {
        self.run(work).await
    }
}

impl Error {
    #[doc(hidden)]
    pub fn loss(&self) -> Option<LossReason> {
        self.loss_reason()
    }

    #[doc(hidden)]
    pub fn kept_limit(&self) -> Option<u32> {
        self.stored_limit()
    }
}

impl RwLock {
    #[doc(hidden)]
    pub fn of_mutex(mutex: Mutex) -> Self {
        Self::from_mutex(mutex)
    }
}

impl Semaphore {
    #[doc(hidden)]
    pub fn of_mutex(mutex: Mutex, limit: u32) -> Self {
        Self::from_mutex(mutex, limit)
    }
}

impl Observation {
    #[doc(hidden)]
    pub fn every(self, interval: Duration) -> Self {
        self.poll_interval(interval)
    }
}

#[cfg(feature = "tower")]
impl<F> crate::tower::LockLayer<F> {
    #[doc(hidden)]
    pub fn recipe(self, configure: impl Fn(Mutex) -> Mutex + Send + Sync + 'static) -> Self {
        self.configure(configure)
    }
}

#[cfg(feature = "blocking")]
mod blocking {
    use super::{Duration, Error, Moment};
    use crate::blocking::{
        Barrier, Guard, Latch, Mutex, Observation, Reentrant, RwLock, Semaphore,
    };

    lock_aliases!(Mutex, RwLock, Semaphore, Reentrant, Latch, Barrier);
    guard_aliases!(Guard);

    impl Observation {
        #[doc(hidden)]
        pub fn every(self, interval: Duration) -> Self {
            self.poll_interval(interval)
        }
    }
}
