//! Tests an operator's actions against one of several shared holders.

use super::support::*;
use crate::{RenewRequest, Retain, Wakeup};

fn number_of(grant: &Grant) -> FencingToken {
    grant.fence.token().expect("a share has a number")
}

fn force_release(table: &mut LockTable, number: FencingToken, now: StoreNow) -> bool {
    let retain = Retain::new(millis(60_000));
    table.apply_rule(&name("k"), now, |rules, slot, lines| {
        rules.force_release_share(slot, lines, number, retain, now)
    })
}

fn revoke(table: &mut LockTable, number: FencingToken, now: StoreNow) -> Option<bool> {
    table.apply_rule(&name("k"), now, |rules, slot, lines| {
        rules.revoke_share(slot, lines, number, now)
    })
}

#[test]
fn forced_release_ends_one_share_and_admits_a_waiter() {
    let mut table = table();
    let first = number_of(&grant(&mut table, permits(1, 2), 1, ms(0)));
    let _ = grant(&mut table, permits(1, 2), 2, ms(0));
    let _ = queue(&mut table, permits(1, 2), 3, ms(0));

    assert!(force_release(&mut table, first, ms(1)));
    assert_eq!(holders(&table, ms(1)), [2, 3]);
    assert_eq!(hand_offs(&mut table), [3]);

    assert!(!force_release(&mut table, first, ms(2)));
    assert_eq!(holders(&table, ms(2)), [2, 3]);
}

#[test]
fn forced_release_of_the_last_share_sets_the_retention() {
    let mut table = table();
    let number = number_of(&grant(&mut table, READ, 1, ms(0)));

    assert!(force_release(&mut table, number, ms(1)));

    let record = table.record(&name("k")).expect("a retained record");
    assert_eq!(record.forget_at, ms(60_001).wall);
}

#[test]
fn revoke_notifies_only_the_chosen_share_while_it_lasts() {
    let mut table = table();
    let first = number_of(&grant(&mut table, READ, 1, ms(0)));
    let _ = grant(&mut table, READ, 2, ms(0));

    assert_eq!(revoke(&mut table, first, ms(999)), Some(true));
    assert_eq!(table.take_wakeups(), [(listener(1), Wakeup::Revoked(token(1)))]);

    assert_eq!(revoke(&mut table, first, ms(1_000)), None);
    assert_eq!(table.take_wakeups(), []);
}

#[test]
fn revoke_reports_a_share_that_nobody_renews() {
    let mut table = table();
    let number = number_of(&grant(&mut table, READ, 1, ms(0)));
    let mut renewal = RenewRequest::new(name("k"), token(1), ttl(1_000));
    renewal.unattended = true;
    let _ = table.renew(&[renewal], ms(0));

    assert_eq!(revoke(&mut table, number, ms(1)), Some(false));
    assert_eq!(table.take_wakeups(), []);
}
