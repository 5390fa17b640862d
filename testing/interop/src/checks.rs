//! What is checked of each peer. A check that does not hold panics.

mod contention;
mod exclusion;
mod expiry;
mod wakeup;

use std::time::Duration;

use crate::fixture::Fixture;

/// One column of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// They hold: we are refused, and see how long their lease runs.
    TheyHold,
    /// We hold: they are refused.
    WeHold,
    /// Our waiter gets the lock when they release it.
    WokenByThem,
    /// Their waiter gets the lock when we release it, before its own wait is over.
    WokenByUs,
    /// A release that comes too late, of either, does not touch the other's lock.
    LateRelease,
    /// Rounds in which both ask at once, with a witness.
    Rounds,
    /// The holder dies: the other has the lock when the lease is over, and not before.
    Death,
}

/// What a check gave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It holds.
    Holds,
    /// It holds, and this was the median from the release to the grant.
    Woken(Duration),
    /// It is not checked, and why.
    NotApplicable(&'static str),
}

/// How much of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Iterations {
    /// Rounds of contention.
    pub rounds: usize,
    /// Wake-ups, of which the median counts.
    pub wakes: usize,
}

#[doc(hidden)]
pub use Iterations as Extent;

impl Check {
    /// All of them, in the order of the table.
    pub const ALL: [Self; 7] = [
        Self::TheyHold,
        Self::WeHold,
        Self::WokenByThem,
        Self::WokenByUs,
        Self::LateRelease,
        Self::Rounds,
        Self::Death,
    ];

    /// The head of its column.
    #[must_use]
    pub fn title(self) -> &'static str {
        match self {
            Self::TheyHold => "peer holds",
            Self::WeHold => "Fencelock holds",
            Self::WokenByThem => "peer releases",
            Self::WokenByUs => "Fencelock releases",
            Self::LateRelease => "late release",
            Self::Rounds => "contention",
            Self::Death => "killed holder",
        }
    }

    /// Makes it.
    ///
    /// # Panics
    /// When it does not hold.
    #[must_use]
    pub fn make(self, fixture: &Fixture, iterations: Iterations) -> Outcome {
        if let Some(why) = fixture.peer.why_not(self) {
            return Outcome::NotApplicable(why);
        }
        match self {
            Self::TheyHold => exclusion::they_hold(fixture),
            Self::WeHold => exclusion::we_hold(fixture),
            Self::WokenByThem => return wakeup::by_them(fixture, iterations.wakes),
            Self::WokenByUs => return wakeup::by_us(fixture, iterations.wakes),
            Self::LateRelease => expiry::late_release(fixture),
            Self::Rounds => contention::rounds(fixture, iterations.rounds),
            Self::Death => expiry::death(fixture),
        }
        Outcome::Holds
    }
}

impl Iterations {
    /// What every change must pass.
    pub const SMALL: Self = Self { rounds: 40, wakes: 3 };
    /// What is done nightly and for the README.
    pub const WHOLE: Self = Self { rounds: 200, wakes: 11 };
}
