//! Opens a stream to a server, performs the handshake, and pipelines requests over it.

pub(super) mod dns;
pub(super) mod handshake;
pub(super) mod pipeline;
pub(super) mod probe;
pub(super) mod replica;
mod setup;
mod stream;
pub(super) mod subscribers;
