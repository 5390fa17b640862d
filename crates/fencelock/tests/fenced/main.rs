//! Tests each fencing helper against the real resource that it protects. Also runs the examples, in
//! which a paused holder loses its lock and has its write rejected.
#![cfg(all(target_os = "linux", feature = "redis", feature = "sqlite"))]
#![allow(clippy::unwrap_used, clippy::expect_used)] // A test has nothing better to do.

mod cluster;
mod examples;
mod file;
mod postgres;
mod readers;
mod redis;
mod sqlite;

use fencelock::FencingToken;

pub(crate) fn token(number: u64) -> FencingToken {
    FencingToken::new(number).expect("a fencing token")
}
