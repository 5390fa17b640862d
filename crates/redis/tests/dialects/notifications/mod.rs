//! Tests the release notifications of other libraries.

mod pubsub;
mod signal_list;
