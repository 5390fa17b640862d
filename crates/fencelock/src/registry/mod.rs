//! Named locks with shared settings, modelled on the lock registries of Spring applications.
//!
//! A [`RegistryLock`] is a polling [`Mutex`](crate::Mutex) with the registry's prefix, ttl and wait.
//! The registry caches one object per name, and a background task evicts the idle ones.
//! Eviction does not touch the store.
//!
//! The tasks of one registry queue for a name, and only the first polls the store. An expired or
//! force-released guard does not block that queue. Unlike a mutex, a registry lock is not renewed
//! unless its [`RegistrySettings`] say so, and work that outlasts the ttl is cancelled.
//!
//! | Reactive JVM registry | Fencelock |
//! |---|---|
//! | `obtain(key)`, `getLockKey()` | [`Registry::obtain`], [`RegistryLock::name`] |
//! | `acquireOnce()` | [`RegistryLock::try_lock`] |
//! | `acquire()`, `acquire(wait)` | [`RegistryLock::lock`], [`RegistryLock::lock_within`] |
//! | `release()` | [`RegistryGuard::release`], which reports whether the lease had expired |
//! | `acquireAndExecute`, `lockThenExecute` | [`RegistryLock::run`], [`RegistryLock::run_within`] |
//! | `tryLockThenExecute` | [`RegistryLock::try_run`], which does not call the work if the lock is busy |
//! | `acquireAndExecuteMany` | `run_stream`, `run_stream_within`, and the `run_try_stream` forms, which stop at the first error |
//! | `CannotAcquireLockException` | [`Error::is_wait_expired`](crate::Error::is_wait_expired) |
//!
//! [`Registry::new`] explains how to share keys with a JVM registry. `examples/registry.rs` loads
//! the settings from the `lock.redis.reactive` section of an `application.yml`.

mod guard;
mod idle;
mod lock;
#[cfg(feature = "serde")]
mod properties;
mod queue;
mod settings;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use fencelock_core::{LockName, Moment};
use fencelock_store::rt::{self, IgnorePoison};

#[cfg(feature = "serde")]
pub use self::properties::RegistryProperties;
pub use self::{guard::RegistryGuard, lock::RegistryLock, settings::RegistrySettings};
use self::{idle::Idle, lock::Shared};
use crate::client::Client;

/// A set of named locks with shared settings. Clones refer to the same registry.
///
/// # Examples
/// ```
/// use std::time::Duration;
///
/// # async fn example() -> Result<(), fencelock::Error> {
/// let locks = fencelock::connect("memory:").await?;
/// let orders = locks.registry("orders");
/// let lock = orders.obtain("42");
/// assert_eq!(lock.run(|_held| async { "done" }).await?, "done");
/// let guard = lock.lock_within(Duration::from_secs(1)).await?;
/// assert!(orders.obtain("42").try_lock().await.is_err_and(|error| error.is_busy()));
/// assert_eq!(guard.release().await, fencelock::Released::Held);
/// # Ok(()) }
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone)]
pub struct Registry {
    inner: Arc<Inner>,
}

struct Inner {
    client: Client,
    prefix: String,
    settings: RegistrySettings,
    locks: Mutex<Idle<Shared>>,
    /// Dropping this sender ends the eviction task.
    alive: rt::sync::watch::Sender<()>,
}

impl Client {
    /// Creates a registry whose lock names start with `prefix` and a colon. An empty prefix adds
    /// nothing to the names. This does no I/O.
    ///
    /// In the `spring` dialect, set Spring's registry key as the client's key prefix and leave
    /// `prefix` empty. To share locks with a reactive JVM registry, use the `plain` dialect and
    /// that registry's key prefix.
    #[must_use]
    pub fn registry(&self, prefix: impl Into<String>) -> Registry {
        Registry::new(self.clone(), prefix, RegistrySettings::default())
    }
}

impl Registry {
    /// Creates a registry with the given settings. See [`Client::registry`].
    #[must_use]
    pub fn new(client: Client, prefix: impl Into<String>, settings: RegistrySettings) -> Self {
        // The field is public, so it may be below the minimum that its setter applies.
        let settings = settings.expire_evict_idle(settings.expire_evict_idle);
        let (alive, _) = rt::sync::watch::channel(());
        let locks = Mutex::default();
        let prefix = prefix.into();
        Self { inner: Arc::new(Inner { client, prefix, settings, locks, alive }) }
    }

    /// Returns the lock for `name`. This does no I/O, and an invalid name is reported when the lock
    /// is first used.
    #[doc(alias = "getLock")]
    pub fn obtain(&self, name: impl AsRef<[u8]>) -> RegistryLock {
        let inner = &self.inner;
        let key = name.as_ref();
        let name = inner.name(key);

        inner.client.context().follow_runtime();
        let now = inner.client.clock().now();
        let fresh = || Shared::new(&inner.client, name, &inner.settings);

        let mut locks = inner.locks();
        let shared = locks.entry(key, now, fresh);
        let sweeper = locks.start_sweeper(now, inner.settings.expire_evict_idle);
        drop(locks);

        if let Some(sweeper) = sweeper {
            inner.evict(now);
            self.spawn_sweeper(sweeper);
        }

        RegistryLock::new(shared, inner.settings)
    }

    /// Evicts the locks that have no handle and have been unused for
    /// [`RegistrySettings::expire_evict_idle`], and returns their number. Eviction also happens
    /// automatically, in the background or during [`Registry::obtain`].
    #[doc(alias = "expireUnusedOlderThan")]
    #[allow(clippy::must_use_candidate)] // The count is only informational.
    pub fn evict_idle(&self) -> usize {
        self.inner.evict(self.inner.client.clock().now())
    }

    /// Returns the number of cached locks.
    #[must_use]
    pub fn len(&self) -> usize {
        self.inner.locks().len()
    }

    /// Returns `true` if no lock is cached.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the registry's settings.
    #[must_use]
    pub fn settings(&self) -> RegistrySettings {
        self.inner.settings
    }

    /// Spawns the eviction task, which holds a weak reference and ends with the registry.
    fn spawn_sweeper(&self, sweeper: u64) {
        let inner = Arc::downgrade(&self.inner);
        let mut alive = self.inner.alive.subscribe();
        let clock = self.inner.client.clock();
        let every = self.inner.settings.expire_evict_idle;
        let mut next = clock.now().saturating_add(every);

        // Without a runtime, `obtain` evicts instead.
        rt::try_spawn(async move {
            loop {
                // No value is ever sent, so this completes when the sender is dropped.
                let ended = async { drop(alive.changed().await) };
                let has_ended = rt::first(clock.sleep_until(next), ended).await.is_none();
                if has_ended {
                    return;
                }

                let Some(inner) = inner.upgrade() else { return };
                if inner.locks().is_replaced(sweeper) {
                    return;
                }

                inner.evict(clock.now());
                next = clock.now().saturating_add(every);
            }
        });
    }
}

impl Inner {
    fn locks(&self) -> MutexGuard<'_, Idle<Shared>> {
        // No panic can leave this data inconsistent.
        self.locks.lock().ignore_poison()
    }

    fn name(&self, name: &[u8]) -> Result<LockName, String> {
        if self.prefix.is_empty() {
            return LockName::new(name).map_err(|error| error.to_string());
        }

        if self.client.capabilities().dialect == "spring" {
            let what = "the spring dialect uses the client's key prefix as the registry key; leave the \
                        registry's prefix empty";
            return Err(what.to_owned());
        }

        let name = [self.prefix.as_bytes(), b":", name].concat();
        LockName::new(name).map_err(|error| error.to_string())
    }

    fn evict(&self, now: Moment) -> usize {
        let gone = self.locks().evict(now, self.settings.expire_evict_idle);
        // Dropped outside of the lock.
        gone.len()
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("prefix", &self.inner.prefix)
            .field("settings", &self.inner.settings)
            .field("locks", &self.len())
            .finish_non_exhaustive()
    }
}
