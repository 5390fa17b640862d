//! Checks that the clients fall silent soon after their last call.

use std::{collections::BTreeSet, time::Duration};

use fencelock_quorum::QuorumStoreBuilder;

use super::Judge;
use crate::{
    scenario::{Scenario, StoreKind, ms},
    traffic::Answer,
};

/// How long a client may still send once every lease that it could have has expired.
const MARGIN: Duration = ms(10_000);

/// Returns the longest clean-up that any run of the scenario is allowed.
pub(crate) fn longest_clean_up(scenario: &Scenario) -> Duration {
    scenario.ttl.max(QuorumStoreBuilder::MAX_TTL) + MARGIN
}

impl Judge<'_> {
    pub(super) fn clean_up(&self) -> Option<String> {
        let clean_up = self.outcomes.clean_up.as_ref()?;
        let repeating = self.repeating_clients();
        let longest = if repeating == 0 {
            self.scenario.ttl + MARGIN
        } else {
            longest_clean_up(self.scenario)
        };

        // Each repetition waits for the request timeout of one second.
        let repetitions = repeating * QuorumStoreBuilder::MAX_TTL.as_secs();
        let calls = self.calls.len() as u64;
        let most = calls * 6 + repetitions;

        let is_excessive = clean_up.lasted > longest || clean_up.requests > most;
        is_excessive.then(|| format!("{clean_up:?} followed {calls} calls"))
    }

    /// Counts the clients of a distant quorum whose first acquire timed out. "Calls time out on a
    /// slow store" in `docs/operating/timeouts.md` says that they may repeat a release.
    fn repeating_clients(&self) -> u64 {
        if self.scenario.store != StoreKind::Quorum || !self.scenario.is_beyond_first_timeout() {
            return 0;
        }

        let mut used = BTreeSet::new();
        let mut clients = BTreeSet::new();
        for acquire in self.outcomes.traffic.acquires.iter().filter(|it| it.call.is_some()) {
            let is_first = used.insert(acquire.connection);
            if is_first && acquire.answer == Answer::Missing {
                clients.insert(acquire.connection.client);
            }
        }
        clients.len() as u64
    }
}
