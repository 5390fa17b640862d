//! A `tower` layer that handles each request under a lock named by that request.
//!
//! ```text
//!   poll_ready: delegates to the inner service
//!   call:       no name ------------------------------------------------> inner --> response
//!               a name --> wait for the lock --> inner, with `Held` --> release --> response
//!                              | timeout               | lost
//!                              v                       v
//!                           LockError               LockError, and the inner future is dropped
//! ```
//!
//! The lock is acquired before the inner service is called, and released after the response
//! *future* completes but before the response is returned. A caller that sees the response can
//! therefore acquire the lock. A streamed body is not protected; to protect one, lock in the
//! handler and move the guard into the stream.
//!
//! **Commit inside the lock.** Commit a database transaction in the handler, or in a layer inside
//! this one. An outer layer commits after the release, so the next request can read the old rows and
//! overwrite the update. With axum's `Router::layer`, add the transaction's layer before this one.
//! Check [`Held::is_valid`](crate::Held::is_valid) just before the commit, and roll back if the lock
//! is lost. Only a [fencing token](crate::fenced::sql) closes the gap between that check and the commit.
//!
//! **A caller that hangs up releases the lock at once**, even during a commit, because the server
//! drops the response future. Fence the write, or spawn that future *outside* this layer, as the
//! example does. A task that the handler spawns does not keep the lock.
//!
//! Put timeouts outside the task that contains this layer, where they end only the caller's wait. To
//! stop a handler that hangs, set [`max_hold`](crate::Mutex::max_hold) well above your slowest
//! transaction. The task inherits no `tracing` span or task-local value.
//!
//! A waiting request keeps its ready inner service, so one busy name can exhaust an inner
//! `ConcurrencyLimit`. To bound the number of waiters, add a limit and `LoadShed` outside this
//! layer but inside the task. Otherwise a caller that hangs up frees its place while its request
//! still waits.
//!
//! Build the name from the *parsed* ID, because `/invoices/42` and `/invoices/042` can reach the
//! same row. A request without a name runs without a lock, so make the handler require `Held`.
//!
//! Always prefix a name that is taken from a request, so that callers cannot select unrelated
//! locks. [`LockError::status`] and [`LockError::retry_after`] suggest a response to each error. For
//! axum, `examples/axum.rs` has the layers that spawn and handle errors, and extracts `Held`.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! use fencelock::{Held, tower::LockLayer};
//! use http::Request;
//! use tower::{Layer, ServiceExt, service_fn};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let locks = fencelock::connect("memory:").await?;
//! let layer = LockLayer::new(locks, |request: &Request<()>| {
//!     let id: u64 = request.uri().path().strip_prefix("/invoices/")?.parse().ok()?;
//!     Some(format!("invoice:{id}"))
//! });
//! let layer = layer.configure(|mutex| mutex.max_hold(Duration::from_secs(30)));
//! let service = layer.layer(service_fn(|request: Request<()>| async move {
//!     // A handler that writes must refuse the request if this is `None`.
//!     let held = request.extensions().get::<Held>().cloned();
//!     Ok::<_, std::convert::Infallible>(held.and_then(|held| held.fencing_token()))
//! }));
//!
//! // The task keeps the lock until the handler has finished, even if its caller has gone.
//! let service = service.map_future(|response| async {
//!     tokio::spawn(response).await.expect("the handler does not panic")
//! });
//!
//! assert!(service.clone().oneshot(Request::get("/invoices/42").body(())?).await?.is_some());
//! assert!(service.oneshot(Request::get("/health").body(())?).await?.is_none());
//! # Ok(()) }
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(example()).unwrap();
//! ```

mod error;
mod service;

use std::{fmt, sync::Arc, time::Duration};

use fencelock_core::LockName;
use tower_layer::Layer;

pub use self::{
    error::LockError,
    service::{Carry, LockFuture, LockService},
};
use crate::{client::Client, primitives::Mutex};

/// A layer that handles each request under a lock. See the [module documentation](self).
///
/// A layer that commits a database transaction must be inside this one. Unless the write is fenced,
/// spawn the request outside this layer, because a caller that hangs up releases the lock at once.
pub struct LockLayer<F> {
    client: Client,
    name: Arc<F>,
    configure: Arc<dyn Fn(Mutex) -> Mutex + Send + Sync>,
}

impl<F> LockLayer<F> {
    /// The default wait limit, chosen to be shorter than typical client and proxy timeouts.
    /// Override it with [`LockLayer::configure`].
    pub const DEFAULT_WAIT: Duration = Duration::from_secs(5);

    /// Creates a layer. `name` returns the lock name for a request, or `None` if it needs no lock.
    ///
    /// Requests with the same name run one at a time across all machines that share the store.
    /// Names derived from requests are untrusted input; an invalid one fails with
    /// [`LockError::Name`].
    pub fn new<R, N>(client: Client, name: F) -> Self
    where
        F: Fn(&R) -> Option<N>,
        N: TryInto<LockName>,
        N::Error: fmt::Display,
    {
        Self { client, name: Arc::new(name), configure: Arc::new(|mutex| mutex) }
    }

    /// Customises the options of each lock, such as its TTL, wait limit and maximum hold time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use fencelock::tower::LockLayer;
    /// # use std::time::Duration;
    /// # fn example(locks: fencelock::Client) {
    /// let layer = LockLayer::new(locks, |id: &u64| Some(format!("invoice:{id}")))
    ///     .configure(|mutex| mutex.wait(Duration::from_secs(1)).max_hold(Duration::from_secs(20)));
    /// # }
    /// ```
    #[must_use]
    #[doc(alias("options", "builder"))]
    pub fn configure(self, configure: impl Fn(Mutex) -> Mutex + Send + Sync + 'static) -> Self {
        Self { configure: Arc::new(configure), ..self }
    }

    fn mutex(&self, name: LockName) -> Mutex {
        let mutex = self.client.mutex(name).wait(Self::DEFAULT_WAIT);
        (self.configure)(mutex)
    }
}

impl<S, F> Layer<S> for LockLayer<F> {
    type Service = LockService<S, F>;

    fn layer(&self, inner: S) -> Self::Service {
        LockService::new(inner, self.clone())
    }
}

// A derived implementation would require `F: Clone`.
impl<F> Clone for LockLayer<F> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            name: Arc::clone(&self.name),
            configure: Arc::clone(&self.configure),
        }
    }
}

impl<F> fmt::Debug for LockLayer<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockLayer").field("client", &self.client).finish_non_exhaustive()
    }
}
