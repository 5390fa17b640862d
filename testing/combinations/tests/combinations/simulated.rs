//! The tests on memory stores with a paused clock.

mod remote;
mod server;

use std::{sync::Arc, thread, time::Duration};

use fencelock::{
    Client,
    store::{Clock, Store, rt},
};
use fencelock_quorum::QuorumStore;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use self::remote::Remote;
pub(crate) use self::server::Server;
use crate::{
    faulty_link::{FaultyLink, Network},
    ledger::Check,
    run::{self, Report, Setup, Time},
    scenario::{CLIENTS, SHORT_TTL, Scenario, Scenarios, ms},
    seeds,
};

#[test]
fn memory() {
    let scenarios = Topology::Cluster.scenarios();
    let pairs = scenarios.pairs();
    let ran = seeds::check(&scenarios, scenarios.cycle(), cores(), |it| Topology::Cluster.run(it));

    if seeds::selected().is_none() {
        let missing: Vec<_> = pairs.iter().filter(|pair| !ran.contains(*pair)).collect();
        assert!(missing.is_empty(), "these allowed pairs never ran: {missing:?}");
    }
}

#[test]
fn quorum() {
    seeds::check(&Topology::Quorum.scenarios(), 100, cores(), |it| Topology::Quorum.run(it));
}

#[test]
fn a_seed_replays_exactly() {
    for topology in [Topology::Cluster, Topology::Quorum] {
        let scenarios = topology.scenarios();
        for seed in 0..5 {
            let scenario = scenarios.get(seed);
            assert_eq!(topology.run(&scenario), topology.run(&scenario), "seed {seed}");
        }
    }
}

#[test]
fn checks_notice_a_client_on_another_store() {
    let scenarios = Topology::Cluster.scenarios();
    let mut violated = Vec::new();
    for seed in 0..10 {
        let scenario = scenarios.get(seed);
        let report = paused(async {
            let mut setup = Topology::Cluster.set_up(seed, scenario.ttl, None);
            let elsewhere = Remote::new(&Server::new(&setup.observer.clock()), 1, ms(1));
            setup.clients[0] = Client::with_store(Arc::new(elsewhere));
            run::run(&scenario, setup).await
        });
        violated.extend(report.violations.into_keys());
    }

    for check in [Check::Exclusion, Check::Tokens, Check::Agreement, Check::Rendezvous] {
        assert!(violated.contains(&check), "{check:?} noticed nothing");
    }
}

pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

#[derive(Clone, Copy)]
pub(crate) enum Topology {
    /// One store, which splits a set of names by their hash tags.
    Cluster,
    Quorum,
}

impl Topology {
    pub(crate) fn scenarios(self) -> Scenarios {
        Scenarios::new(paused(async { self.set_up(0, SHORT_TTL, None).observer.capabilities() }))
    }

    fn run(self, scenario: &Scenario) -> Report {
        paused(async { run::run(scenario, self.set_up(scenario.seed, scenario.ttl, None)).await })
    }

    /// With a `network`, the contending clients send their messages over it.
    pub(crate) fn set_up(self, seed: u64, ttl: Duration, network: Option<Arc<Network>>) -> Setup {
        let clock = Clock::Tokio(rt::danger_simulate(seed));
        let servers = [(); 3].map(|()| Server::new(&clock));
        let (used, max_ttl) = match self {
            Self::Cluster => (&servers[..1], Duration::MAX),
            Self::Quorum => (&servers[..], ttl * 2),
        };

        let mut random = StdRng::seed_from_u64(seed.rotate_left(32));
        let mut client = |most_millis, network: Option<&Arc<Network>>| {
            let mut connect = |index: usize| -> Arc<dyn Store> {
                let latency = ms(random.random_range(0..=most_millis));
                let remote = Remote::new(&servers[index], index, latency);
                match network {
                    Some(network) => Arc::new(remote.over(network)),
                    None => Arc::new(remote),
                }
            };
            match self {
                Self::Cluster => Client::with_store(connect(0)),
                Self::Quorum => {
                    let builder = QuorumStore::builder([0, 1, 2].map(connect)).max_ttl(max_ttl);
                    Client::with_store(Arc::new(builder.build().expect("a valid quorum")))
                }
            }
        };

        let clients = (0..CLIENTS).map(|_| client(2, network.as_ref())).collect();
        let node =
            |index: usize| Client::with_store(Arc::new(Remote::new(&servers[index], index, ms(0))));
        let nodes = match self {
            Self::Cluster => Vec::new(),
            Self::Quorum => (0..servers.len()).map(node).collect(),
        };

        let time = if network.is_some() { Time::Faulty } else { Time::Paused };
        let faulty_link = network.map(|network| FaultyLink::new(network, used));
        Setup { clients, observer: client(0, None), nodes, time, max_ttl, faulty_link }
    }
}

pub(crate) fn paused<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(Box::pin(future))
}
