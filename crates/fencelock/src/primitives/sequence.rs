//! Acquires the parts of a cross-slot set or composite lock in order, or none of them.

use fencelock_core::Moment;

use super::Mutex;
use crate::{
    acquire::Attempt,
    engine::WaitingCall,
    guard::GuardSet,
    types::{Error, Wait},
};

/// Acquires each part, with `wait` as the total limit. After it expires, each part gets one attempt.
pub(super) async fn lock_all(parts: Vec<Mutex>, wait: Option<Wait>) -> Result<GuardSet, Error> {
    let mut taken = GuardSet::default();
    let Some(context) = parts.first().map(Mutex::context) else { return Ok(taken) };
    let (clock, limit) = (&context.clock, wait.and_then(Wait::limit));
    let start = clock.now();
    let (mut calls, mut result) = (Vec::new(), Ok(()));
    for part in &parts {
        let (mut own, now) = (part.clone(), clock.now());
        (own.options.wait, own.options.is_part) = (wait, true);
        own.options.waited = now.saturating_since(start);
        result = own.lock().await.map(|guard| taken.push(guard));
        let (Ok(()), Ok(names)) = (&result, &part.options.names) else { break };
        let mut call = WaitingCall::new(part.context(), names, start, limit);
        // A part that was free at once has no queue whose turn could be wasted.
        call.has_turn =
            clock.now().saturating_since(now) > part.context().timeouts().expected_reply();
        calls.push(call);
    }
    for call in calls {
        call.end(result.is_ok());
    }
    match result {
        Err(error) if error.is_wait_expired() => {
            taken.roll_back(end_of(start, wait).saturating_add(context.timeouts().overrun())).await;
            Err(error)
        }
        result => result.map(|()| taken),
    }
}

/// Returns the end of a wait from `start`, or `NEVER` if it is unlimited or a single attempt.
pub(super) fn end_of(start: Moment, wait: Option<Wait>) -> Moment {
    let limit = wait.and_then(Wait::limit).filter(|limit| !limit.is_zero());
    limit.map_or(Moment::NEVER, |limit| start.saturating_add(limit))
}

/// Makes one attempt to acquire each part.
pub(super) async fn try_lock_all(parts: Vec<Mutex>) -> Result<Attempt<GuardSet>, Error> {
    let mut taken = GuardSet::default();
    for part in parts {
        match part.try_lock().await? {
            Attempt::Granted(guard) => taken.push(guard),
            Attempt::Busy(busy) => {
                taken.roll_back(Moment::NEVER).await;
                return Ok(Attempt::Busy(busy));
            }
        }
    }
    Ok(Attempt::Granted(taken))
}
