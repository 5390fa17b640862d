//! Selects the trials to run, from `FENCELOCK_SWEEP` or else the default sample.
//!
//! A trial's name is `STORE/SCENARIO/FAULT/MESSAGE`. A pattern has the same form, but a part may be
//! `*`, and missing parts match everything. Commas separate patterns.

use std::{collections::BTreeSet, env};

use crate::{
    scenario::{COMMAND_LINE, PYTHON},
    sweep::FAULTS,
};

/// About a minute of trials, with every store, scenario and fault.
const SAMPLE: &[&str] = &[
    "native+replicas/cron/outage",
    "native+replicas/cron/late",
    "native+replicas/chosen-token/outage",
    "native/hand-off/late",
    "native/acquire/reset",
    "native/shared/silent",
    "native/limit/refused",
    "redislock/chosen-token/late",
    "redislock+replicas/run/outage",
    "redisson/two-names/late",
    "redisson+replicas/cron/outage",
    "redis-py/no-wait/reset",
    "redis-py+replicas/run/outage",
    "sentinel/run/reset",
    "sentinel+replicas/cron/outage",
    "cluster/run/late",
    "quorum/no-wait/late",
    "quorum/cron/refused",
    "degraded/run/silent",
    "degraded+replicas/run/outage",
    "postgres/run/late",
    "pgbouncer/run/reset",
    "native/py-try/refused",
    "native/py-cancel/reset",
    "native+replicas/py-waiters/late",
    "redislock/py-twice/reset",
    "quorum/py-adopt/reset",
    "postgres/py-try/reset",
];

#[derive(Debug)]
pub(crate) struct Selection(Vec<String>);

impl Selection {
    pub(crate) fn from_env() -> Self {
        let patterns = env::var("FENCELOCK_SWEEP").unwrap_or_else(|_| SAMPLE.join(","));
        Self(patterns.split(',').map(str::to_owned).collect())
    }

    pub(crate) fn is_sample(&self) -> bool {
        self.0 == SAMPLE
    }

    /// Returns whether a trial whose name begins with these parts can be selected.
    pub(crate) fn includes(&self, parts: &[&str]) -> bool {
        self.0.iter().any(|pattern| matches(pattern, parts))
    }

    /// Returns whether a pattern with all four parts selects this trial.
    pub(crate) fn names_message(&self, parts: &[&str; 4]) -> bool {
        let is_complete = |pattern: &str| pattern.split('/').count() == parts.len();
        self.0.iter().any(|pattern| is_complete(pattern) && matches(pattern, parts))
    }
}

fn matches(pattern: &str, parts: &[&str]) -> bool {
    pattern.split('/').zip(parts).all(|(wanted, part)| wanted == "*" || wanted == *part)
}

#[test]
fn sample_has_every_scenario_and_fault_and_no_others() {
    let part = |index| -> BTreeSet<&str> {
        SAMPLE.iter().filter_map(|pattern| pattern.split('/').nth(index)).collect()
    };

    let scenarios = COMMAND_LINE.iter().chain(PYTHON).map(|scenario| scenario.name).collect();
    let faults = FAULTS.iter().map(|(name, _)| *name).collect();

    assert_eq!(part(1), scenarios);
    assert_eq!(part(2), faults);
}
