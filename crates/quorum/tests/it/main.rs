//! Tests the quorum store with nodes that fail, hang, reply late, lose data or disagree.

mod backoff;
mod ballots;
mod cancel;
mod conformance;
mod data_loss;
mod fencing;
mod lost_replies;
mod reentrant;
mod slow_node;
mod split_votes;
mod support;
mod wakeups;
