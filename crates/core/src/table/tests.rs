//! Tests the table with boundary examples, with invariants over random sequences, and against a
//! naive model that keeps history instead of records.

mod admission;
mod fences;
mod heal;
mod holders;
mod invariants;
mod leases;
mod model;
mod one_share;
mod operations;
mod queue;
mod queue_invariants;
mod reservations;
mod sharing;
mod sharing_invariants;
mod support;
