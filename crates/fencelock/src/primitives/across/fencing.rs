//! Gives the parts of a cross-slot set one fencing token, by writing the highest to each of them.

use std::sync::{Arc, atomic::Ordering};

use fencelock_core::{FencingToken, Moment, RaiseFenceRequest, Raised, Refusal};

use crate::{
    engine::{Context, loss_reason},
    guard::Guard,
    types::{Error, ErrorKind, Failures},
};

/// Writes `largest` to every part that did not issue it, and returns the final token.
pub(super) async fn raise_all(
    guards: &[Guard],
    mut largest: FencingToken,
    end: Moment,
) -> Result<FencingToken, Error> {
    /// A record exceeds its grant only through this process's writes, which each round discovers.
    const ROUNDS_MAX: usize = 4;

    for _ in 0..ROUNDS_MAX {
        // This stays `None` unless a part has stored a higher token.
        let mut highest_record = None;
        for guard in guards {
            if guard.fencing_token() != Some(largest) {
                let record = raise(guard, largest, end).await?;
                highest_record = highest_record.max(record);
            }
        }

        let Some(record) = highest_record else {
            return Ok(largest);
        };

        // The set's token must exceed that record too.
        let Ok(above) = FencingToken::new(record.as_u64() + 1) else {
            return Err(Error::new(ErrorKind::FenceAhead, "the fencing tokens are exhausted"));
        };
        largest = above;
    }

    let what = "could not agree on one fencing token for all slots";
    Err(Error::new(ErrorKind::Internal, what))
}

/// Returns the deadline of one request to write a fencing token, in a wait that lasts until `end`.
fn raise_deadline(guard: &Guard, end: Moment) -> Moment {
    let timeouts = guard.context().timeouts();

    let is_single_attempt = end == Moment::START;
    let cutoff = if is_single_attempt {
        Moment::NEVER
    } else {
        end.max(timeouts.now()).saturating_add(timeouts.overrun())
    };

    timeouts.repeatable(guard.deadline().min(cutoff))
}

/// Writes a fencing token to one part. Returns the stored token if that is higher.
async fn raise(
    guard: &Guard,
    to: FencingToken,
    end: Moment,
) -> Result<Option<FencingToken>, Error> {
    let context: &Arc<Context> = guard.context();
    let named = |error: Error| error.with_lock(guard.names(), &context.display);
    let request = RaiseFenceRequest::new(guard.names().clone(), guard.cell().info.token, to);
    let mut failures = Failures::default();

    guard.cell().local.end_passing();
    guard.cell().raised.store(true, Ordering::Relaxed);

    loop {
        guard.check_live()?;

        let by = raise_deadline(guard, end);
        let response = context.call(context.store.raise_fence(&request, by)).await;

        match response.result.map(|reply| reply.answer) {
            Ok(Raised::Raised) => return Ok(None),
            Ok(Raised::Behind(record)) => return Ok(Some(record)),
            Ok(Raised::NotHeld(why)) => {
                context.lose(guard.cell(), loss_reason(&why));
                guard.check_live()?;
                return Err(named(Error::lost(loss_reason(&why), None)));
            }
            Ok(Raised::Refused(refusal)) => {
                let kind = match refusal {
                    Refusal::FenceAhead => ErrorKind::FenceAhead,
                    _ => ErrorKind::Internal,
                };
                return Err(named(Error::new(kind, refusal.to_string())));
            }
            Ok(_) => return Err(named(Error::unexpected_reply())),
            // The request is idempotent.
            Err(error) if error.is_transient() => {
                // Renewals keep moving the deadline, so apply the wait limit too.
                let next = failures.retry_at(context.clock.now(), guard.deadline().min(end));
                let next = next.ok_or_else(|| named(Error::from_store(error)))?;
                context.clock.sleep_until(next).await;
            }
            Err(error) => return Err(named(Error::from_store(error))),
        }
    }
}
