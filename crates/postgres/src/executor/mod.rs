//! Queues requests, and runs them in batches on the store's thread.

pub(crate) mod backoff;
mod commit;
pub(crate) mod inbox;
pub(crate) mod job;
mod patience;
mod single;
mod transaction;
pub(crate) mod worker;
