//! Measures how long the store takes for a grant, which decides the time that a short wait gets.
//!
//! A grant can be much slower than other replies, because only a grant must be durable.
//! A re-entrant grant on a quorum can take two round trips, so its client can exceed a wait limit
//! by eight round trips instead of four.
//!
//! Each acquire that is granted in its reply is a sample. A hand-off is not, because its duration
//! depends on the previous holder. Concurrent samples count as one round. Once there are two
//! rounds, the shortest of the last four lengthens the *overrun*, by which a call may exceed its
//! wait limit.
//!
//! An attempt that its wait limit cut off can count too. Suppose that grants take 150 ms and every
//! call waits for 1 ms. Each attempt is cut off at the overrun of 100 ms, so no grant is ever
//! measured. The client then sends a *probe*, a release that changes nothing. If the store answers,
//! it is slow rather than frozen, and the attempt becomes a sample. Within four such samples the
//! overrun doubles to 200 ms, and calls succeed. Several stalls or lost replies in a row have the
//! same effect.
//!
//! Only one probe runs at a time, and slow grants add at most one configured request timeout to the
//! overrun. One prompt grant in a reply resets the estimate. That may never happen on a contended
//! lock, where every grant is a hand-off.
//!
//! See the tests `short_waits_alone_learn_that_grants_have_become_slow`,
//! `cut_off_calls_add_at_most_a_request_timeout` and `one_prompt_grant_restores_the_limit`.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Moment, Names, ReleaseRequest};
use fencelock_store::{RoundTrip, rt};

use super::{context::Context, window};
use crate::types::sync::try_spawn;

/// The durations of a client's recent grants.
#[derive(Default)]
pub(crate) struct GrantTime {
    samples: RoundTrip,
    /// Held while a cut-off attempt is being confirmed, so that an outage has one such request.
    confirming: Arc<rt::sync::Mutex<()>>,
}

impl GrantTime {
    pub(crate) fn record(&self, sent: Moment, received: Moment) {
        self.samples.measured(sent, received.saturating_since(sent));
    }

    /// Returns the shortest recent duration, or zero until there have been two grants.
    pub(super) fn shortest(&self) -> Duration {
        self.samples.shortest_of_several().unwrap_or_default()
    }
}

/// Records that a grant of `names` needs at least `took`, because a wait limit cut an attempt off
/// after that long. Otherwise a client with only short waits would never measure a slow store.
///
/// A frozen store must not lengthen waits, so the sample counts only once the store has answered a
/// write to the same names. That write releases an unused token, which changes no lease.
///
/// If the store has itself undone the attempt, as a quorum does, no clean-up follows. The probe then
/// counts for the window, which could otherwise neither grow nor shrink while its calls are cut off.
pub(crate) fn record_cut_off(
    context: &Arc<Context>,
    names: &Names,
    took: Duration,
    is_undone: bool,
) {
    let Ok(confirming) = Arc::clone(&context.grant_time.confirming).try_lock_owned() else {
        return;
    };

    // Repeated stalls look like slow grants, so four samples may only double the overrun.
    let sample = took.min(context.timeouts().grant_that_doubles_overrun());

    let context = Arc::clone(context);
    let release = ReleaseRequest::new(names.clone(), rt::fresh_token());
    try_spawn(async move {
        let by = context.timeouts().repeatable(Moment::NEVER);
        let response = context.call(context.store.release(&release, by)).await;

        if response.result.is_ok() {
            // The sample ends now, so that it is in one round with all other replies after a stall.
            let end = response.received;
            context.grant_time.record(end.saturating_sub(sample), end);
        }
        if is_undone {
            window::record_probe(&context, &release.names, &response);
        }
        drop(confirming);
    });
}
