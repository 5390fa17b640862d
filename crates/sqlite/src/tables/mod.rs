//! Reads and writes the `lock`, `share` and `place` tables within a transaction.

pub(crate) mod list;
pub(crate) mod lock;
pub(crate) mod mode;
pub(crate) mod partial_load;
pub(crate) mod queue;
pub(crate) mod queue_entry;
pub(crate) mod row;
pub(crate) mod share;
pub(crate) mod sweep;
pub(crate) mod tally;
pub(crate) mod transaction;
