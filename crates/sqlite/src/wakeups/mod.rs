//! Notifications between processes, over Unix sockets.

pub(crate) mod backlog;
pub(crate) mod outbox;
pub(crate) mod subscriber;
pub(crate) mod wake_folder;
