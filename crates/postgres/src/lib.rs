//! PostgreSQL as a Fencelock store.
#![forbid(unsafe_code)]

mod config;
mod connect;
mod error;
