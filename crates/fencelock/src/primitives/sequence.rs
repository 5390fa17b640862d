//! Acquires the parts of a cross-slot set or composite lock in order, or none of them.

use fencelock_core::Moment;

use super::Mutex;
use crate::{
    engine::WaitingCall,
    guard::GuardSet,
    types::{Error, Wait},
};

/// Acquires each part, with `wait` as the total limit. After it expires, each part gets one attempt.
pub(super) async fn lock_all(parts: Vec<Mutex>, wait: Option<Wait>) -> Result<GuardSet, Error> {
    let mut taken = GuardSet::default();
    let Some(context) = parts.first().map(Mutex::context) else {
        return Ok(taken);
    };
    let clock = &context.clock;
    let limit = wait.and_then(Wait::limit);
    let start = clock.now();

    let mut calls = Vec::new();
    let mut result = Ok(());
    for part in &parts {
        let mut mutex = part.clone();
        let part_start = clock.now();
        mutex.options.wait = wait;
        mutex.options.is_part = true;
        mutex.options.waited = part_start.saturating_since(start);

        match mutex.lock().await {
            Ok(guard) => taken.push(guard),
            Err(error) => {
                result = Err(error);
                break;
            }
        }

        let Ok(names) = &part.options.names else { break };
        let mut call = WaitingCall::new(part.context(), names, start, limit);
        // A part that was free at once has no queue whose turn could be wasted.
        let waited = clock.now().saturating_since(part_start);
        call.has_turn = waited > part.context().timeouts().expected_reply();
        calls.push(call);
    }

    for call in calls {
        call.end(result.is_ok());
    }

    match result {
        Ok(()) => Ok(taken),
        Err(error) if error.is_wait_expired() => {
            let by = end_of(start, wait).saturating_add(context.timeouts().overrun());
            taken.roll_back(by).await;
            Err(error)
        }
        Err(error) => Err(error),
    }
}

/// Returns the end of a wait from `start`, or `NEVER` if it is unlimited or a single attempt.
pub(super) fn end_of(start: Moment, wait: Option<Wait>) -> Moment {
    match wait.and_then(Wait::limit) {
        Some(limit) if !limit.is_zero() => start.saturating_add(limit),
        _ => Moment::NEVER,
    }
}

/// Makes one attempt to acquire each part.
pub(super) async fn try_lock_all(parts: Vec<Mutex>) -> Result<GuardSet, Error> {
    let mut taken = GuardSet::default();
    for mut part in parts {
        part.options.is_part = true;
        match part.try_lock().await {
            Ok(guard) => taken.push(guard),
            Err(error) if error.is_busy() => {
                taken.roll_back(Moment::NEVER).await;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(taken)
}
