//! Runs the real client against simulated stores on virtual time, and requires it to make progress.
//!
//! A seed decides the store, its latency, one or two groups of callers and a disturbance. The load
//! continues after the disturbance has ended, because a queue that recovers once its callers leave
//! can stay broken while they keep coming.
//!
//! | Variable | Effect |
//! |---|---|
//! | `FENCELOCK_SEEDS` | Selects one seed, or a range such as `0..300`. |
//! | `FENCELOCK_ALLOWED` | Lets this many seeds fail a [counted check](checks), instead of none. |
//! | `FENCELOCK_MATCHING` | Keeps the scenarios that have all of these words, such as `Quorum Burst`. |
//! | `TEST_FENCELOCK_TRACE` | Prints every reply. |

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
mod sets;
mod tally;
mod yardstick;

use std::{
    ops::Range,
    panic::catch_unwind,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use crate::{
    checks::{Check, Violation},
    scenario::Scenario,
    tally::Tally,
};

fn seeds() -> Range<u64> {
    let seeds = std::env::var("FENCELOCK_SEEDS").unwrap_or_else(|_| "0..20".to_owned());
    let parse = |number: &str| number.parse().expect("FENCELOCK_SEEDS is a seed or a range");
    match seeds.split_once("..") {
        Some((start, end)) => parse(start)..parse(end),
        None => parse(&seeds)..parse(&seeds) + 1,
    }
}

fn allowed_failures() -> usize {
    let Ok(allowed) = std::env::var("FENCELOCK_ALLOWED") else { return 0 };
    allowed.parse().expect("FENCELOCK_ALLOWED is a number of seeds")
}

fn selected_scenarios() -> Vec<Scenario> {
    let words = std::env::var("FENCELOCK_MATCHING").unwrap_or_default();
    let matches = |it: &Scenario| words.split(' ').all(|word| format!("{it:?}").contains(word));
    seeds().map(Scenario::of).filter(matches).collect()
}

/// Runs a scenario, and returns the first violation of each check.
fn violations(scenario: &Scenario) -> Vec<Violation> {
    let Ok(mut violations) = catch_unwind(|| checks::judge(scenario, &run::run(scenario))) else {
        return vec![(Check::Panic, "see the message above".to_owned())];
    };

    violations.sort_by_key(|(check, _)| *check);
    violations.dedup_by_key(|(check, _)| *check);
    violations
}

fn describe(scenario: &Scenario, violations: &[Violation]) -> Option<String> {
    let lines: Vec<_> =
        violations.iter().map(|(check, what)| format!("{check:?}: {what}")).collect();
    (!lines.is_empty()).then(|| format!("{scenario:?}\n  {}", lines.join("\n  ")))
}

/// Runs a fixed scenario, which must pass the counted checks too.
fn failure(scenario: &Scenario) -> Option<String> {
    describe(scenario, &violations(scenario))
}

#[test]
fn every_seed_makes_progress() {
    let allowed = allowed_failures();
    let scenarios = selected_scenarios();
    assert!(!scenarios.is_empty(), "no seed is selected");

    let next = AtomicUsize::new(0);
    let tally = Mutex::new(Tally::default());
    let work = || {
        while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            let violations = violations(scenario);
            if let Some(failure) = describe(scenario, &violations) {
                println!("{failure}");
            }
            for (check, _) in violations {
                tally.lock().expect("no panic").record(scenario.seed, check);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    let tally = tally.into_inner().expect("no panic");
    println!("of {} seeds in {:?}, {tally}", scenarios.len(), seeds());
    assert!(tally.passes(allowed), "too many seeds failed (allowed: 0 strict, {allowed} counted)");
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
