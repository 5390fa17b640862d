//! Connection settings: URLs, credentials and TLS.

pub(crate) mod tls;
pub(crate) mod url;

pub(crate) use fencelock_store::{credentials, lookup};
