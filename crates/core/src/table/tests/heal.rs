//! Tests restoring a lease that the caller holds on other nodes.

use super::support::*;
use crate::{HealRequest, Healed, Owner, Raised, Refusal, Released};

fn heal(number: u8, owner: Option<&str>) -> HealRequest {
    let owner = owner.map(|owner| Owner::new(owner).expect("an owner"));
    HealRequest { owner, ..HealRequest::new(name("k"), token(number), ttl(1_000)) }
}

#[test]
fn a_heal_neither_displaces_a_holder_nor_revives_a_released_lease() {
    for mode in [WRITE, READ] {
        let mut table = table();
        let _ = grant(&mut table, mode, 1, ms(0));
        assert_eq!(table.heal(&heal(1, None), ms(0)), Healed::Healed);
        assert!(matches!(table.heal(&heal(2, None), ms(0)), Healed::Busy(_)));
        let _ = release(&mut table, 1, ms(0));
        assert_eq!(table.heal(&heal(1, None), ms(0)), Healed::Refused(Refusal::TokenRetired));
        assert_eq!(table.heal(&heal(2, None), ms(0)), Healed::Healed);
    }
}

#[test]
fn a_heal_joins_only_the_holds_of_its_owner() {
    let mut table = table();
    let _ = grant(&mut table, owned("a"), 1, ms(0));
    assert!(matches!(table.heal(&heal(2, Some("b")), ms(0)), Healed::Busy(_)));
    assert_eq!(table.heal(&heal(3, Some("a")), ms(0)), Healed::Healed);
    assert_eq!(holders(&table, ms(0)), [1, 3]);
}

#[test]
fn a_heal_is_refused_after_its_deadline() {
    let request = HealRequest { deadline: Some(ms(5).lease), ..heal(1, None) };
    assert_eq!(table().heal(&request, ms(5)), Healed::Healed);
    assert_eq!(table().heal(&request, ms(6)), Healed::Refused(Refusal::DeadlinePassed));
}

#[test]
fn a_healed_lease_is_released_as_held_even_if_its_token_is_still_queued() {
    let mut table = table();
    let _ = grant(&mut table, WRITE, 1, ms(0));
    queue(&mut table, WRITE, 2, ms(0));
    assert_eq!(table.heal(&heal(2, None), ms(1_000)), Healed::Healed);
    assert_eq!(release(&mut table, 2, ms(1_000)), Released::Held);
    assert_eq!(table.waiting(&name("k")), 0);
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
