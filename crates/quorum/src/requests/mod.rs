//! Sends requests to the nodes, and tracks those that outlive their caller.

pub(crate) mod in_flight;
pub(crate) mod listeners;
pub(crate) mod round;
pub(crate) mod sweeper;
