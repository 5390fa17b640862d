//! The request connection, and the statements that run on it outside a lock transaction.

pub(crate) mod catalog;
pub(crate) mod clock;
pub(crate) mod list;
pub(crate) mod notify;
mod prepared;
pub(crate) mod session;
pub(crate) mod stuck;
pub(crate) mod sweep;
