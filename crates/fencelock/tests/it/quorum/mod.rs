//! Tests the client on quorums of memory stores with a manual clock, and of real servers.

mod acknowledged;
mod contention;
mod observer;
mod redisson;
mod reentrant;
mod restarts;
mod servers;
mod settings;
mod split_votes;
pub(crate) mod timing;
pub(crate) mod wakeups;
