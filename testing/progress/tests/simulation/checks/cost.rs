//! Checks that calls cause few requests, and that the clients fall silent after their last call.

use std::time::Duration;

use fencelock_quorum::QuorumStoreBuilder;

use super::Judge;
use crate::{
    call::Access,
    history::Outcome,
    scenario::{Lock, Scenario, StoreKind, ms},
};

/// How long a client may still send once every lease that it could have has expired.
const MARGIN: Duration = ms(10_000);

/// Returns the time after which a clean-up counts as endless.
pub(crate) fn longest_clean_up(scenario: &Scenario) -> Duration {
    scenario.ttl.max(QuorumStoreBuilder::MAX_TTL) + MARGIN
}

impl Judge<'_> {
    pub(super) fn cost(&self) -> Option<String> {
        let (scenario, period) = (self.scenario, &self.periods[1]);
        let is_polled = scenario.store != StoreKind::HandOffs || scenario.lock == Lock::Registry;
        // The shortest average time between the polls of one waiter.
        let poll = if is_polled { ms(30) } else { ms(500) };
        let bystander_renewals = self.timeline.period.div_duration_f64(scenario.ttl / 3);
        let mut allowed = 20.0 + bystander_renewals;
        for call in self.calls {
            let until = call.ended.map(|it| it.0).or(call.result.as_ref().map(|it| it.0));
            let until = until.unwrap_or(period.end).min(period.end);
            // A call's last clean-up comes one TTL after its request timeout, which is up to 5 s.
            let is_unknown =
                matches!(call.result, Some((_, Outcome::Cancelled | Outcome::Failed(_))));
            let timeout = if is_unknown { ms(5_000) } else { Duration::ZERO };
            if until + timeout + scenario.ttl >= period.start && call.started < period.end {
                let waited = until.saturating_sub(call.started.max(period.start));
                let is_recent = until >= period.start;
                let requests = if call.request.access == Access::Meet { 20.0 } else { 10.0 };
                allowed += if is_recent { requests * call.request.names.len() as f64 } else { 1.0 };
                allowed += waited.div_duration_f64(poll);
            }
        }
        let sent = self.outcomes.last_requests;
        (sent as f64 > allowed && !self.defeats_single_attempts())
            .then(|| format!("{sent} requests in a period, not {allowed:.0}"))
    }

    pub(super) fn clean_up(&self) -> Option<String> {
        let clean_up = self.outcomes.clean_up.as_ref()?;
        let calls = self.calls.len() as u64;

        let is_late = clean_up.lasted > self.scenario.ttl + MARGIN;
        let is_excessive = is_late || clean_up.requests > calls * 6;
        is_excessive.then(|| format!("{clean_up:?} followed {calls} calls"))
    }

    pub(super) fn endless_clean_up(&self) -> Option<String> {
        let clean_up = self.outcomes.clean_up.as_ref()?;

        let is_endless = clean_up.lasted > longest_clean_up(self.scenario);
        is_endless.then(|| format!("{clean_up:?} followed the last call"))
    }
}
