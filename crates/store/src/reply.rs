//! The envelope around every store reply.

use fencelock_core::{Incarnation, Moment, StoreTime};

/// An operation's result, with information about the store that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Reply<A> {
    /// The result of the operation.
    pub answer: A,
    /// The time on the store's lease clock when it executed the request, if reported.
    pub at: Option<StoreTime>,
    /// The run of the store that replied, if reported.
    pub incarnation: Option<Incarnation>,
    /// When this incarnation started, on the client's clock. The value is up to a second early.
    /// `None` if it is unknown, or if the server may have been promoted from a replica since.
    pub started: Option<Moment>,
    /// Whether the request was sent exactly once, so that no copy can arrive later. `false` if
    /// unknown.
    pub once: bool,
    /// The server that replied, if it has replicas that must confirm its grants.
    #[doc(hidden)] // For the Redis store.
    pub replicated: Option<Replicated>,
}

/// A primary and the number of its online replicas.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicated {
    /// The run of the primary.
    pub primary: Incarnation,
    /// The number of replicas, which is at least 1.
    pub replicas: u8,
}

impl<A> Reply<A> {
    /// Creates a reply with only a result.
    pub const fn new(answer: A) -> Self {
        Self { answer, at: None, incarnation: None, started: None, once: false, replicated: None }
    }

    /// Sets the store's time.
    pub fn at(self, at: StoreTime) -> Self {
        Self { at: Some(at), ..self }
    }

    /// Sets the store's incarnation.
    pub fn with_incarnation(self, incarnation: Option<Incarnation>) -> Self {
        Self { incarnation, ..self }
    }

    /// Sets whether the request was sent exactly once.
    pub fn once(self, once: bool) -> Self {
        Self { once, ..self }
    }

    /// Transforms the result, keeping the other fields.
    pub fn map<B>(self, change: impl FnOnce(A) -> B) -> Reply<B> {
        let Self { answer, at, incarnation, started, once, replicated } = self;
        Reply { answer: change(answer), at, incarnation, started, once, replicated }
    }
}
