//! Tests each fencing helper against the real resource that it protects. Also runs the examples, in
//! which a paused holder loses its lock and has its write rejected.
#![cfg(target_os = "linux")]

mod equal_tokens;
mod examples;
mod file;
mod file_access;
mod http;
mod one_holder;
mod postgres;
mod psql;
mod readers;
mod redis;
mod resources;
mod serialisation;
mod sqlite;

use fencelock::FencingToken;

pub(crate) fn token(number: u64) -> FencingToken {
    FencingToken::new(number).expect("a fencing token")
}
