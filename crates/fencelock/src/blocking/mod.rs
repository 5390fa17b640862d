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
//! Calling from an async task is allowed, but blocks that runtime's thread. A waiting call cannot
//! be cancelled; bound it with the lock's `wait` option.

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

/// The result of a single attempt to acquire a lock.
pub type Attempt<G = Guard> = crate::acquire::Attempt<G>;
