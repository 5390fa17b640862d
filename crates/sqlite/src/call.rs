//! Classifies requests for scheduling.

use std::slice;

use fencelock_core::Token;

use crate::connection::Access;

/// The kind of a request, with the tokens that it concerns.
#[derive(Debug)]
pub(crate) enum Call {
    Read,
    /// A write that concerns no particular token.
    Admin,
    Acquire(Token),
    Exchange([Token; 2]),
    Renew(Vec<Token>),
    Release(Token),
    /// Any other change to a lease.
    Update(Token),
}

impl Call {
    pub(crate) fn access(&self) -> Access {
        if matches!(self, Self::Read) { Access::Read } else { Access::Write }
    }

    /// Returns whether the request concerns an existing lease, which gives it priority.
    pub(crate) fn is_from_holder(&self) -> bool {
        !matches!(self, Self::Read | Self::Admin | Self::Acquire(_))
    }

    /// Returns whether the request can create a grant.
    pub(crate) fn grants(&self) -> bool {
        matches!(self, Self::Acquire(_) | Self::Exchange(_))
    }

    /// Returns whether the request must be executed even if its future is dropped.
    pub(crate) fn outlives_caller(&self) -> bool {
        matches!(self, Self::Release(_))
    }

    pub(crate) fn tokens(&self) -> &[Token] {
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
