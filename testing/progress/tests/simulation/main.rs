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
//! | `FENCELOCK_TRACE` | Prints every reply, and each acquire that gets none. |

mod backlog;
mod call;
mod checks;
mod deadlines;
mod exceptions;
mod history;
mod network;
mod overload;
mod remote;
mod run;
mod scenario;
mod server;
mod traffic;
mod yardstick;

use std::{
    ops::Range,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use crate::scenario::Scenario;

fn seeds() -> Range<u64> {
    let seeds = std::env::var("FENCELOCK_SEEDS").unwrap_or_else(|_| "0..20".to_owned());
    let parse = |number: &str| number.parse().expect("FENCELOCK_SEEDS is a seed or a range");
    match seeds.split_once("..") {
        Some((start, end)) => parse(start)..parse(end),
        None => parse(&seeds)..parse(&seeds) + 1,
    }
}

/// Runs a scenario, and describes the first violation of each check.
fn failure(scenario: &Scenario) -> Option<String> {
    let mut violations = checks::judge(scenario, &run::run(scenario));
    violations.sort_by_key(|(check, _)| *check);
    violations.dedup_by_key(|(check, _)| *check);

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
    let work = || {
        while let Some(scenario) = scenarios.get(next.fetch_add(1, Ordering::Relaxed)) {
            if let Some(failure) = failure(scenario) {
                println!("{failure}");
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
