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

mod boot_identity;
mod builder;
mod connection;
mod doctor;
mod executor;
mod failure;
mod file;
mod operations;
mod options;
mod platform;
pub mod process;
mod read_only;
mod store;
mod tables;
mod wakeups;

pub use self::{
    boot_identity::Surroundings, builder::Builder, options::Durability, store::SqliteStore,
};
