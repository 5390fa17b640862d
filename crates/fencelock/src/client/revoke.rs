//! Cooperative revocation, which asks a holder to release but never ends a lease itself.

use std::{sync::Arc, time::Duration};

use fencelock_core::{InspectRequest, LockName, Moment, Names, RevokeRequest};

use super::one_shot;
use crate::{
    engine::Context,
    types::{Error, ErrorKind, HolderView, Inspection},
};

/// The result of a revocation request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Revoked {
    /// The request is stored, and this holder has not released the lock yet.
    Requested(HolderView),
    /// The revoked lease was released or has expired.
    Released,
    /// The lock was not held.
    WasFree,
    /// The request was not stored, because no process renews the lease and none would receive it.
    Unattended(HolderView),
}

pub(crate) async fn revoke(context: &Arc<Context>, name: LockName) -> Result<Revoked, Error> {
    context.check_open()?;
    let names = Names::one(name.clone());
    let named = |error: Error| error.with_lock(&names, &context.display);

    let request = RevokeRequest::new(name);
    let revoked = one_shot::write(context, |by| context.store.revoke(&request, by)).await;
    match revoked.map_err(named)? {
        fencelock_core::Revoked::Requested(holder) => {
            Ok(Revoked::Requested(HolderView::of(&holder)))
        }
        fencelock_core::Revoked::WasFree => Ok(Revoked::WasFree),
        fencelock_core::Revoked::Unattended(holder) => {
            Ok(Revoked::Unattended(HolderView::of(&holder)))
        }
        fencelock_core::Revoked::Foreign(kind) => {
            let what = format!("cannot revoke: the key contains {kind}");
            Err(named(Error::new(ErrorKind::Unsupported, what)))
        }
        _ => Err(named(Error::unexpected_reply())),
    }
}

/// Requests a release, then polls for up to `wait` until the lease has ended.
pub(crate) async fn revoke_within(
    context: &Arc<Context>,
    name: LockName,
    wait: Duration,
) -> Result<Revoked, Error> {
    let end = context.clock.now().saturating_add(wait);
    let mut holder = match revoke(context, name.clone()).await? {
        Revoked::Requested(holder) => holder,
        other => return Ok(other),
    };

    let names = Names::one(name.clone());
    let failed = |error| Error::from_non_acquire(error).with_lock(&names, &context.display);
    let request = InspectRequest::new(name);
    let mut pause = FIRST_PAUSE;

    loop {
        let next = context.clock.now().saturating_add(pause).min(end);
        context.clock.sleep_until(next).await;
        pause = pause.saturating_mul(2).min(LONGEST_PAUSE);
        context.check_open()?;

        // The last poll starts at the wait limit, so it needs its own timeout.
        let by = context.timeouts().single(Moment::NEVER);
        let response = context.call(context.store.inspect(&request, by)).await;
        let mut failure = None;
        match response.result.map(|reply| Inspection::of(reply.answer)) {
            Ok(Some(Inspection::Held(seen))) if !is_over(&holder, &seen) => holder = seen,
            Ok(_) => return Ok(Revoked::Released),
            Err(error) if error.is_transient() => failure = Some(error),
            Err(error) => return Err(failed(error)),
        }

        if context.clock.now() >= end {
            return match failure {
                None => Ok(Revoked::Requested(holder)),
                Some(error) => Err(failed(error)),
            };
        }
    }
}

/// Returns `true` if all revoked holders have released. Later shared holders do not count.
fn is_over(requested: &HolderView, seen: &HolderView) -> bool {
    match &seen.sharing {
        Some(_) if requested.sharing.is_some() => !seen.revoked,
        Some(sharing) => {
            let is_among_others =
                sharing.others.iter().any(|other| is_same_lease(requested, other));
            !is_among_others && !is_same_lease(requested, seen)
        }
        None => !is_same_lease(requested, seen),
    }
}

/// Compares tokens if possible, because a local pass changes the fencing token but keeps the
/// revoked lease.
fn is_same_lease(requested: &HolderView, seen: &HolderView) -> bool {
    match (&requested.token_hash, &seen.token_hash) {
        (Some(requested), Some(seen)) => requested == seen,
        _ => requested.fencing_token == seen.fencing_token,
    }
}

/// A notified holder may release within one round trip.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Limits steady polling to ten requests per second.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
