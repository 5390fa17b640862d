//! Queues requests, and runs them in batches on the store's thread.

pub(crate) mod inbox;
pub(crate) mod job;
mod transaction;
pub(crate) mod worker;
