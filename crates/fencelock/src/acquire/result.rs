//! The result of one acquire request.

use fencelock_core::{Busy, Queued, StoreTime};

use crate::{guard::Guard, types::Error};

#[derive(Debug)]
pub(crate) enum AttemptResult {
    Granted(Guard),
    Busy(Busy),
    /// The lock is busy and the token is queued. Includes the store's time of the reply.
    Queued(Queued, Option<StoreTime>),
    /// A transient failure, which may be retried.
    Failed(Error),
    /// The token is retired, so a retry needs a fresh one.
    UsedUp(Error),
}
