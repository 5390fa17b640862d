//! What differs between systems.

pub(crate) const HAS_UNIX_SOCKETS: bool = cfg!(unix);
