//! Counts the seeds that violate each check, and decides whether a run of many seeds passes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use crate::checks::Check;

#[derive(Default)]
pub(crate) struct Tally {
    seeds: BTreeMap<Check, BTreeSet<u64>>,
}

impl Tally {
    pub(crate) fn record(&mut self, seed: u64, check: Check) {
        self.seeds.entry(check).or_default().insert(seed);
    }

    /// Returns `true` if no seed violated a strict check, and at most `allowed` violated the others.
    pub(crate) fn passes(&self, allowed: usize) -> bool {
        self.strict() == 0 && self.counted() <= allowed
    }

    fn strict(&self) -> usize {
        self.count(Check::is_strict)
    }

    fn counted(&self) -> usize {
        self.count(|check| !check.is_strict())
    }

    /// Returns the number of seeds that violated any of the selected checks.
    fn count(&self, is_selected: impl Fn(Check) -> bool) -> usize {
        let selected = self.seeds.iter().filter(|(check, _)| is_selected(**check));
        let seeds: BTreeSet<_> = selected.flat_map(|(_, seeds)| seeds).collect();
        seeds.len()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} failed a strict check, and {} a counted one", self.strict(), self.counted())?;

        for (check, seeds) in &self.seeds {
            let kind = if check.is_strict() { "strict" } else { "counted" };
            write!(f, "\n  {check:?} ({kind}): {} {seeds:?}", seeds.len())?;
        }
        Ok(())
    }
}

#[test]
fn no_allowance_covers_a_strict_check() {
    let mut tally = Tally::default();
    assert!(tally.passes(0));

    tally.record(7, Check::Leases);
    assert!(!tally.passes(usize::MAX));
}

#[test]
fn each_seed_counts_once_against_the_allowance() {
    let mut tally = Tally::default();
    tally.record(7, Check::WaitLimit);
    tally.record(7, Check::Lockout);
    tally.record(8, Check::WaitLimit);

    assert!(tally.passes(2));
    assert!(!tally.passes(1));
}
