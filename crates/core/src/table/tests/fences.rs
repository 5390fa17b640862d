//! Tests how fencing tokens are issued, proposed, reserved and raised.

use super::{sharing::*, *};
use crate::{Fence, HealRequest, Healed, RaiseFenceRequest, Raised, RenewRequest, Renewed, Wakeup};

/// Returns the token that is `offset` above the first grant at `ms(0)`.
fn fence(offset: u64) -> FencingToken {
    fencing_token(ms(0).wall.as_micros() + offset)
}

fn raise(table: &mut LockTable, number: u8, offset: u64) -> Raised {
    table.raise_fence(&RaiseFenceRequest::new(name("k"), token(number), fence(offset)), ms(0))
}

#[test]
fn a_reserved_range_is_repeated_and_later_grants_exceed_it() {
    let mut table = table();
    for _ in 0..2 {
        let reply = table.acquire(&AcquireRequest { reserve: 5, ..mode_request(WRITE, 1) }, ms(0));
        assert_eq!(granted(&reply).fence, Fence::Token(fence(0)));
        assert_eq!(granted(&reply).last_fence, Some(fence(5)));
    }
    let _ = table.acquire(&AcquireRequest { reserve: 3, ..queued_request(WRITE, 2) }, ms(0));
    let _ = release(&mut table, 1, ms(0));
    let Some((_, Wakeup::Granted(hand_off))) = table.take_wakeups().pop() else {
        panic!("no hand-off")
    };
    assert_eq!((hand_off.fencing_token, hand_off.last_fence), (Some(fence(6)), Some(fence(9))));
    let _ = release(&mut table, 2, ms(0));
    for _ in 0..2 {
        let grant = grant(&mut table, WRITE, 3, ms(0));
        assert_eq!((grant.fence, grant.last_fence), (Fence::Token(fence(10)), None));
    }
}

#[test]
fn a_set_reserves_no_range() {
    let mut table = table();
    let reply = table.acquire(&AcquireRequest { reserve: 5, ..request(&["a", "k"], 1) }, ms(0));
    assert_eq!(granted(&reply).last_fence, None);
    let mut renewal = RenewRequest::new(names(&["a", "k"]), token(1), ttl(1_000));
    renewal.reserve = 5;
    assert_eq!(table.renew(&[renewal], ms(0)), [Renewed::extended(millis(1_000))]);
}

#[test]
fn a_raise_can_be_repeated_but_not_lowered() {
    for mode in [WRITE, READ] {
        let mut table = table();
        let _ = grant(&mut table, mode.clone(), 1, ms(0));
        assert_eq!(raise(&mut table, 1, 5), Raised::Raised);
        assert_eq!(raise(&mut table, 1, 5), Raised::Raised);
        assert_eq!(raise(&mut table, 1, 4), Raised::Behind(fence(5)));
        assert_eq!(grant(&mut table, mode, 1, ms(0)).fence, Fence::Token(fence(5)));
    }
}

#[test]
fn a_reader_cannot_raise_to_another_readers_token() {
    let mut table = table();
    let _ = grant(&mut table, READ, 1, ms(0));
    let _ = grant(&mut table, READ, 2, ms(0));
    assert_eq!(raise(&mut table, 1, 1), Raised::Behind(fence(1)));
}

#[test]
fn a_healed_lease_owns_only_a_token_above_the_previous_holders() {
    for (offset, expected) in [(0, Fence::Behind(fence(0))), (1, Fence::Token(fence(1)))] {
        let mut table = table();
        let _ = grant(&mut table, WRITE, 1, ms(0));
        let _ = release(&mut table, 1, ms(0));
        let mut heal = HealRequest::new(name("k"), token(2), ttl(1_000));
        heal.fencing_token = Some(fence(offset));
        assert_eq!(table.heal(&heal, ms(0)), Healed::Healed);
        assert_eq!(grant(&mut table, WRITE, 2, ms(0)).fence, expected);
    }
}
