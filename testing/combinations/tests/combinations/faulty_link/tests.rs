//! The tests over a faulty link. `testing/nightly faulty_link` runs them with new seeds.

use std::time::Duration;

use fencelock::Mutex;

use super::Network;
use crate::{
    choice::Primitive,
    run::{self, Report},
    scenario::{SHORT_TTL, Scenario, Scenarios, ms},
    seeds,
    simulated::{Topology, cores, paused},
};

/// A fault takes a different course in a lease that is shorter than the request timeout or a claim.
const TTLS: [Duration; 3] = [SHORT_TTL, ms(3_000), Mutex::DEFAULT_TTL];

#[test]
fn memory() {
    check(Topology::Cluster, &scenarios(Topology::Cluster), 200);
}

#[test]
fn quorum() {
    check(Topology::Quorum, &scenarios(Topology::Quorum), 70);
}

/// Only a re-entrant mutex lets a node of a quorum have several leases,
/// and few of the other seeds use one.
#[test]
fn reentrant_quorum() {
    check(Topology::Quorum, &scenarios(Topology::Quorum).about(Primitive::Reentrant), 120);
}

#[test]
fn a_seed_replays_exactly() {
    for topology in [Topology::Cluster, Topology::Quorum] {
        let scenarios = scenarios(topology);
        for seed in 0..5 {
            let scenario = scenarios.get(seed);
            assert_eq!(run(topology, &scenario), run(topology, &scenario), "seed {seed}");
        }
    }
}

fn check(topology: Topology, scenarios: &Scenarios, count: usize) {
    seeds::check(scenarios, count, cores(), |scenario| run(topology, scenario));
}

fn scenarios(topology: Topology) -> Scenarios {
    topology.scenarios().with_ttls(&TTLS)
}

fn run(topology: Topology, scenario: &Scenario) -> Report {
    paused(async {
        let network = Network::new(scenario.seed, scenario.ttl);
        let setup = topology.set_up(scenario.seed, scenario.ttl, Some(network));
        run::run(scenario, setup).await
    })
}
