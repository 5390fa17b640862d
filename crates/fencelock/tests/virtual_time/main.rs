//! Tests what applications need for their own tests: Tokio's paused clock and `TestStore`. Also
//! tests calls outside a Tokio runtime, or on one without timers.
#![cfg(all(feature = "redis", feature = "sqlite", feature = "quorum", feature = "blocking"))]
#![allow(clippy::unwrap_used)]

mod loss;
mod no_runtime;
mod outage;
mod paused;
mod primitives;
mod real_stores;
mod runtimes;
