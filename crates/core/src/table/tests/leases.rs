//! Tests acquiring, releasing and listing leases, at and just before their time boundaries.

use super::support::*;
use crate::{
    Cursor, ForeignKind, HealRequest, Healed, Inspection, ListRequest, NotHeld, Novelty, Refusal,
    Released, Renewed,
};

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

    let mut table = super::support::table();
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
