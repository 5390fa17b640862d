//! Tests which names a waiting set reserves when it moves to another name's queue.

use std::vec::Vec;

use super::support::*;
use crate::EnqueueRequest;

const SET: [&str; 4] = ["a", "b", "c", "d"];
const WAITER: u8 = 9;

/// Returns a request for all four names, which keeps its reservations.
fn waiting_set() -> AcquireRequest {
    let mut place = EnqueueRequest::new(ttl(500), millis(60_000));
    place.keeps_reservations = true;
    AcquireRequest { place: Some(place), ..request(&SET, WAITER) }
}

/// Sends the request, and returns the names that are then reserved for it.
fn reserved_after(table: &mut LockTable, set: &AcquireRequest) -> Vec<&'static str> {
    let reply = table.acquire(set, ms(0));
    assert!(matches!(reply, Acquired::Queued(_)), "{reply:?}");

    let is_reserved = |text: &&str| {
        let record = table.record(&name(text));
        record.is_some_and(|record| record.is_reserved_for(token(WAITER), ms(0)))
    };
    SET.into_iter().filter(is_reserved).collect()
}

/// Lets the set wait for `a` until it is handed that name, while `c` stays busy.
fn handed_the_first_name(set: &AcquireRequest) -> LockTable {
    let mut table = table();
    let _ = take(&mut table, &["a"], 1, ms(0));
    let _ = take(&mut table, &["c"], 2, ms(0));
    assert!(reserved_after(&mut table, set).is_empty());

    let _ = release_names(&mut table, &["a"], 1, ms(0));
    table
}

#[test]
fn a_set_that_has_not_moved_reserves_nothing() {
    let mut table = table();
    let _ = take(&mut table, &["c"], 1, ms(0));

    for _ in 0..2 {
        assert!(reserved_after(&mut table, &waiting_set()).is_empty());
    }
}

#[test]
fn a_set_that_moves_on_reserves_the_names_before_the_busy_one() {
    let set = waiting_set();
    let mut table = handed_the_first_name(&set);

    assert_eq!(reserved_after(&mut table, &set), ["a", "b"]);
}

#[test]
fn a_set_that_moves_back_leaves_the_later_queue_and_reserves_earlier_names() {
    let set = waiting_set();
    let mut table = table();
    let _ = take(&mut table, &["c"], 1, ms(0));
    assert!(reserved_after(&mut table, &set).is_empty());
    let _ = take(&mut table, &["b"], 2, ms(0));

    assert_eq!(reserved_after(&mut table, &set), ["a"]);
    assert_eq!(table.waiting(&name("c")), 0);
}

#[test]
fn a_set_gives_up_its_reservation_unless_it_asks_to_keep_it() {
    let place = Some(EnqueueRequest::new(ttl(500), millis(60_000)));
    let without_the_flag = AcquireRequest { place, ..waiting_set() };
    let barging = AcquireRequest { barging: true, ..waiting_set() };

    for set in [without_the_flag, barging] {
        let mut table = handed_the_first_name(&waiting_set());
        assert!(reserved_after(&mut table, &set).is_empty());
    }
}
