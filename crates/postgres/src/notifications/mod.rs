//! Receives wakeups from the server and delivers them to subscribers.

pub(crate) mod listener;
pub(crate) mod subscription;
