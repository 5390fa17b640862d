//! Checks the protocol models, with and without planted faults.

mod checker;
mod fence;
mod queue;
mod quorum;
mod rwlock;
