//! Checks that the steady load is served again after every fault.

use std::time::Duration;

use super::{Finding, Rule, windows::Windows};
use crate::history::{Event, Rounds};

/// Covers leases that a fault left behind, reconnecting, and a quorum's quarantine.
pub(super) const LIMIT: Duration = Duration::from_secs(20);
/// A load that is still unserved after this long is late, unless stalls filled half of the time.
pub(crate) const HORIZON: Duration = LIMIT.saturating_mul(2);

pub(super) fn check(events: &[Event], windows: &Windows) -> Vec<Finding> {
    let mut rounds = Rounds::default();
    for event in events {
        if let Event::Round(round) = event {
            rounds.add(*round);
        }
    }
    // A scenario without library clients has no load. In any other, the run itself waits for one.
    if rounds.is_empty() {
        return Vec::new();
    }
    let judge = |event: &Event| {
        let Event::Injected { fault, repaired, .. } = *event else { return None };
        let took = rounds.recovery(repaired).map(|at| at - repaired);
        let waited = took.unwrap_or(HORIZON).min(HORIZON);
        (waited > LIMIT).then(|| Finding {
            rule: Rule::Recovery,
            admitted: waited <= LIMIT + windows.stalled_in_total(repaired, repaired + waited),
            detail: format!("{fault:?} ended at {repaired:?}; the load recovered after {took:?}"),
        })
    };
    events.iter().filter_map(judge).collect()
}
