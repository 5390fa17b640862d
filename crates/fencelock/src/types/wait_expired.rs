//! Words the error of a single attempt or a wait that ended while its lock was busy.

use std::time::Duration;

use super::{BusyView, Error, ErrorKind, rounded};

/// The error states the age of its information about the holder if it is older than this.
const STALE_AFTER: Duration = Duration::from_secs(1);

/// What a wait knows about the holder when it ends.
pub(crate) enum Obstacle {
    Unknown,
    EarlierTasks,
    Seen {
        view: Box<BusyView>,
        /// How long ago the store reported it.
        age: Duration,
        /// How long this client itself has held the name, if it does.
        own_hold: Option<Duration>,
    },
}

impl BusyView {
    /// Describes why a waiter for `names` names is blocked.
    pub(crate) fn situation(&self, names: usize) -> String {
        format!("{}{}", self.subject(names), self.holder.situation())
    }

    /// Returns the words that say which name is busy, if the waiter has several `names`.
    #[doc(hidden)] // For the command line's wait log.
    #[must_use]
    pub fn subject(&self, names: usize) -> String {
        if names > 1 { format!("`{}` is ", self.name) } else { String::new() }
    }
}

impl Error {
    /// Builds the `Busy` error of a single attempt for `names` names.
    pub(crate) fn found_busy(names: usize, view: BusyView) -> Self {
        Self::new(ErrorKind::Busy, view.situation(names)).with_busy(view)
    }

    /// Builds the `WaitExpired` error of a waiter for `names` names.
    pub(crate) fn wait_expired(names: usize, waited: Duration, obstacle: Obstacle) -> Self {
        let what = format!("not granted within {}", rounded(waited));
        let expired = |why: &str| Self::new(ErrorKind::WaitExpired, format!("{what}{why}"));
        let (view, age, own_hold) = match obstacle {
            Obstacle::Unknown => return expired(""),
            Obstacle::EarlierTasks => {
                return expired(": earlier tasks of this client were waiting");
            }
            Obstacle::Seen { view, age, own_hold } => (view, age, own_hold),
        };

        let mut why = match own_hold.map(rounded) {
            Some(held) => format!("{}held by this process itself for {held}", view.subject(names)),
            None => view.situation(names),
        };
        if age > STALE_AFTER {
            why += &format!(" (last confirmed {} ago)", rounded(age));
        }
        expired(&format!(": {why}")).with_busy(*view)
    }

    /// Advises a waiter that was granted its lock several times, but could not use it.
    pub(crate) fn after_missed_turns(self) -> Self {
        self.with_hint(
            "this waiter missed several turns because grants were late or unacknowledged, so use a \
             longer ttl or check the store's latency",
        )
    }
}
