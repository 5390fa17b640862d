//! Notifications between processes, over Unix sockets.
//!
//! Unix datagrams wake exactly one waiter and reveal whether its process has died. Watching the log
//! would wake every waiter on every commit, and a futex cannot be awaited with other I/O.

pub(crate) mod backlog;
pub(crate) mod outbox;
pub(crate) mod subscriber;
pub(crate) mod wake_folder;
