//! Explains a loss that only the release after scoped work revealed.
//!
//! The reply to a release does not distinguish a foreign value from another holder. An inspection
//! does.

use fencelock_core::{ForeignKind, InspectRequest, Inspection, LossReason, Moment};

use super::{Held, Released};
use crate::types::Error;

/// Fails if `released` shows that the lock was lost. `error` builds the error for a reason.
pub(crate) async fn check_released(
    released: Released,
    parts: &[Held],
    error: impl FnOnce(LossReason) -> Error,
) -> Result<(), Error> {
    let Some(reason) = released.loss() else { return Ok(()) };

    for part in parts {
        let by = part.context.timeouts().single(Moment::NEVER);
        for name in part.names() {
            let request = InspectRequest::new(name.clone());
            match part.context.store.inspect(&request, by).await.map(|reply| reply.answer) {
                // Another kind of lock is still another holder.
                Ok(Inspection::Foreign(ForeignKind::Kind(_))) => {}
                Ok(Inspection::Foreign(_)) => return Err(error(LossReason::Foreign)),
                Ok(_) => {}
                Err(_) => return Err(error(reason)),
            }
        }
    }

    Err(error(reason))
}
