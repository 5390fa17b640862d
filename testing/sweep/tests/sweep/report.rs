//! Collects the outcomes of one test, prints a summary, and fails the test if it must.

use std::{collections::BTreeMap, env, time::Duration};

use fencelock_testkit::proxy::Message;

use crate::{store::Store, trial::Outcome};

/// The share of each store's trials that must reach their fault. The others wait for a message that
/// depends on timing, such as a poll.
const REACHED_PERCENT_MIN: usize = 70;

/// A small sample may miss this many, as long as some trial reaches its fault.
const MISSES_ALLOWED: usize = 3;

#[derive(Debug, Default)]
struct Count {
    trials: usize,
    reached: usize,
}

impl Count {
    fn is_enough(&self) -> bool {
        let has_share = self.reached * 100 >= self.trials * REACHED_PERCENT_MIN;
        let has_few_misses = self.trials - self.reached <= MISSES_ALLOWED;
        self.reached > 0 && (has_share || has_few_misses)
    }
}

#[derive(Debug)]
pub(crate) struct Report<'a> {
    test: &'a str,
    counts: BTreeMap<String, Count>,
    failures: Vec<String>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(test: &'a str) -> Self {
        Self { test, counts: BTreeMap::new(), failures: Vec::new() }
    }

    /// Adds a trial without a fault.
    pub(crate) fn add_recording(&mut self, name: &str, outcome: &Outcome) {
        self.add(name, outcome);

        for server in 0..outcome.proxies {
            if !outcome.messages.iter().any(|message| message.server == server) {
                self.failures
                    .push(format!("{name}: no message passed the proxy of server {server}"));
            }
        }
    }

    pub(crate) fn add_trial(&mut self, store: &str, name: &str, outcome: &Outcome) {
        self.add(name, outcome);

        let count = self.counts.entry(store.to_owned()).or_default();
        count.trials += 1;
        count.reached += usize::from(outcome.has_reached_fault);
    }

    /// Makes a store without any trial count as one that reached too few faults.
    pub(crate) fn require_trials_on(&mut self, stores: &[Store]) {
        for store in stores {
            self.counts.entry(store.name.clone()).or_default();
        }
    }

    pub(crate) fn conclude(mut self, took: Duration) {
        let mut lines = vec![format!("the trials {} took {} s", self.test, took.as_secs())];
        for (store, count) in &self.counts {
            let Count { trials, reached } = count;
            lines.push(format!("{store}: {reached} of {trials} trials reached their fault"));
            if !count.is_enough() {
                self.failures.push(format!("{store}: too few trials reached their fault"));
            }
        }
        println!("{}", lines.join("\n"));

        assert!(
            self.failures.is_empty(),
            "{} failures:\n\n{}",
            self.failures.len(),
            self.failures.join("\n\n")
        );
        assert!(!self.counts.is_empty(), "FENCELOCK_SWEEP selects no trial {}", self.test);
    }

    fn add(&mut self, name: &str, outcome: &Outcome) {
        if !outcome.violations.is_empty() {
            let repeat =
                format!("FENCELOCK_SWEEP='{name}' testing/run -p fencelock-sweep {}", self.test);
            self.failures.push(format!("{}\n  repeat it with: {repeat}", describe(name, outcome)));
        } else if env::var_os("TEST_FENCELOCK_TRACE").is_some() {
            println!("{}", describe(name, outcome));
        }
    }
}

fn describe(name: &str, outcome: &Outcome) -> String {
    let messages: Vec<_> = outcome.messages.iter().map(Message::to_string).collect();
    let mut lines = vec![format!("{name}: {:?}", outcome.violations)];
    lines.extend_from_slice(&outcome.log);
    lines.push(format!("messages: {}", messages.join(" ")));
    lines.join("\n  ")
}
