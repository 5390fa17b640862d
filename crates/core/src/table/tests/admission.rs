//! Tests which request is admitted when sets, barging waiters and several kinds of lock compete.

use super::support::*;
use crate::{EnqueueRequest, Mode, ReleaseRequest, Released, Wakeup};

fn set_waiter() -> AcquireRequest {
    AcquireRequest { names: names(&["a", "k"]), ..queued_request(WRITE, 2) }
}

/// Returns a table in which `k` is reserved for [`set_waiter`].
fn reserved() -> LockTable {
    let mut table = table();
    let _ = grant(&mut table, WRITE, 1, ms(0));
    assert!(matches!(table.acquire(&set_waiter(), ms(0)), Acquired::Queued(_)));
    let _ = release(&mut table, 1, ms(0));
    table
}

#[test]
fn a_reserved_name_is_granted_only_to_its_set() {
    let mut table = reserved();
    assert!(is_busy(&mut table, WRITE, 3, ms(0)) && is_busy(&mut table, READ, 3, ms(0)));
    granted(&table.acquire(&set_waiter(), ms(0)));
}

#[test]
fn a_set_that_withdraws_frees_its_reservation() {
    let mut table = reserved();
    let withdrawal = ReleaseRequest::new(set_waiter().names, token(2));
    assert_eq!(table.release(&withdrawal, ms(0)), Released::Withdrawn);
    let _ = grant(&mut table, WRITE, 3, ms(0));
}

#[test]
fn a_set_that_queues_for_another_name_frees_its_reservation() {
    let mut table = reserved();
    let _ = take(&mut table, &["a"], 3, ms(0));
    assert!(matches!(table.acquire(&set_waiter(), ms(0)), Acquired::Queued(_)));
    let _ = grant(&mut table, WRITE, 4, ms(0));
}

#[test]
fn a_barging_waiter_is_woken_but_reserves_nothing() {
    let mut table = table();
    let _ = grant(&mut table, WRITE, 1, ms(0));
    let _ = table.acquire(&AcquireRequest { barging: true, ..queued_request(WRITE, 2) }, ms(0));
    let _ = release(&mut table, 1, ms(0));
    assert_eq!(table.take_wakeups().pop(), Some((listener(2), Wakeup::Turn(token(2)))));
    assert_eq!(grant(&mut table, READ, 3, ms(0)).waiting, 1);
}

#[test]
fn a_polling_reader_is_not_blocked_by_its_own_entry() {
    let mut table = table();
    let _ = grant(&mut table, WRITE, 1, ms(0));
    queue(&mut table, READ, 2, ms(0));
    assert_eq!(grant(&mut table, READ, 2, ms(1_000)).remaining, millis(1_000));
}

#[test]
fn a_writer_waits_for_the_last_share_and_a_permit_for_the_first() {
    for (held, wanted, left) in [(READ, WRITE, 1_000), (permits(1, 2), permits(1, 2), 900)] {
        let mut table = table();
        let _ = grant(&mut table, held.clone(), 1, ms(0));
        let _ = grant(&mut table, held, 2, ms(100));
        assert_eq!(queue(&mut table, wanted, 3, ms(100)).busy.holder.remaining, Some(millis(left)));
    }
}

#[test]
fn a_name_that_changes_its_kind_takes_the_new_limit() {
    let mut table = table();
    let _ = grant(&mut table, Mode::CountDown { count: 5 }, 1, ms(0));
    let _ = grant(&mut table, permits(1, 1), 2, ms(1_000));
    assert!(is_busy(&mut table, permits(1, 1), 3, ms(1_000)));
}

#[test]
fn a_barrier_counts_neither_an_expired_party_nor_one_party_twice() {
    let (mut table, party) = (table(), || Mode::Meeting { parties: 3 });
    queue(&mut table, party(), 1, ms(0));
    let place = Some(EnqueueRequest::new(ttl(500), millis(1_000)));
    let _ = table.acquire(&AcquireRequest { place, ..mode_request(party(), 2) }, ms(0));
    queue(&mut table, party(), 3, ms(2_000));
    queue(&mut table, party(), 3, ms(2_000));
    let _ = grant(&mut table, party(), 4, ms(2_000));
    assert_eq!(hand_offs(&mut table), [1, 3]);
}

#[test]
fn polling_a_latch_does_not_free_its_name() {
    let mut table = table();
    let _ = grant(&mut table, Mode::CountDown { count: 2 }, 1, ms(0));
    assert!(is_busy(&mut table, Mode::Opening { count: 2 }, 2, ms(0)));
    assert!(matches!(table.acquire(&mode_request(WRITE, 3), ms(0)), Acquired::Foreign(_)));
}
