//! Tests what applications need for their own tests: Tokio's paused clock and `TestStore`. Also
//! tests calls outside a Tokio runtime, or on one without timers, and the timing of hand-offs.
#![cfg(all(feature = "redis", feature = "sqlite", feature = "quorum", feature = "blocking"))]
#![allow(clippy::unwrap_used)]

mod busy_lock;
mod claims;
mod hold_after_cancel;
mod late_hand_off;
mod loss;
#[cfg(unix)] // The testkit starts no servers on Windows.
mod no_runtime;
mod outage;
mod paused;
mod primitives;
#[cfg(unix)] // The testkit starts no servers on Windows.
mod real_stores;
mod runtimes;
mod silent_store;
mod waivers;
