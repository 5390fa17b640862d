//! Classifies requests for scheduling.

use std::slice;

use fencelock_core::Token;

/// The kind of a request, with the tokens that it concerns.
#[derive(Debug)]
pub enum Call {
    /// A request that changes nothing.
    Read,
    /// A write that concerns no particular token.
    Admin,
    /// An acquire.
    Acquire(Token),
    /// An exchange of one token for another.
    Exchange([Token; 2]),
    /// A batch of renewals.
    Renew(Vec<Token>),
    /// A release.
    Release(Token),
    /// Any other change to a lease.
    Update(Token),
}

impl Call {
    /// Returns whether the request concerns an existing lease, which gives it priority.
    pub fn is_from_holder(&self) -> bool {
        !matches!(self, Self::Read | Self::Admin | Self::Acquire(_))
    }

    /// Returns whether the request can create a grant.
    pub fn grants(&self) -> bool {
        matches!(self, Self::Acquire(_) | Self::Exchange(_))
    }

    /// Returns whether the request must be executed even if its future is dropped.
    pub fn outlives_caller(&self) -> bool {
        matches!(self, Self::Release(_))
    }

    /// Returns the tokens that the request concerns.
    pub fn tokens(&self) -> &[Token] {
        match self {
            Self::Read | Self::Admin => &[],
            Self::Acquire(token) | Self::Release(token) | Self::Update(token) => {
                slice::from_ref(token)
            }
            Self::Exchange(tokens) => tokens,
            Self::Renew(tokens) => tokens,
        }
    }
}
