//! Turns the nodes' replies into decisions: majorities, fencing tokens and merged views.

pub(crate) mod busy;
pub(crate) mod fence;
pub(crate) mod max_ttl;
pub(crate) mod merge;
pub(crate) mod reentrant;
pub(crate) mod tally;
