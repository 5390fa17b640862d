//! Request builders and helpers for the table's tests.

pub(super) use core::time::Duration;
pub(super) use std::format;
use std::vec::Vec;

pub(super) use crate::{
    AcquireRequest, Acquired, FencingToken, Grant, LockName, LockTable, Names, Rules, StoreNow,
    StoreTime, Token, Ttl,
};
use crate::{
    EnqueueRequest, InspectRequest, Inspection, ListenerId, Mode, Owner, Queued, RaiseFenceRequest,
    Raised, ReleaseRequest, Released, RenewRequest, Renewed, Wakeup,
};

pub(super) fn at(micros: u64) -> StoreNow {
    StoreNow::same(StoreTime::from_micros(micros))
}

/// Returns the time `millis` after the start of the test clock, which is far from zero.
pub(super) fn ms(millis: u64) -> StoreNow {
    at(1_000_000_000 + millis * 1_000)
}

pub(super) fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("a ttl within the limits")
}

pub(super) fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(super) fn name(text: &str) -> LockName {
    LockName::new(text).expect("a name within the limits")
}

pub(super) fn names(list: &[&str]) -> Names {
    Names::new(list.iter().map(|text| name(text))).expect("a set within the limits")
}

pub(super) fn token(number: u8) -> Token {
    Token::from_bytes([number; Token::BYTES])
}

pub(super) fn fencing_token(number: u64) -> FencingToken {
    FencingToken::new(number).expect("a fencing token within the range")
}

pub(super) fn table() -> LockTable {
    LockTable::new(Rules::default())
}

/// Returns a request for a one-second lease.
pub(super) fn request(list: &[&str], number: u8) -> AcquireRequest {
    AcquireRequest::new(names(list), token(number), ttl(1_000))
}

pub(super) fn granted(reply: &Acquired) -> &Grant {
    match reply {
        Acquired::Granted(grant) => grant,
        other => panic!("expected a grant, not {other:?}"),
    }
}

pub(super) fn take(table: &mut LockTable, list: &[&str], number: u8, now: StoreNow) -> Grant {
    let reply = table.acquire(&request(list, number), now);
    granted(&reply).clone()
}

pub(super) fn describe(step: usize, what: &impl core::fmt::Debug) -> std::string::String {
    format!("step {step}: {what:?}")
}

pub(super) const READ: Mode = Mode::Shared;

pub(super) const WRITE: Mode = Mode::Exclusive;

pub(super) fn permits(permits: u32, limit: u32) -> Mode {
    Mode::Permits { permits, limit }
}

pub(super) fn owned(by: &str) -> Mode {
    Mode::Owned(Owner::new(by).expect("a short owner"))
}

pub(super) fn listener(number: u8) -> ListenerId {
    ListenerId::from_u64(number.into())
}

/// Returns a request for `k` with a listener, which does not enqueue.
pub(super) fn mode_request(mode: Mode, number: u8) -> AcquireRequest {
    let mut req = request(&["k"], number);
    req.mode = mode;
    req.listener = Some(listener(number));
    req
}

pub(super) fn queued_request(mode: Mode, number: u8) -> AcquireRequest {
    let mut req = mode_request(mode, number);
    req.place = Some(EnqueueRequest::new(ttl(500), millis(60_000)));
    req
}

pub(super) fn grant(table: &mut LockTable, mode: Mode, number: u8, now: StoreNow) -> Grant {
    match table.acquire(&mode_request(mode, number), now) {
        Acquired::Granted(grant) => grant,
        other => panic!("expected a grant, not {other:?}"),
    }
}

pub(super) fn queue(table: &mut LockTable, mode: Mode, number: u8, now: StoreNow) -> Queued {
    match table.acquire(&queued_request(mode, number), now) {
        Acquired::Queued(queued) => queued,
        other => panic!("expected `Queued`, not {other:?}"),
    }
}

pub(super) fn is_busy(table: &mut LockTable, mode: Mode, number: u8, now: StoreNow) -> bool {
    matches!(table.acquire(&mode_request(mode, number), now), Acquired::Busy(_))
}

pub(super) fn release(table: &mut LockTable, number: u8, now: StoreNow) -> Released {
    table.release(&ReleaseRequest::new(names(&["k"]), token(number)), now)
}

pub(super) fn renew(table: &mut LockTable, number: u8, span: u64, now: StoreNow) -> Renewed {
    table.renew(&[RenewRequest::new(names(&["k"]), token(number), ttl(span))], now).remove(0)
}

/// Returns the holders in grant order.
pub(super) fn holders(table: &LockTable, now: StoreNow) -> Vec<u8> {
    let record = table.record(&name("k"));
    record.iter().flat_map(|r| r.live_shares(now)).map(|s| s.token.as_bytes()[0]).collect()
}

/// Drains the outbox, and returns the recipients of hand-offs in order.
pub(super) fn hand_offs(table: &mut LockTable) -> Vec<u8> {
    let of = |(_, wakeup): (ListenerId, Wakeup)| match wakeup {
        Wakeup::Granted(hand_off) => Some(hand_off.token.as_bytes()[0]),
        _ => None,
    };
    table.take_wakeups().into_iter().filter_map(of).collect()
}

pub(super) fn renew_names(
    table: &mut LockTable,
    list: &[&str],
    number: u8,
    span: u64,
    now: StoreNow,
) -> Renewed {
    let batch = [RenewRequest::new(names(list), token(number), ttl(span))];
    table.renew(&batch, now).remove(0)
}

pub(super) fn release_names(
    table: &mut LockTable,
    list: &[&str],
    number: u8,
    now: StoreNow,
) -> Released {
    table.release(&ReleaseRequest::new(names(list), token(number)), now)
}

pub(super) fn raise_names(
    table: &mut LockTable,
    list: &[&str],
    number: u8,
    to: u64,
    now: StoreNow,
) -> Raised {
    let request = RaiseFenceRequest::new(names(list), token(number), fencing_token(to));
    table.raise_fence(&request, now)
}

pub(super) fn inspect(table: &LockTable, at: &str, now: StoreNow) -> Inspection {
    table.inspect(&InspectRequest::new(name(at)), now)
}

pub(super) fn is_free(table: &LockTable, at: &str, now: StoreNow) -> bool {
    matches!(inspect(table, at, now), Inspection::Free { .. })
}
