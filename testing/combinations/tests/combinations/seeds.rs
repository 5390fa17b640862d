//! Runs a range of seeds in parallel, and reports those that fail.

use std::{
    collections::BTreeSet,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Mutex, mpsc},
    thread,
};

use crate::{
    choice::{Pair, pairs_of},
    ledger::Check,
    run::Report,
    scenario::{Scenario, Scenarios},
};

/// Returns the seeds that `FENCELOCK_SEEDS` selects, if it is set.
pub(crate) fn selected() -> Option<Range<u64>> {
    let seeds = std::env::var("FENCELOCK_SEEDS").ok()?;
    let parse = |number: &str| number.parse().expect("FENCELOCK_SEEDS is a seed or a range");
    match seeds.split_once("..") {
        Some((start, end)) => Some(parse(start)..parse(end)),
        None => Some(parse(&seeds)..parse(&seeds) + 1),
    }
}

/// Runs the selected seeds, or else the first `count`, and returns the pairs that ran.
///
/// Panics at the end if any seed failed.
pub(crate) fn check(
    scenarios: &Scenarios,
    count: usize,
    threads: usize,
    run: impl Fn(&Scenario) -> Report + Sync,
) -> BTreeSet<Pair> {
    let seeds = Mutex::new(selected().unwrap_or(0..count as u64));
    let next_seed = || seeds.lock().expect("no panic").next();
    let mut ran = BTreeSet::new();
    let mut failed = Vec::new();

    thread::scope(|scope| {
        let (sender, reports) = mpsc::channel();
        for sender in vec![sender; threads] {
            let run = &run;
            scope.spawn(move || {
                while let Some(seed) = next_seed() {
                    let scenario = scenarios.get(seed);
                    let report = catch_unwind(AssertUnwindSafe(|| run(&scenario)))
                        .unwrap_or_else(|_| panicked());
                    sender.send((scenario, report)).expect("the test is running");
                }
            });
        }

        for (scenario, report) in reports {
            ran.extend(report.ran.iter().flat_map(|choices| pairs_of(choices)));
            if !report.violations.is_empty() {
                describe(&scenario, &report);
                failed.push(scenario.seed);
            }
        }
    });

    let test = thread::current().name().unwrap_or_default().to_owned();
    assert!(
        failed.is_empty(),
        "{} seeds failed: {failed:?}\nreplay one with: TEST_FENCELOCK_TRACE=1 FENCELOCK_SEEDS={} \
         cargo test -p fencelock-combinations -- --include-ignored --exact {test}",
        failed.len(),
        failed[0],
    );
    assert!(!ran.is_empty(), "nothing ran");
    println!("{test} ran {} of {} pairs", ran.len(), scenarios.pairs().len());
    ran
}

fn panicked() -> Report {
    let violation = (Check::Outcome, "the run panicked".to_owned());
    Report { violations: [violation].into(), ..Report::default() }
}

fn describe(scenario: &Scenario, report: &Report) {
    println!("seed {}, with a TTL of {:?}", scenario.seed, scenario.ttl);
    for recipe in &scenario.recipes {
        println!("  {recipe:?}");
    }
    for (check, what) in &report.violations {
        println!("  {check:?}: {what}");
    }
}
