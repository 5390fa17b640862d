//! A lock store built from several independent stores, using the Redlock algorithm.
//!
//! ```text
//!                          +--> node 1   granted
//!   acquire, in parallel --+--> node 2   granted     a majority decides
//!                          +--> node 3   (no reply)
//! ```
//!
//! A lease is held while more than half of *all* nodes hold it. Its validity is measured from
//! before the first request was sent. Any two majorities share a node, and a node grants a lock to
//! one holder at a time, so a minority of nodes may be down or slow. A node that loses a lease and
//! grants the lock again can break mutual exclusion; `SAFETY.md` describes when.
//!
//! Each node is a [`Store`](fencelock_store::Store), and so is [`QuorumStore`].
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod builder;
mod node;
mod notice;
mod operations;
mod quorum;
mod requests;
mod store;
mod voting;

pub use self::{builder::QuorumStoreBuilder, store::QuorumStore};
