//! Decides whether a barging waiter races for the lock or requests a hand-off.
//!
//! A release leaves the lock free for a barging waiter and notifies it. Under contention, that race
//! costs a round trip and a request more than a hand-off. A client that finds a name contended
//! therefore queues like any other, and barges only when the lock has room for it.
//!
//! A name counts as contended when a barging waiter loses a race, is queued for a hand-off, or is
//! granted while others wait. That lasts for as long as those events recur. It ends 2 s after the
//! last one, or when a barging request for a shared lock is granted.
//!
//! See the test `waiter_gets_hand_offs_from_a_lost_race_until_the_contention_ends`.

use std::time::Duration;

use fencelock_core::{Busy, Mode};

use crate::{acquire::plan::Plan, engine::Context};

/// How long a name counts as contended. This must exceed a barging waiter's heartbeat.
const CONTENDED_FOR: Duration = Duration::from_secs(2);

/// Starts or extends a period of hand-offs.
pub(super) fn note_contention(context: &Context, plan: &Plan) {
    let until = context.clock.now().saturating_add(CONTENDED_FOR);
    context.hand_offs_until.note(plan.names(), Some(until));
}

/// Records a grant that came in a reply rather than by hand-off.
pub(super) fn note_grant(context: &Context, plan: &Plan, barged: bool, others_wait: bool) {
    if barged && !plan.mode().is_exclusive() {
        // A shared holder that overtook the queue is likely to do so again.
        context.hand_offs_until.note(plan.names(), None);
    } else if others_wait {
        note_contention(context, plan);
    }
}

/// Returns `true` if a barging waiter should request a hand-off.
pub(in crate::acquire) fn wants_hand_off(context: &Context, plan: &Plan) -> bool {
    if !plan.is_barging() {
        return false;
    }

    let Some(until) = context.hand_offs_until.wanted(plan.names()) else { return false };
    context.clock.now() < until
}

/// Returns `true` if only earlier waiters keep `mode` from joining the holders.
pub(super) fn can_overtake(mode: &Mode, busy: &Busy) -> bool {
    let Some(sharing) = &busy.holder.sharing else { return false };
    match mode {
        Mode::Shared => sharing.owner.is_none(),
        Mode::Permits { permits, limit } => sharing.used.saturating_add(*permits) <= *limit,
        _ => false,
    }
}
