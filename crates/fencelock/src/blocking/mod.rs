//! A blocking API that neither needs nor uses your async runtime.
//!
//! Types and methods have the same names as their async counterparts. Three threads are involved:
//!
//! | Thread | Role |
//! |---|---|
//! | The caller's | Polls its own call, and sleeps in between |
//! | `fencelock-blocking` | Drives the sockets and timers of all calls, and wakes the callers |
//! | `fencelock-keeper` | Renews leases, detects losses and releases dropped guards |
//!
//! Start with [`connect`], or with
//! [`build_blocking`](crate::config::ClientBuilder::build_blocking) to set client options. A long
//! computation does not lose its lease, because the keeper renews it.
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! let locks = fencelock::blocking::connect("memory:")?;
//! let import = locks.mutex("import").wait(Duration::from_secs(3));
//! import.run(|held| {
//!     for batch in (0..3).take_while(|_| held.is_valid()) {
//!         println!("batch {batch}, fencing token {:?}", held.fencing_token());
//!     }
//! })?;
//! locks.close();
//! # Ok::<(), fencelock::Error>(())
//! ```
//!
//! # Losing the lock
//!
//! **Fencelock cannot interrupt a thread.** After a loss the closure keeps running, and `run` then
//! discards its result and returns a `Lost` error. Check [`Held::is_valid`] between steps, and send
//! the [fencing token](crate::fenced) with each write. For a long blocking call, give a clone of
//! the [`Held`] to another thread that waits in `lost_within` and interrupts the work, for example
//! by closing its socket.
//!
//! # Timeouts
//!
//! A waiting call cannot be cancelled. It blocks until it succeeds, fails or reaches the lock's
//! `wait` limit, or until another thread closes the client. An election's `lead_until` also returns
//! at a shutdown. `lost_within`, `revoked_within` and an election observer's `next_within` are the
//! timed forms of the other blocking calls.
//!
//! # Mixing with async code
//!
//! [`Client::new`] wraps an async client, so that threads and tasks share its queues. `as_async`
//! borrows the async client or lock, as [`Part::permits`](crate::sync::Part::permits) requires, and
//! `fencelock::Guard::from` converts a guard.
//!
//! Calling from an async task is allowed, but blocks that runtime's thread. On a single-threaded
//! runtime, waiting for a lock that another task holds deadlocks. Use `spawn_blocking` or the async
//! API there.

mod across;
mod client;
mod common;
mod composite;
mod election;
mod guard;
mod in_child;
mod iter;
mod mutex;
mod recoverable;
mod reentrant;
mod rendezvous;
mod rwlock;
mod scope;
mod semaphore;
mod shutdown;
mod wrap;

#[cfg(feature = "quorum")]
pub use self::client::connect_quorum;
pub use self::{
    across::{AcrossGuard, AcrossHeld, AcrossSlots},
    client::{Client, Danger, connect},
    composite::{Composite, CompositeGuard, CompositeHeld},
    election::{Election, Leadership, Leading, Observation},
    guard::{Guard, Held, Queued, TokenLease},
    mutex::Mutex,
    reentrant::{Reentrant, ReentrantGuard},
    rendezvous::{Barrier, Latch},
    rwlock::{ReadGuard, ReadHeld, RwLock, WriteGuard},
    semaphore::{Permit, PermitHeld, Semaphore},
};

/// The result of [`Mutex::try_run`] and similar methods.
pub type Attempt<T> = crate::primitives::Attempt<T>;
