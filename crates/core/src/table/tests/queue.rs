//! Tests queue entries at their time boundaries and limits.

use std::vec::Vec;

use super::support::*;
use crate::{
    EnqueueRequest, ForceReleaseRequest, Forced, HandOff, HealRequest, Healed, InspectRequest,
    Inspection, ListenerId, NotHeld, Novelty, Queued, Refusal, Released, RenewRequest, Renewed,
    Retain, RevokeRequest, Revoked, ShortenRequest, Wakeup,
};

/// Returns a request that waits for `k`, with a 1-second claim and a 20-second queue entry.
fn waiter(number: u8) -> AcquireRequest {
    let mut req = request(&["k"], number);
    req.ttl = ttl(60_000);
    req.place = Some(EnqueueRequest::new(ttl(1_000), millis(20_000)));
    req
}

/// Returns a [`waiter`] request whose wakeups go to `listener`.
fn subscribed_waiter(number: u8, listener: u64) -> AcquireRequest {
    let mut request = waiter(number);
    request.listener = Some(ListenerId::from_u64(listener));
    request
}

fn queued(reply: Acquired) -> Queued {
    match reply {
        Acquired::Queued(queued) => queued,
        other => panic!("expected `Queued`, not {other:?}"),
    }
}

/// A table in which token 1 holds `k` for an hour.
fn held() -> LockTable {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.ttl = ttl(3_600_000);
    let _ = granted(&table.acquire(&req, ms(0)));
    table
}

fn holder(table: &LockTable, now: StoreNow) -> Option<Token> {
    table.record(&name("k")).filter(|record| record.is_live(now))?.token
}

fn queued_tokens(table: &LockTable) -> Vec<Token> {
    table.wait_queue(&name("k")).map(|entry| entry.token).collect()
}

#[test]
fn entry_is_served_only_until_it_expires() {
    let end = ms(100).lease.as_micros() + 20_000_000;
    for (micros, served) in [(end, true), (end + 1, false)] {
        let mut table = held();
        let _ = queued(table.acquire(&waiter(2), ms(100)));
        assert_eq!(release(&mut table, 1, at(micros)), Released::Held);
        assert_eq!(holder(&table, at(micros)), served.then_some(token(2)));
        assert_eq!(queued_tokens(&table), []);
    }
}

#[test]
fn polling_extends_an_entry() {
    let mut table = held();
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    let _ = queued(table.acquire(&waiter(3), ms(0)));
    assert_eq!(queued(table.acquire(&waiter(2), ms(20_000))).position, 1);
    // An expired entry that has not been removed keeps its position when its waiter polls.
    assert_eq!(queued(table.acquire(&waiter(3), ms(30_000))).position, 2);
    assert_eq!(release(&mut table, 1, ms(40_000)), Released::Held);
    assert_eq!(holder(&table, ms(40_000)), Some(token(2)));
}

#[test]
fn expired_claim_passes_to_the_next_waiter() {
    let mut table = held();
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    let _ = queued(table.acquire(&waiter(3), ms(0)));
    assert_eq!(release(&mut table, 1, ms(10)), Released::Held);
    let end = ms(1_010).lease.as_micros();
    let again = table.clone().acquire(&waiter(2), at(end - 1));
    assert_eq!(granted(&again).remaining, Duration::from_micros(1));
    assert_eq!(queued(table.clone().acquire(&waiter(3), at(end - 1))).position, 1);
    let late = table.clone().acquire(&waiter(2), at(end));
    assert_eq!(late, Acquired::Refused(Refusal::TokenRetired));
    assert_eq!(granted(&table.acquire(&waiter(3), at(end))).novelty, Novelty::Fresh);
    let batch = [RenewRequest::new(name("k"), token(2), ttl(1_000))];
    assert_eq!(table.renew(&batch, at(end)), [Renewed::NotHeld(NotHeld::Taken)]);
}

#[test]
fn full_queue_refuses_only_new_waiters() {
    let mut table = LockTable::new(Rules { max_waiting: 2, ..Rules::default() });
    let _ = take(&mut table, &["k"], 1, ms(0));
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    let _ = queued(table.acquire(&waiter(3), ms(0)));
    let full = table.acquire(&waiter(4), ms(0));
    assert_eq!(full, Acquired::Refused(Refusal::QueueFull));
    assert_eq!(queued_tokens(&table), [token(2), token(3)]);
    assert!(matches!(table.acquire(&request(&["k"], 5), ms(0)), Acquired::Busy(_)));
    assert_eq!(queued(table.acquire(&waiter(3), ms(1))).position, 2);
    assert_eq!(release(&mut table, 2, ms(1)), Released::Withdrawn);
    assert_eq!(queued(table.acquire(&waiter(4), ms(1))).position, 2);
}

#[test]
fn release_skips_disconnected_waiters() {
    let mut table = held();
    let gone = ListenerId::from_u64(7);
    let _ = queued(table.acquire(&subscribed_waiter(2, 7), ms(0)));
    let _ = queued(table.acquire(&subscribed_waiter(3, 7), ms(0)));
    let _ = queued(table.acquire(&subscribed_waiter(4, 8), ms(0)));
    let _ = queued(table.acquire(&subscribed_waiter(5, 7), ms(0)));
    let _ = queued(table.acquire(&subscribed_waiter(6, 9), ms(0)));
    table.set_gone(gone);
    let _ = table.take_wakeups();
    assert_eq!(release(&mut table, 1, ms(10)), Released::Held);
    assert_eq!(holder(&table, ms(10)), Some(token(4)));
    assert_eq!(queued_tokens(&table), [token(5), token(6)]);
    let mut hand_off = HandOff::new(token(4), ms(0).lease, ms(10).lease, millis(1_000));
    hand_off.fencing_token = table.record(&name("k")).and_then(|record| record.fencing_token);
    hand_off.waiting = 2;
    let outbox = table.take_wakeups();
    assert_eq!(outbox[0], (ListenerId::from_u64(8), Wakeup::Granted(hand_off)));
    // The next waiter is sent a wakeup even though its listener is gone.
    assert_eq!(outbox[1..], [(gone, Wakeup::Next(token(5), millis(1_000)))]);
}

#[test]
fn one_request_skips_at_most_a_thousand_waiters() {
    let mut table = held();
    let number = |index: u32| {
        let mut bytes = [9; Token::BYTES];
        bytes[..4].copy_from_slice(&index.to_le_bytes());
        Token::from_bytes(bytes)
    };
    for index in 0..1_500 {
        let mut req = subscribed_waiter(0, 7);
        req.token = number(index);
        let _ = queued(table.acquire(&req, ms(0)));
    }
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    table.set_gone(ListenerId::from_u64(7));
    assert_eq!(release(&mut table, 1, ms(1)), Released::Held);
    assert_eq!(holder(&table, ms(1)), None);
    assert_eq!(table.waiting(&name("k")), 501);
    // The next request continues the skipping, and does not overtake the waiters.
    let busy = table.acquire(&request(&["k"], 3), ms(2));
    assert!(matches!(busy, Acquired::Busy(_)), "{busy:?}");
    assert_eq!(holder(&table, ms(2)), Some(token(2)));
}

#[test]
fn sweep_removes_only_fully_expired_queues() {
    let mut table = held();
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    let _ = queued(table.acquire(&waiter(3), ms(10_000)));
    table.sweep(ms(30_000));
    assert_eq!(queued_tokens(&table), [token(2), token(3)]);
    table.sweep(at(ms(30_000).lease.as_micros() + 1));
    assert_eq!(queued_tokens(&table), []);
}

#[test]
fn shortening_notifies_the_first_waiter() {
    let mut table = held();
    let _ = queued(table.acquire(&subscribed_waiter(2, 7), ms(0)));
    let _ = table.take_wakeups();
    let _ = table.shorten(&ShortenRequest::new(name("k"), token(1), ttl(50)), ms(10));
    let wakeup = (ListenerId::from_u64(7), Wakeup::Next(token(2), millis(50)));
    assert_eq!(table.take_wakeups(), [wakeup]);
    let end = ms(60).lease.as_micros();
    assert_eq!(queued(table.clone().acquire(&waiter(2), at(end - 1))).position, 1);
    assert_eq!(granted(&table.acquire(&waiter(2), at(end))).novelty, Novelty::Fresh);
}

#[test]
fn holder_is_notified_only_of_the_first_waiter() {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.listener = Some(ListenerId::from_u64(5));
    let _ = table.acquire(&req, ms(0));
    let waiting = [(ListenerId::from_u64(5), Wakeup::Waiting(token(1)))];
    let _ = queued(table.acquire(&waiter(2), ms(1)));
    assert_eq!(table.take_wakeups(), waiting);
    let _ = queued(table.acquire(&waiter(2), ms(2)));
    let _ = queued(table.acquire(&waiter(3), ms(3)));
    assert_eq!(table.take_wakeups(), []);
    // The holder is notified again when an emptied queue gets a waiter.
    for number in [2, 3] {
        assert_eq!(release(&mut table, number, ms(4)), Released::Withdrawn);
    }
    let _ = queued(table.acquire(&waiter(4), ms(5)));
    assert_eq!(table.take_wakeups(), waiting);
}

#[test]
fn forced_release_passes_a_reservation_to_the_next_waiter() {
    let mut table = held();
    let mut set = waiter(2);
    set.names = names(&["k", "l"]);
    let _ = queued(table.acquire(&set, ms(0)));
    let _ = queued(table.acquire(&waiter(3), ms(0)));
    assert_eq!(release(&mut table, 1, ms(1)), Released::Held);
    assert_eq!(table.revoke(&RevokeRequest::new(name("k")), ms(1)), Revoked::WasFree);
    let forced = table.force_release(&ForceReleaseRequest::new(name("k")), ms(1));
    assert!(matches!(forced, Forced::Removed(_)), "{forced:?}");
    assert_eq!(holder(&table, ms(1)), Some(token(3)));
}

#[test]
fn waiter_queues_behind_a_healed_lease() {
    let mut table = held();
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    table.delete(&name("k"));
    // The queue was deleted with the record.
    let heal = HealRequest::new(name("k"), token(1), ttl(1_000));
    assert_eq!(table.heal(&heal, ms(1)), Healed::Healed);
    assert_eq!(queued(table.acquire(&waiter(2), ms(1))).position, 1);
    assert_eq!(release(&mut table, 1, ms(2)), Released::Held);
    assert_eq!(holder(&table, ms(2)), Some(token(2)));
}

#[test]
fn queue_outlives_an_expired_record() {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.retain = Retain::NOTHING;
    let before = granted(&table.acquire(&req, ms(0))).fence.token();
    let _ = queued(table.acquire(&waiter(2), ms(0)));
    let gone = Inspection::Free { fencing_token: None };
    assert_eq!(table.inspect(&InspectRequest::new(name("k")), ms(5_000)), gone);
    let _ = table.acquire(&request(&["k"], 3), ms(5_000));
    assert_eq!(holder(&table, ms(5_000)), Some(token(2)));
    let written = table.record(&name("k")).and_then(|record| record.fencing_token);
    assert!(written > before, "{written:?} after {before:?}");
}
