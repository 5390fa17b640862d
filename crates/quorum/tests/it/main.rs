//! Tests the quorum store with nodes that fail, hang, reply late, lose data or disagree.

mod ballots;
mod conformance;
mod fencing;
mod forgetting;
mod futures;
mod lost_replies;
mod pace;
mod reentrant;
mod split;
mod told;
mod world;
