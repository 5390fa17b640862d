//! One interface to every primitive that can be held, and helpers for durations.

use std::time::Duration;

use fencelock::{
    Client, Error, Guard, LossReason,
    config::Renew,
    election::Leadership,
    registry::{Registry, RegistryGuard, RegistrySettings},
    store::BoxFuture,
    sync::{AcrossGuard, CompositeGuard, Permit, ReadGuard, ReentrantGuard, WriteGuard},
};
use tokio::time::Instant;

/// The name that every primitive here locks.
pub(crate) const NAME: &str = "job";

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Runs `future`, and also returns how far Tokio's clock advanced.
pub(crate) async fn timed<T>(future: impl Future<Output = T>) -> (T, Duration) {
    let start = Instant::now();
    (future.await, start.elapsed())
}

pub(crate) async fn is_free(client: &Client) -> bool {
    !client.is_locked(NAME).await.unwrap()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Primitive {
    Mutex,
    StrictMutex,
    BargingMutex,
    Set,
    AcrossSlots,
    Reader,
    Writer,
    Semaphore,
    Reentrant,
    Election,
    Composite,
    Registry,
}

impl Primitive {
    pub(crate) const ALL: [Self; 12] = [
        Self::Mutex,
        Self::StrictMutex,
        Self::BargingMutex,
        Self::Set,
        Self::AcrossSlots,
        Self::Reader,
        Self::Writer,
        Self::Semaphore,
        Self::Reentrant,
        Self::Election,
        Self::Composite,
        Self::Registry,
    ];

    /// Acquires [`NAME`] with automatic renewal.
    pub(crate) async fn hold(self, client: &Client) -> Box<dyn Hold> {
        self.acquire(client, "holder", secs(60)).await.unwrap()
    }

    /// Waits for [`NAME`] in a way that [`Primitive::hold`] blocks.
    pub(crate) async fn compete(
        self,
        client: &Client,
        wait: Duration,
    ) -> Result<Box<dyn Hold>, Error> {
        let rival = if self == Self::Reader { Self::Writer } else { self };
        rival.acquire(client, "rival", wait).await
    }

    async fn acquire(
        self,
        client: &Client,
        owner: &str,
        wait: Duration,
    ) -> Result<Box<dyn Hold>, Error> {
        let mutex = client.mutex(NAME).wait(wait);
        let set = client.mutexes([NAME, "other"]).wait(wait);
        Ok(match self {
            Self::Mutex => Box::new(mutex.lock().await?),
            Self::StrictMutex => Box::new(mutex.strict_fifo().lock().await?),
            Self::BargingMutex => Box::new(mutex.barging().lock().await?),
            Self::Set => Box::new(set.lock().await?),
            Self::AcrossSlots => Box::new(set.across_slots().lock().await?),
            Self::Reader => Box::new(client.rwlock(NAME).wait(wait).read().await?),
            Self::Writer => Box::new(client.rwlock(NAME).wait(wait).write().await?),
            Self::Semaphore => Box::new(client.semaphore(NAME, 1).wait(wait).acquire().await?),
            Self::Reentrant => Box::new(client.reentrant(NAME, owner).wait(wait).lock().await?),
            Self::Election => Box::new(client.election(NAME).wait(wait).campaign(owner).await?),
            Self::Composite => {
                let parts = [client.mutex(NAME).into(), client.mutex(owner).into()];
                Box::new(client.all_of(parts).wait(wait).lock().await?)
            }
            Self::Registry => {
                let settings = RegistrySettings::default().renewal(Renew::Auto);
                let registry = Registry::new(client.clone(), "", settings);
                Box::new(registry.obtain(NAME).lock_within(wait).await?)
            }
        })
    }
}

/// The guard of any primitive.
pub(crate) trait Hold: Send + Sync {
    fn is_valid(&self) -> bool;
    fn lost(&self) -> BoxFuture<'_, LossReason>;
    /// Releases the lock, and returns `true` if it was still held.
    fn release(self: Box<Self>) -> BoxFuture<'static, bool>;
}

macro_rules! holds {
    ($is_valid:ident, $release:ident: $($guard:ty),*) => {$(
        impl Hold for $guard {
            fn is_valid(&self) -> bool {
                <$guard>::$is_valid(self)
            }

            fn lost(&self) -> BoxFuture<'_, LossReason> {
                Box::pin(<$guard>::lost(self))
            }

            fn release(self: Box<Self>) -> BoxFuture<'static, bool> {
                Box::pin(async { <$guard>::$release(*self).await == fencelock::Released::Held })
            }
        }
    )*};
}

holds!(is_valid, release: Guard, AcrossGuard, ReadGuard, WriteGuard, Permit);
holds!(is_valid, release: ReentrantGuard, CompositeGuard, RegistryGuard);
holds!(is_leader, resign: Leadership);
