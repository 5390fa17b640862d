//! Tests how fencing tokens are issued, proposed, reserved and raised.

use super::support::*;
use crate::{
    Fence, HealRequest, Healed, Inspection, RaiseFenceRequest, Raised, ReleaseRequest, Released,
    RenewRequest, Renewed, Retain, Wakeup,
};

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

#[test]
fn a_lease_that_owns_no_token_reserves_no_range() {
    let mut table = table();
    let _ = grant(&mut table, WRITE, 1, ms(0));
    let _ = release(&mut table, 1, ms(0));
    let heal = HealRequest::new(name("k"), token(2), ttl(1_000));
    assert_eq!(table.heal(&heal, ms(0)), Healed::Healed);

    let mut renewal = RenewRequest::new(name("k"), token(2), ttl(1_000));
    renewal.reserve = 5;
    assert_eq!(table.renew(&[renewal], ms(0)), [Renewed::extended(millis(1_000))]);
}

#[test]
fn token_is_the_clock_or_the_previous_token_plus_one() {
    let mut table = table();
    let first = take(&mut table, &["k"], 1, ms(0));
    assert_eq!(first.fence, Fence::Token(fencing_token(1_000_000_000)));
    let _ = release_names(&mut table, &["k"], 1, ms(0));
    let second = take(&mut table, &["k"], 2, ms(0));
    assert_eq!(second.fence, Fence::Token(fencing_token(1_000_000_001)));
    let _ = release_names(&mut table, &["k"], 2, ms(0));
    // The fencing token still increases after the wall clock steps back.
    let earlier = StoreNow { lease: ms(1).lease, wall: StoreTime::from_micros(5) };
    let third = take(&mut table, &["k"], 3, earlier);
    assert_eq!(third.fence, Fence::Token(fencing_token(1_000_000_002)));
}

#[test]
fn record_is_kept_until_the_clock_passes_its_token() {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.retain = Retain::NOTHING;
    req.floor = Some(fencing_token(1_000_000_000 + 5_000_000));
    let grant = granted(&table.acquire(&req, ms(0))).clone();
    let mut release = ReleaseRequest::new(name("k"), token(1));
    release.retain = Retain::NOTHING;
    assert_eq!(table.release(&release, ms(1)), Released::Held);
    let highest = grant.fence.token().expect("the grant has a fencing token");
    let kept = Inspection::Free { fencing_token: Some(highest) };
    assert_eq!(inspect(&table, "k", at(highest.as_u64())), kept);
    assert_eq!(table.sweep(at(highest.as_u64())), 1);
    let gone = Inspection::Free { fencing_token: None };
    assert_eq!(inspect(&table, "k", at(highest.as_u64() + 1)), gone);
    assert_eq!(table.sweep(at(highest.as_u64() + 1)), 0);
    let next = take(&mut table, &["k"], 2, at(highest.as_u64() + 1));
    assert!(next.fence.token() > Some(highest));
}

#[test]
fn proposed_token_may_be_at_most_ten_seconds_ahead() {
    for (ahead, allowed) in [(10_000_000, true), (10_000_001, false)] {
        let mut req = request(&["k"], 1);
        req.proposed = Some(fencing_token(1_000_000_000 + ahead));
        let mut table = table();
        let reply = table.acquire(&req, ms(0));
        assert_eq!(matches!(reply, Acquired::Granted(_)), allowed, "{reply:?}");
        assert_eq!(table.record(&name("k")).is_some(), allowed);
    }
}

#[test]
fn proposed_token_must_exceed_the_record_and_the_floor() {
    let mut table = table();
    let grant = take(&mut table, &["k"], 1, ms(0));
    let last = grant.fence.token().expect("the grant has a fencing token").as_u64();
    let _ = release_names(&mut table, &["k"], 1, ms(0));
    for (proposed, floor, fence) in [
        (last - 1, None, Fence::Behind(fencing_token(last))),
        (last, None, Fence::Behind(fencing_token(last))),
        (last + 1, None, Fence::Token(fencing_token(last + 1))),
        (last + 1, Some(last + 1), Fence::Behind(fencing_token(last + 1))),
        (last + 2, Some(last + 1), Fence::Token(fencing_token(last + 2))),
    ] {
        let mut req = request(&["k"], 2);
        req.proposed = Some(fencing_token(proposed));
        req.floor = floor.map(fencing_token);
        let mut table = table.clone();
        let reply = table.acquire(&req, ms(0));
        assert_eq!(granted(&reply).fence, fence);
        // A resent request gets the same reply.
        let reply = table.acquire(&req, ms(1));
        assert_eq!(granted(&reply).fence, fence);
    }
}

#[test]
fn record_is_kept_until_the_clock_passes_a_raised_token() {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.retain = Retain::NOTHING;
    let _ = table.acquire(&req, ms(0));
    let raised = 1_000_000_000 + 5_000_000;
    assert_eq!(raise_names(&mut table, &["k"], 1, raised, ms(1)), Raised::Raised);
    // The fencing token is not reissued, although the lease expired long ago.
    let next = take(&mut table.clone(), &["k"], 2, at(raised));
    assert_eq!(next.fence, Fence::Token(fencing_token(raised + 1)));
    let next = take(&mut table, &["k"], 2, at(raised + 1));
    assert_eq!(next.fence, Fence::Token(fencing_token(raised + 1)));
}

#[test]
fn set_with_unequal_tokens_needs_a_raise() {
    let mut table = table();
    let req = request(&["a", "b"], 1);
    let first =
        granted(&table.acquire(&req, ms(0))).fence.token().expect("the grant has a fencing token");
    let ahead = first.as_u64() + 10;
    assert_eq!(raise_names(&mut table, &["a"], 1, ahead, ms(1)), Raised::Raised);
    let reply = table.acquire(&req, ms(2));
    assert_eq!(granted(&reply).fence, Fence::Behind(fencing_token(ahead)));
    assert_eq!(raise_names(&mut table, &["a", "b"], 1, ahead + 1, ms(3)), Raised::Raised);
    let reply = table.acquire(&req, ms(4));
    assert_eq!(granted(&reply).fence, Fence::Token(fencing_token(ahead + 1)));
}

#[test]
fn token_range_grows_only_to_the_clock_limit() {
    let mut table = table();
    let grant = take(&mut table, &["k"], 1, ms(0));
    let Fence::Token(first) = grant.fence else { panic!("expected a fencing token: {grant:?}") };
    let mut req = RenewRequest::new(name("k"), token(1), ttl(1_000));
    req.reserve = AcquireRequest::MAX_RESERVE;
    let limit = ms(0).wall.as_micros() + 10_000_000;
    let steps = (limit - first.as_u64()) / u64::from(AcquireRequest::MAX_RESERVE);
    let mut last = first;
    for _ in 0..steps + 3 {
        match table.renew(&[req.clone()], ms(0)).remove(0) {
            Renewed::Extended { last_fence, .. } => last = last_fence.unwrap_or(first),
            other => panic!("expected a renewal, not {other:?}"),
        }
        assert!(last.as_u64() <= limit, "{last} is more than ten seconds ahead");
    }
    assert_eq!(last.as_u64(), first.as_u64() + steps * u64::from(AcquireRequest::MAX_RESERVE));
    req.reserve = u32::try_from(limit - last.as_u64()).expect("less than one range");
    let _ = table.renew(&[req], ms(0));
    let written = table.record(&name("k")).and_then(|record| record.fencing_token);
    assert_eq!(written.map(FencingToken::as_u64), Some(limit));
}
