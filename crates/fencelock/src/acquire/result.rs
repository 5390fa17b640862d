//! The result of one acquire request.

use fencelock_core::{Busy, Moment, Queued, StoreTime};

use crate::{guard::Guard, types::Error};

#[derive(Debug)]
pub(crate) enum AttemptResult {
    Granted(Guard),
    Busy(Busy),
    /// The lock is busy and the token is queued. Includes when the store executed the request, and
    /// when it was sent.
    Queued(Queued, Option<(StoreTime, Moment)>),
    /// A transient failure, which may be retried.
    Failed(Error),
    /// The token is retired, so a retry needs a fresh one.
    UsedUp(Error),
}
