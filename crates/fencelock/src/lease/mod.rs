//! The in-memory state of one lease. This layer sends no requests.

mod cell;
mod deferral;
mod grant;
mod local_pass;
pub(crate) mod policy;
mod renewal;
mod router;
mod shortening;
mod state;
mod turn;
mod work;

pub(crate) use self::{
    cell::{Ending, LeaseCell},
    grant::{Copies, Granted, LeaseInfo, Source, StrayCopies},
    local_pass::{FIRST_RANGE, LARGEST_RANGE, Tenure},
    policy::{Kept, Policy, rest},
    renewal::{Patience, Renewal, Step, Timing},
    router::{Mailbox, PendingWakeups, RouteGuard, Subscriber},
    turn::LocalQueue,
};
