//! Tests the stored formats of Redisson's primitives.
//!
//! Raw commands stand in for the Java client. `testing/interop` tests the real one.

mod fair;
mod holds;
mod latch;
mod lock;
mod old_readers;
mod rw;
mod semaphore;

use fencelock_core::{Acquired, Novelty};

const THREAD: &str = "852f3e2f-104b-4219-9d90-e04a2b71bdeb:7";

fn is_granted(answer: &Acquired, novelty: Novelty) -> bool {
    matches!(answer, Acquired::Granted(grant) if grant.novelty == novelty)
}
