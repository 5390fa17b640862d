//! Runs the real client against simulated stores on virtual time, and requires it to make progress.
//!
//! A seed decides the store, its latency, one or two groups of callers and a disturbance. The load
//! continues after the disturbance has ended, because a queue that recovers once its callers leave
//! can stay broken while they keep coming.
//!
//! | Variable | Effect |
//! |---|---|
//! | `FENCELOCK_SEEDS` | Selects one seed, or a range such as `0..300`. |
//! | `FENCELOCK_MATCHING` | Keeps the scenarios that have all of these words, such as `Quorum Burst`. |
//! | `FENCELOCK_EXPLORE` | Fails only if exclusion breaks or grants stop, and prints the rest. |
//! | `FENCELOCK_TRACE` | Prints every reply. |

mod backlog;
mod call;
mod checks;
mod history;
mod network;
mod overload;
mod remote;
mod run;
mod scenario;
mod server;
mod yardstick;

use std::{
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use crate::{
    checks::{Check, Violation},
    scenario::Scenario,
};

fn seeds() -> Range<u64> {
    let seeds = std::env::var("FENCELOCK_SEEDS").unwrap_or_else(|_| "0..20".to_owned());
    let parse = |number: &str| number.parse().expect("FENCELOCK_SEEDS is a seed or a range");
    match seeds.split_once("..") {
        Some((start, end)) => parse(start)..parse(end),
        None => parse(&seeds)..parse(&seeds) + 1,
    }
}

/// Runs a scenario, and returns the first violation of each check.
fn violations(scenario: &Scenario) -> Vec<Violation> {
    let mut violations = checks::judge(scenario, &run::run(scenario));
    violations.sort_by_key(|(check, _)| *check);
    violations.dedup_by_key(|(check, _)| *check);
    violations
}

fn failure(scenario: &Scenario) -> Option<String> {
    describe(scenario, &violations(scenario))
}

fn describe(scenario: &Scenario, violations: &[Violation]) -> Option<String> {
    let lines: Vec<_> =
        violations.iter().map(|(check, what)| format!("{check:?}: {what}")).collect();
    (!lines.is_empty()).then(|| format!("{scenario:?}\n  {}", lines.join("\n  ")))
}

#[test]
fn every_seed_makes_progress() {
    let words = std::env::var("FENCELOCK_MATCHING").unwrap_or_default();
    let matches = |it: &Scenario| words.split(' ').all(|word| format!("{it:?}").contains(word));
    let scenarios: Vec<_> = seeds().map(Scenario::of).filter(matches).collect();
    assert!(!scenarios.is_empty(), "no seed is selected");
    let (next, failures) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let explores = std::env::var("FENCELOCK_EXPLORE").is_ok();
    let is_fatal =
        |(check, _): &Violation| !explores || matches!(check, Check::Exclusion | Check::Standstill);
    let work = || {
        while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            let violations = violations(scenario);
            describe(scenario, &violations).inspect(|failure| println!("{failure}"));
            if violations.iter().any(is_fatal) {
                failures.lock().expect("no panic").push(scenario.seed);
            }
        }
    };
    thread::scope(|scope| {
        (0..thread::available_parallelism().map_or(1, usize::from))
            .for_each(|_| _ = scope.spawn(work));
    });
    let failures = failures.into_inner().expect("no panic");
    assert!(failures.is_empty(), "{} seeds failed: {failures:?}", failures.len());
}

#[test]
fn a_seed_replays_exactly() {
    for seed in seeds().take(40) {
        let replay = || {
            let outcomes = run::run(&Scenario::of(seed));
            format!("{} {:?}", outcomes.last_requests, outcomes.history.calls)
        };
        assert!(replay() == replay(), "two runs of seed {seed} differ");
    }
}
