//! The database and its log on disk: paths, permissions, links and the schema.

pub(crate) mod foreign_tables;
pub(crate) mod handle;
pub(crate) mod hard_links;
pub(crate) mod keep_open;
pub(crate) mod log;
pub(crate) mod log_guard;
pub(crate) mod ownership;
pub(crate) mod path;
pub(crate) mod schema;
