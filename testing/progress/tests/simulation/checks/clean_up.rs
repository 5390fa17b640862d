//! Checks that the clients fall silent soon after their last call.

use std::time::Duration;

use fencelock_quorum::QuorumStoreBuilder;

use super::Judge;
use crate::{
    network::Connection,
    scenario::{Scenario, StoreKind, ms},
    traffic::Answer,
};

/// How long a client may still send once every lease that it could have has expired.
const MARGIN: Duration = ms(10_000);

/// Returns the longest clean-up that any client of the scenario is allowed.
pub(crate) fn longest_clean_up(scenario: &Scenario) -> Duration {
    scenario.ttl.max(QuorumStoreBuilder::MAX_TTL) + MARGIN
}

impl Judge<'_> {
    pub(super) fn clean_up(&self) -> Option<String> {
        let clean_up = self.outcomes.clean_up.as_ref()?;
        let calls = self.calls.len() as u64;

        let is_late = |(client, lasted): (&usize, &Duration)| *lasted > self.clean_up_time(*client);
        let is_excessive = clean_up.requests > calls * 6 || clean_up.lasted.iter().any(is_late);
        is_excessive.then(|| format!("{clean_up:?} followed {calls} calls"))
    }

    fn clean_up_time(&self, client: usize) -> Duration {
        if self.may_repeat_a_release(client) {
            longest_clean_up(self.scenario)
        } else {
            self.scenario.ttl + MARGIN
        }
    }

    /// Returns `true` if the client's first acquire missed the replies of a distant quorum's majority.
    /// "Calls time out on a slow store" in `docs/operating/timeouts.md` states that exception.
    fn may_repeat_a_release(&self, client: usize) -> bool {
        if self.scenario.store != StoreKind::Quorum || !self.scenario.is_beyond_first_timeout() {
            return false;
        }

        let missed_first = |server: &usize| {
            let connection = Connection { client, server: *server };
            let mut acquires = self.outcomes.traffic.acquires.iter();
            let first = acquires.find(|it| it.call.is_some() && it.connection == connection);
            first.is_some_and(|it| it.answer == Answer::Missing)
        };
        (0..3).filter(missed_first).count() >= 2
    }
}
