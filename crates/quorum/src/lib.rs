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
//!
//! # Limits
//!
//! - A quorum of `q` out of `n` nodes tolerates `n - q` unavailable nodes, and `2q - n - 1` nodes
//!   that lose a lease undetected.
//! - The partial grants of a failed attempt are released. If the process exits first, they last at
//!   most one TTL.
//! - A release returns `Unknown` if silent nodes could decide the result. In dialects other than
//!   native, it can wrongly return `Expired` if a renewal starts at the same instant and overtakes
//!   it.
//! - An inspection reports a holder that has a majority, or could have one counting silent nodes.
//!   While a new holder is still writing its fencing token, it can report the previous holder's.
//! - A term that a majority has accepted may still belong to a candidate that gave up before it
//!   led.
//! - A client quarantines a node when it sees another server process at that address. Clients that
//!   start after the change cannot see it.
//! - A step of a node's clock is logged, but ends no lease.
//! - One owner's re-entrant holds can get different fencing tokens if a node is slow, or receives
//!   competing requests in another order. Fence with the outermost hold's token.
//! - If a majority returns to an older snapshot, a ticket that was already adopted works again. If
//!   one node's clock is far ahead, an adoption can fail and free the lock.
//! - If the nodes accept no new connection, a long-lived client can misreport a busy lock as its
//!   own unreleased grant after 1,024 releases.
//!
//! Semaphores are not supported, because per-node limits do not give a global limit: three nodes
//! with two permits each can grant majorities to three clients.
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
