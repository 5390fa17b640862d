//! Tests the test kit.

mod clock;
mod cluster;
mod fake;
mod network;
mod postgres;
mod process;
mod proxy;
mod redis;
mod replicated;
mod witness;
