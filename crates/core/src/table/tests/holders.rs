//! Tests operations on a held lease: replace, exchange, shorten, revoke and force-release.

use super::support::*;
use crate::{
    Binding, ExchangeRequest, Exchanged, ForceReleaseRequest, Forced, Mode, NotHeld, ProcessId,
    Refusal, Released, Renewed, RevokeRequest, Revoked, ShortenRequest, Shortened, Wakeup,
};

#[test]
fn an_acquire_replaces_only_the_holder_that_it_names() {
    let mut table = table();
    let first = grant(&mut table, WRITE, 1, ms(0));
    let replacing =
        |old| AcquireRequest { replaces: [token(old).into()].into(), ..mode_request(WRITE, 2) };
    assert!(matches!(table.acquire(&replacing(9), ms(0)), Acquired::Busy(_)));
    assert!(granted(&table.acquire(&replacing(1), ms(0))).fence.token() > first.fence.token());
    assert_eq!(release(&mut table, 1, ms(0)), Released::Taken);
}

#[test]
fn a_shortened_share_ends_at_its_new_end() {
    let mut table = table();
    let _ = grant(&mut table, READ, 1, ms(0));
    let reply = table.shorten(&ShortenRequest::new(name("k"), token(1), ttl(100)), ms(0));
    assert_eq!(reply, Shortened::Shortened { remaining: millis(100) });
    assert!(is_busy(&mut table, WRITE, 2, ms(99)));
    let _ = grant(&mut table, WRITE, 2, ms(100));
}

#[test]
fn a_renewal_reports_waiters_and_a_revocation() {
    for mode in [WRITE, READ] {
        let (mut table, revoke) = (table(), RevokeRequest::new(name("k")));
        let _ = grant(&mut table, mode, 1, ms(0));
        assert_eq!(renew(&mut table, 1, 1_000, ms(0)), Renewed::extended(millis(1_000)));
        queue(&mut table, WRITE, 2, ms(0));
        assert!(matches!(table.revoke(&revoke, ms(0)), Revoked::Requested(_)));
        let reply = renew(&mut table, 1, 1_000, ms(0));
        assert!(matches!(reply, Renewed::Extended { waiting: 1, revoked: true, .. }));
        assert_eq!(table.revoke(&revoke, ms(1_000)), Revoked::WasFree);
    }
}

#[test]
fn a_revocation_skips_expired_and_unattended_shares() {
    let mut table = table();
    let _ = grant(&mut table, READ, 1, ms(0));
    let _ = grant(&mut table, READ, 2, ms(1));
    granted(&table.acquire(&AcquireRequest { unattended: true, ..mode_request(READ, 3) }, ms(1)));
    let _ = table.revoke(&RevokeRequest::new(name("k")), ms(1_000));
    assert_eq!(table.take_wakeups(), [(listener(2), Wakeup::Revoked(token(2)))]);
}

#[test]
fn a_forced_release_keeps_the_limit_and_the_released_tokens() {
    let mut table = table();
    let _ = grant(&mut table, permits(1, 2), 1, ms(0));
    let _ = grant(&mut table, permits(1, 2), 2, ms(0));
    let _ = release(&mut table, 1, ms(0));
    let _ = table.force_release(&ForceReleaseRequest::new(name("k")), ms(0));
    let mut reply =
        |limit, number| table.acquire(&mode_request(permits(limit, limit), number), ms(0));
    assert_eq!(reply(2, 1), Acquired::Refused(Refusal::TokenRetired));
    assert_eq!(reply(3, 3), Acquired::Refused(Refusal::LimitDiffers { limit: 2 }));
}

#[test]
fn a_share_is_bound_to_its_process_but_a_latch_step_is_not() {
    let process = Binding::Processes([ProcessId { pid: 1, started: 1 }].into());
    for (mode, expected) in [(READ, &process), (Mode::CountDown { count: 2 }, &Binding::Unbound)] {
        let mut table = table();
        granted(
            &table.acquire(
                &AcquireRequest { binding: process.clone(), ..mode_request(mode, 1) },
                ms(0),
            ),
        );
        let share = table.record(&name("k")).and_then(|it| it.live_share(token(1), ms(0)));
        assert_eq!(&share.expect("a share").binding, expected);
    }
}

#[test]
fn releasing_one_share_keeps_the_retention_and_wakes_no_writer() {
    let mut table = table();
    let _ = grant(&mut table, READ, 1, ms(0));
    let _ = grant(&mut table, READ, 2, ms(0));
    queue(&mut table, WRITE, 3, ms(0));
    let forget_at = |table: &LockTable| table.record(&name("k")).expect("a record").forget_at;
    let before = forget_at(&table);
    let _ = release(&mut table, 1, ms(0));
    assert_eq!(forget_at(&table), before);
    assert_eq!(table.take_wakeups(), []);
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
