//! Tests each operation at and just before its time boundary, and when it is refused.

use super::*;
use crate::{
    Cursor, ExchangeRequest, Exchanged, Fence, ForceReleaseRequest, Forced, ForeignKind,
    HealRequest, Healed, InspectRequest, Inspection, ListRequest, NotHeld, Novelty,
    RaiseFenceRequest, Raised, Refusal, ReleaseRequest, Released, RenewRequest, Renewed, Retain,
    ShortenRequest, Shortened,
};

fn renew_names(
    table: &mut LockTable,
    list: &[&str],
    number: u8,
    span: u64,
    now: StoreNow,
) -> Renewed {
    let batch = [RenewRequest::new(names(list), token(number), ttl(span))];
    table.renew(&batch, now).remove(0)
}

fn release_names(table: &mut LockTable, list: &[&str], number: u8, now: StoreNow) -> Released {
    table.release(&ReleaseRequest::new(names(list), token(number)), now)
}

fn raise_names(table: &mut LockTable, list: &[&str], number: u8, to: u64, now: StoreNow) -> Raised {
    let request = RaiseFenceRequest::new(names(list), token(number), fencing_token(to));
    table.raise_fence(&request, now)
}

fn inspect(table: &LockTable, at: &str, now: StoreNow) -> Inspection {
    table.inspect(&InspectRequest::new(name(at)), now)
}

fn is_free(table: &LockTable, at: &str, now: StoreNow) -> bool {
    matches!(inspect(table, at, now), Inspection::Free { .. })
}

#[test]
fn lease_expires_exactly_at_its_end() {
    let mut table = table();
    let _ = take(&mut table, &["k"], 1, ms(0));
    let end = 1_000_000_000 + 1_000_000;
    let busy = table.clone().acquire(&request(&["k"], 2), at(end - 1));
    assert!(matches!(busy, Acquired::Busy(_)));
    assert_eq!(
        renew_names(&mut table.clone(), &["k"], 1, 500, at(end - 1)),
        Renewed::extended(millis(500))
    );
    assert_eq!(
        renew_names(&mut table.clone(), &["k"], 1, 500, at(end)),
        Renewed::NotHeld(NotHeld::Expired)
    );
    assert_eq!(release_names(&mut table.clone(), &["k"], 1, at(end - 1)), Released::Held);
    assert_eq!(release_names(&mut table.clone(), &["k"], 1, at(end)), Released::Expired);
    let next = take(&mut table, &["k"], 2, at(end));
    assert_eq!(next.novelty, Novelty::Fresh);
}

#[test]
fn request_is_refused_only_after_its_deadline() {
    let mut req = request(&["k"], 1);
    req.deadline = Some(ms(5).lease);
    assert!(matches!(table().acquire(&req, ms(5)), Acquired::Granted(_)));
    let late = StoreTime::from_micros(ms(5).lease.as_micros() + 1);
    let late = StoreNow::same(late);
    assert_eq!(table().acquire(&req, late), Acquired::Refused(Refusal::DeadlinePassed));

    let mut heal = HealRequest::new(name("k"), token(1), ttl(1_000));
    heal.deadline = req.deadline;
    assert_eq!(table().heal(&heal, ms(5)), Healed::Healed);
    assert_eq!(table().heal(&heal, late), Healed::Refused(Refusal::DeadlinePassed));
}

#[test]
fn resent_acquire_is_granted_after_its_deadline() {
    let mut table = table();
    let mut req = request(&["k"], 1);
    req.deadline = Some(ms(5).lease);
    let first = granted(&table.acquire(&req, ms(5))).clone();
    let reply = table.acquire(&req, ms(305));
    let again = granted(&reply);
    assert_eq!((again.fence, again.remaining), (first.fence, millis(700)));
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
fn resent_release_gets_the_same_result() {
    let mut table = table();
    let _ = take(&mut table, &["k"], 1, ms(0));
    let mut ended = table.clone();
    for _ in 0..2 {
        assert_eq!(release_names(&mut table, &["k"], 1, ms(10)), Released::Held);
        assert_eq!(release_names(&mut ended, &["k"], 1, ms(1_000)), Released::Expired);
    }
}

#[test]
fn forced_release_counts_as_an_expiry() {
    let mut table = table();
    let _ = take(&mut table, &["k"], 1, ms(0));
    let forced = table.force_release(&ForceReleaseRequest::new(name("k")), ms(10));
    assert!(matches!(forced, Forced::Removed(_)));
    assert_eq!(renew_names(&mut table, &["k"], 1, 500, ms(10)), Renewed::NotHeld(NotHeld::Expired));
    assert_eq!(release_names(&mut table, &["k"], 1, ms(10)), Released::Expired);
    let late = table.acquire(&request(&["k"], 1), ms(10));
    assert_eq!(late, Acquired::Refused(Refusal::TokenRetired));
    let _ = take(&mut table, &["k"], 2, ms(10));
    let again = table.force_release(&ForceReleaseRequest::new(name("k")), ms(1_010));
    assert_eq!(again, Forced::WasFree);
}

#[test]
fn shortened_lease_expires_exactly_at_its_new_end() {
    let mut table = table();
    let _ = take(&mut table, &["k"], 1, ms(0));
    let req = ShortenRequest::new(name("k"), token(1), ttl(100));
    let reply = table.shorten(&req, ms(50));
    assert_eq!(reply, Shortened::Shortened { remaining: millis(100) });
    assert!(!is_free(&table, "k", at(ms(150).lease.as_micros() - 1)));
    assert!(is_free(&table, "k", ms(150)));
    assert_eq!(table.shorten(&req, ms(150)), Shortened::NotHeld(NotHeld::Expired));
}

#[test]
fn exchange_invalidates_the_old_token() {
    let mut table = table();
    let before = take(&mut table, &["k"], 1, ms(0));
    let req = ExchangeRequest::new(name("k"), token(1), token(2), ttl(100));
    let Exchanged::Granted(grant) = table.exchange_token(&req, ms(999)) else {
        panic!("expected a grant before the lease expires");
    };
    assert!(grant.fence.token() > before.fence.token());
    assert_eq!(grant.remaining, millis(100));
    assert_eq!(renew_names(&mut table, &["k"], 1, 500, ms(999)), Renewed::NotHeld(NotHeld::Taken));
    let second = ExchangeRequest::new(name("k"), token(1), token(3), ttl(100));
    assert_eq!(table.exchange_token(&second, ms(999)), Exchanged::NotHeld(NotHeld::Taken));
}

#[test]
fn heal_keeps_track_of_which_lease_wrote_the_token() {
    let mut table = table();
    let grant = take(&mut table, &["k"], 1, ms(0));
    let written = grant.fence.token().expect("the grant has a fencing token");
    let mut req = HealRequest::new(name("k"), token(1), ttl(1_000));
    req.fencing_token = Some(written);
    assert_eq!(table.heal(&req, ms(1_000)), Healed::Healed);
    assert_eq!(raise_names(&mut table, &["k"], 1, written.as_u64(), ms(1_000)), Raised::Raised);
    // Healing to the same fencing token does not make another lease its writer.
    let mut other = HealRequest::new(name("k"), token(2), ttl(1_000));
    other.fencing_token = Some(written);
    assert_eq!(table.heal(&other, ms(2_000)), Healed::Healed);
    let reply = raise_names(&mut table, &["k"], 2, written.as_u64(), ms(2_000));
    assert_eq!(reply, Raised::Behind(written));
}

#[test]
fn heal_restores_only_the_missing_names() {
    let mut table = table();
    let _ = take(&mut table, &["a", "b"], 1, ms(0));
    table.delete(&name("b"));
    let req = HealRequest::new(names(&["a", "b"]), token(1), ttl(5_000));
    assert_eq!(table.heal(&req, ms(100)), Healed::Healed);
    assert_eq!(table.record(&name("a")).map(|record| record.end), Some(ms(1_000).lease));
    assert_eq!(table.record(&name("b")).map(|record| record.end), Some(ms(5_100).lease));
}

#[test]
fn wall_clock_step_does_not_affect_leases() {
    let mut table = table();
    let both = |lease, wall| StoreNow {
        lease: StoreTime::from_micros(lease),
        wall: StoreTime::from_micros(wall),
    };
    let _ = take(&mut table, &["k"], 1, both(5_000_000, 1_000_000_000));
    // A wall clock that jumps by a year neither ends the lease nor forgets it.
    let jumped = both(5_500_000, 31_536_000_000_000);
    assert!(!is_free(&table, "k", jumped));
    assert_eq!(table.sweep(jumped), 1);
    assert_eq!(renew_names(&mut table, &["k"], 1, 1_000, jumped), Renewed::extended(millis(1_000)));
}

#[test]
fn set_release_frees_its_names_and_reports_the_worst_result() {
    let mut table = table();
    let _ = take(&mut table, &["a", "b", "c"], 1, ms(0));
    table.insert_foreign(name("b"), ForeignKind::String);
    assert_eq!(release_names(&mut table, &["a", "b", "c"], 1, ms(1)), Released::Taken);
    assert!(is_free(&table, "a", ms(1)) && is_free(&table, "c", ms(1)));
    assert_eq!(inspect(&table, "b", ms(1)), Inspection::Foreign(ForeignKind::String));

    let mut table = super::table();
    let _ = take(&mut table, &["a", "b"], 1, ms(0));
    table.delete(&name("a"));
    assert_eq!(release_names(&mut table, &["a", "b"], 1, ms(1)), Released::Expired);
}

#[test]
fn paged_listing_is_complete() {
    let mut table = table();
    for number in 0..10 {
        let _ = take(&mut table, &[&format!("p{number}")], number, ms(0));
    }
    let _ = take(&mut table, &["q"], 11, ms(0));
    let _ = release_names(&mut table, &["p3"], 3, ms(1));
    let mut req = ListRequest::new("p");
    req.limit = 3;
    let mut seen = std::vec::Vec::new();
    for _ in 0..4 {
        let page = table.list(&req, ms(1));
        seen.extend(page.locks.into_iter().map(|(at, _)| at));
        req.cursor = page.next;
        if req.cursor.is_none() {
            break;
        }
    }
    assert_eq!(req.cursor, None::<Cursor>);
    let expected: std::vec::Vec<_> =
        [0, 1, 2, 4, 5, 6, 7, 8, 9].map(|number| name(&format!("p{number}"))).into();
    assert_eq!(seen, expected);
}
