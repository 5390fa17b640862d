//! Encodes requests and decodes replies, without I/O.

pub(crate) mod acl;
pub(crate) mod batching;
pub(crate) mod command;
pub(crate) mod envelope;
pub(crate) mod prelude;
pub(crate) mod reply;
pub(crate) mod request;
pub(crate) mod resp;
pub(crate) mod route;
pub(crate) mod script;
