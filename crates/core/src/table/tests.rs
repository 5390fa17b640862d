//! Tests the table with boundary examples, with invariants over random sequences, and against a
//! naive model that keeps history instead of records.

mod admission;
mod examples;
mod fences;
mod holders;
mod invariants;
mod model;
mod operations;
mod queue;
mod queue_invariants;
mod sharing;
mod sharing_invariants;

use std::format;

use core::time::Duration;

use crate::{
    AcquireRequest, Acquired, FencingToken, Grant, LockName, LockTable, Names, Rules, StoreNow,
    StoreTime, Token, Ttl,
};

fn at(micros: u64) -> StoreNow {
    StoreNow::same(StoreTime::from_micros(micros))
}

/// Returns the time `millis` after the start of the test clock, which is far from zero.
fn ms(millis: u64) -> StoreNow {
    at(1_000_000_000 + millis * 1_000)
}

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("a ttl within the limits")
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn name(text: &str) -> LockName {
    LockName::new(text).expect("a name within the limits")
}

fn names(list: &[&str]) -> Names {
    Names::new(list.iter().map(|text| name(text))).expect("a set within the limits")
}

fn token(number: u8) -> Token {
    Token::from_bytes([number; Token::BYTES])
}

fn fencing_token(number: u64) -> FencingToken {
    FencingToken::new(number).expect("a fencing token within the range")
}

fn table() -> LockTable {
    LockTable::new(Rules::default())
}

/// Returns a request for a one-second lease.
fn request(list: &[&str], number: u8) -> AcquireRequest {
    AcquireRequest::new(names(list), token(number), ttl(1_000))
}

fn granted(reply: &Acquired) -> &Grant {
    match reply {
        Acquired::Granted(grant) => grant,
        other => panic!("expected a grant, not {other:?}"),
    }
}

fn take(table: &mut LockTable, list: &[&str], number: u8, now: StoreNow) -> Grant {
    let reply = table.acquire(&request(list, number), now);
    granted(&reply).clone()
}

fn describe(step: usize, what: &impl core::fmt::Debug) -> std::string::String {
    format!("step {step}: {what:?}")
}
