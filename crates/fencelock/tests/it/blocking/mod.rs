//! Tests the blocking API.

mod client;
mod primitives;
