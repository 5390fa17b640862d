//! Decides whether a call's unacknowledged grants make a later busy reply doubtful.
//!
//! A promoted replica can have such a grant without its withdrawal, so the call may be busy with
//! itself. But a distant client's first request must also connect, and can run out of time beside a
//! healthy replica. The withdrawal of that grant is repeated with whichever server is the primary.
//!
//! One grant that looks like this is therefore excused until a later request of the call fails, as
//! one usually does in a failover. Nothing resets the doubt.

use fencelock_store::{Outcome, StoreError, StoreErrorKind};

/// The unacknowledged grants of one call.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Unacknowledged {
    #[default]
    None,
    /// The last request to fail was the first such grant, and it [is excusable](is_excusable).
    Excused,
    /// A busy reply may describe one of the grants.
    Doubtful,
}

impl Unacknowledged {
    /// Records a failed request of the call.
    pub(crate) fn note(&mut self, error: &StoreError) {
        let is_unacknowledged = error.kind() == StoreErrorKind::NotAcknowledged;

        *self = match *self {
            Self::None if !is_unacknowledged => Self::None,
            Self::None if is_excusable(error) => Self::Excused,
            Self::None | Self::Excused | Self::Doubtful => Self::Doubtful,
        };
    }

    pub(crate) fn is_doubtful(self) -> bool {
        self == Self::Doubtful
    }
}

/// Returns whether an unacknowledged grant is being withdrawn, and either its withdrawal is
/// unconfirmed, for any reason, or it was cut short.
fn is_excusable(error: &StoreError) -> bool {
    // One server that runs out of time cannot confirm its withdrawal either. A quorum withdraws in
    // the background, so its outcome says nothing and it marks the error instead.
    let may_have_lacked_time = error.outcome() == Outcome::Unknown || error.is_cut_short();
    may_have_lacked_time && !error.is_grant_kept()
}
