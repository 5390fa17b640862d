//! Runs the same scenarios through `run`, `run_stream`, guards and their blocking equivalents, on
//! the memory store, SQLite and a private Redis server.
#![cfg(all(feature = "blocking", feature = "redis", feature = "sqlite"))]
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod close;
mod drops;
mod every_kind;
mod examples;
mod forms;
mod kinds;
mod primitives;
mod scenarios;
mod threads;
