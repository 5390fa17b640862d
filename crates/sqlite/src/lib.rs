//! A Fencelock [`Store`] in a SQLite file shared by the processes of one machine.
//!
//! [`SqliteStore`] keeps one row per lock name. Each operation is a transaction that loads the
//! records, applies [`Rules`](fencelock_core::Rules) and writes the changes. This crate supplies
//! storage, clocks, reboot detection and process liveness, but no lock logic.
//!
//! The file system must support POSIX locks and shared memory, so only known types are accepted.
//! Never use a file from two machines at once.
//!
//! [`Store`]: fencelock_store::Store
#![deny(unsafe_code)]
#![cfg_attr(doctest, doc = include_str!("../README.md"))]
#![cfg_attr(docsrs, feature(doc_cfg))]

mod backlog;
mod backoff;
mod boot_identity;
mod builder;
mod checkpoint;
mod connection;
mod doctor;
mod executor;
mod failure;
mod hard_links;
mod list;
mod lock;
mod log;
mod log_guard;
mod log_watcher;
mod mode;
mod operations;
mod options;
mod outbox;
mod ownership;
mod partial_load;
mod path;
mod platform;
pub mod process;
mod queue;
mod queue_entry;
mod reservation;
mod row;
mod scheduler;
mod schema;
mod share;
mod store;
mod subscriber;
mod sweep;
mod tally;
mod transaction;
mod wake_folder;

pub use self::{
    boot_identity::Surroundings, builder::Builder, options::Durability, store::SqliteStore,
};
