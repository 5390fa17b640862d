//! The table's layout, and the conversion between rows and lock state. This layer does no I/O.

mod codec;
pub(crate) mod known;
mod polls;
pub(crate) mod preparable;
pub(crate) mod rows;
pub(crate) mod schema;
