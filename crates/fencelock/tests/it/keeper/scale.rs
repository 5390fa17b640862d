//! Tests the keeper with many leases, and that one lease cannot disrupt the others.

use std::{collections::HashMap, sync::Arc, time::Duration};

use fencelock::{
    Client, Guard, LossReason, Released,
    config::Renew,
    store::{Store, StoreErrorKind, core::RenewRequest},
    sync::{LeaseState, Moment},
    testing::{Fault, FaultyStore, Operation},
};
use fencelock_testkit::RedisServer;

use crate::support::{Simulation, SkewedStore, loss_log, millis, poll_once, secs, take, until};

/// A client whose renewal batches are recorded.
struct Watched {
    sim: Simulation,
    skewed: SkewedStore,
    faulty: FaultyStore<SkewedStore>,
    client: Client,
}

impl Watched {
    fn new() -> Self {
        let sim = Simulation::new();
        let skewed = SkewedStore::new(sim.memory.clone());
        let faulty = FaultyStore::new(skewed.clone());
        let client = Client::with_store(Arc::new(faulty.clone()) as Arc<dyn Store>);
        Self { sim, skewed, faulty, client }
    }

    /// Advances the clock, and waits until the keeper has sent the renewals that are then due.
    async fn step(&self, by: Duration) {
        self.sim.clock.advance(by);
        // The keeper sends due renewals before releases. The first release can join a tick that
        // read the clock before it advanced, but the second cannot.
        for _ in 0..2 {
            drop(take(self.client.mutex("probe")).await);
            until("the keeper has caught up", || !self.sim.is_held("probe")).await;
        }
    }

    async fn take(&self, prefix: &str, count: usize, ttl: Duration) -> Vec<Guard> {
        let mut guards = Vec::with_capacity(count);
        for number in 0..count {
            guards.push(take(self.client.mutex(format!("{prefix}:{number}")).ttl(ttl)).await);
        }
        guards
    }
}

fn all(guards: &[Guard], done: impl Fn(&Guard) -> bool) -> impl Fn() -> bool {
    move || guards.iter().all(&done)
}

/// Leases that were acquired at an uneven rate must be renewed in time but not early, in full
/// batches that follow each other closely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn ten_thousand_leases_are_renewed_in_time_and_in_full_batches_needs_extended() {
    const LEASES: usize = 10_000;
    const TTL: Duration = secs(30);
    const STEP: Duration = millis(20);
    /// A third of the TTL, plus the time over which a burst is spread, plus a few steps.
    const LATEST: Duration = millis(10_000 + 2_500 + 100);

    let watched = Watched::new();
    let clock = &watched.sim.clock;
    let validity = millis(29_698);
    let in_time = |guard: &Guard| guard.validity_left() + LATEST >= validity;
    let mut guards: Vec<Guard> = Vec::with_capacity(LEASES);
    let (mut left, mut size) = (LEASES, 0);
    while left > 0 {
        // Acquire between 0 and 152 leases in each step. The sequence is fixed, because it decides
        // how full the last batch of each burst is, and with that the mean.
        size = (size + 17) % 40;
        for _ in 0..(size * size / 10).min(left) {
            let mutex = watched.client.mutex(format!("job:{left}")).ttl(TTL);
            guards.push(take(mutex).await);
            left -= 1;
        }
        watched.step(STEP).await;
        until("all are renewed in time", all(&guards, in_time)).await;
    }
    let settled = clock.now().saturating_add(secs(11));
    while clock.now() < settled.saturating_add(secs(20)) {
        watched.step(STEP).await;
        until("all are renewed in time", all(&guards, in_time)).await;
    }
    assert!(guards.iter().all(|guard| guard.state() == LeaseState::Held));

    let batches = watched.skewed.renewals();
    let largest = batches.iter().map(|batch| batch.names.len()).max();
    assert_eq!(largest, Some(RenewRequest::MAX_BATCH));
    let mut last: HashMap<String, Moment> = HashMap::new();
    for batch in &batches {
        for names in &batch.names {
            if let Some(before) = last.insert(names.to_string(), batch.at) {
                let pause = batch.at.saturating_since(before);
                // The interval is a third of the TTL, less at most a thirtieth of it.
                assert!(pause >= millis(9_000) - STEP, "{names} was renewed again after {pause:?}");
            }
        }
    }
    assert_eq!(last.len(), LEASES);
    let late: Vec<_> = batches.iter().filter(|batch| batch.at > settled).collect();
    let pauses = late.windows(2).filter(|two| two[1].at.saturating_since(two[0].at) > STEP);
    let pauses = pauses.count();
    assert!(pauses < late.len() / 3, "{pauses} pauses between {} batches", late.len());
    let renewals: usize = late.iter().map(|batch| batch.names.len()).sum();
    let mean = renewals / late.len();
    assert!(mean > 180, "{mean} leases per batch, in {} batches", late.len());
}

#[tokio::test]
async fn slow_store_gets_at_most_four_batches_at_once() {
    let watched = Watched::new();
    let long = watched.take("long", 2_000, secs(30)).await;
    let sent = || watched.faulty.calls(Operation::Renew);
    watched.faulty.inject_all(Some(Fault::HoldReply));
    watched.sim.clock.advance(secs(10));
    until("four batches are sent", || sent() == 4).await;
    // No further batch starts until one of these has ended.
    watched.sim.clock.advance(millis(900));
    tokio::time::sleep(millis(20)).await;
    assert_eq!(sent(), 4);

    watched.faulty.inject_all(None);
    watched.faulty.resume();
    watched
        .sim
        .advance_until(secs(3), "all are renewed", all(&long, |g| g.validity_left() > secs(26)))
        .await;
    assert_eq!(sent(), 10);
}

#[tokio::test]
async fn short_lease_does_not_wait_for_batches_of_long_ones() {
    let watched = Watched::new();
    let long = watched.take("long", 1_000, secs(30)).await;
    for _ in 0..4 {
        watched.faulty.inject(Operation::Renew, Fault::HoldReply);
    }
    watched.sim.clock.advance(secs(10));
    until("four batches are sent", || watched.faulty.calls(Operation::Renew) == 4).await;
    let short = take(watched.client.mutex("short").ttl(millis(900))).await;
    let before = short.deadline();
    watched.sim.clock.advance(millis(300));
    until("the lease is renewed", || short.deadline() > before).await;
    drop(long);
}

#[tokio::test]
async fn release_during_a_renewal_stops_only_that_lease() {
    loss_log::install();
    let watched = Watched::new();
    let mut guards = watched.take("going", 400, secs(9)).await;
    watched.faulty.inject_all(Some(Fault::HoldReply));
    watched.sim.clock.advance(secs(3));
    until("both batches are executed", || watched.sim.ttl_left("going:399") == secs(9)).await;
    watched.faulty.inject_all(None);
    let others = guards.split_off(200);
    for (number, guard) in guards.into_iter().enumerate() {
        if number % 2 == 0 {
            assert_eq!(guard.release().await, Released::Held);
        } else {
            drop(guard);
        }
    }
    watched.faulty.resume();
    until("the others are renewed", all(&others, |g| g.validity_left() > secs(8))).await;
    until("the dropped guards are released", || {
        watched.sim.keeper_counts_of(&watched.client) == (200, 0)
    })
    .await;
    watched.skewed.renewals();
    watched.sim.clock.advance(secs(3));
    until("the others are renewed", all(&others, |g| g.validity_left() > secs(8))).await;
    let renewed = watched.skewed.renewals();
    let names: Vec<String> =
        renewed.iter().flat_map(|batch| &batch.names).map(ToString::to_string).collect();
    assert_eq!(names.len(), 200, "each held lease is renewed once");
    for number in 0..400 {
        assert_eq!(loss_log::losses(&format!("going:{number}")), 0);
    }
}

/// All renewals fail twice for about half of the TTL, and then until the leases expire.
#[tokio::test]
#[ignore = "slow"]
async fn leases_survive_short_outages_and_log_a_loss_once_needs_extended() {
    loss_log::install();
    let watched = Watched::new();
    let clock = &watched.sim.clock;
    let guards = watched.take("storm", 1_000, secs(30)).await;
    for kind in [StoreErrorKind::Unavailable, StoreErrorKind::Protocol] {
        watched.faulty.inject_all(Some(Fault::Fail(kind)));
        let calls = watched.faulty.calls(Operation::Renew);
        let start = clock.now();
        let stormy = || {
            let long = clock.now() >= start.saturating_add(secs(14));
            long && guards.iter().all(|guard| guard.state() == LeaseState::Suspect)
        };
        watched.sim.advance_in_steps(millis(100), secs(15), "all leases are suspect", stormy).await;
        let failed = watched.faulty.calls(Operation::Renew) - calls;
        // This allows five seconds of retries, at least 2.25 s apart, in five batches that may be
        // split.
        assert!(failed <= 5 * 3 * 2, "{failed} calls");
        watched.faulty.inject_all(None);
        let back = || guards.iter().all(|guard| guard.state() == LeaseState::Held);
        watched.sim.advance_in_steps(millis(100), secs(4), "all are held again", back).await;
    }
    watched.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let lost = || guards.iter().all(|guard| poll_once(guard.lost()).is_some());
    watched.sim.advance_in_steps(millis(200), secs(31), "all are lost", lost).await;
    for guard in &guards {
        assert_eq!(guard.state(), LeaseState::Lost(LossReason::Expired));
        let name = guard.name().to_string();
        until("the loss is logged", || loss_log::losses(&name) > 0).await;
    }
    watched.faulty.inject_all(None);
    drop(guards);
    watched
        .sim
        .advance_until(secs(30), "the keeper is idle", || {
            watched.sim.keeper_counts_of(&watched.client) == (0, 0)
        })
        .await;
    for number in 0..1_000 {
        assert_eq!(loss_log::losses(&format!("storm:{number}")), 1);
    }
}

#[tokio::test]
async fn only_unanswered_renewals_are_retried() {
    let watched = Watched::new();
    let guards = watched.take("job", 100, secs(30)).await;
    watched.skewed.truncate_next_reply(40);
    watched.sim.clock.advance(secs(10));
    // A renewed lease has over 25 s left during this test, and any other has less than 20 s.
    let renewed = |guard: &&Guard| guard.validity_left() > secs(22);
    let count = || guards.iter().filter(renewed).count();
    until("some are renewed", || count() == 40).await;
    until("the others are suspect", || {
        guards.iter().filter(|guard| guard.state() == LeaseState::Suspect).count() == 60
    })
    .await;
    watched
        .sim
        .advance_in_steps(millis(100), secs(4), "the others are renewed", || count() == 100)
        .await;
    let sizes: Vec<_> = watched.skewed.renewals().iter().map(|batch| batch.names.len()).collect();
    assert_eq!(sizes, [100, 60]);
}

#[tokio::test]
async fn batch_of_sets_has_at_most_200_keys() {
    let watched = Watched::new();
    let mut guards = Vec::new();
    for set in 0..10 {
        let names: Vec<String> = (0..60).map(|name| format!("{set}:{name}")).collect();
        guards.push(take(watched.client.mutexes(names).ttl(secs(30))).await);
    }
    watched.sim.clock.advance(secs(10));
    watched
        .sim
        .advance_until(secs(2), "all are renewed", all(&guards, |g| g.validity_left() > secs(27)))
        .await;
    for batch in watched.skewed.renewals() {
        let keys: usize = batch.names.iter().map(|names| names.len()).sum();
        assert!(keys <= 200, "{keys}");
    }
}

#[tokio::test]
async fn each_expiry_is_reported_exactly_at_its_deadline() {
    let watched = Watched::new();
    let clock = &watched.sim.clock;
    let mut guards = Vec::new();
    for number in 0..100 {
        let mutex = watched.client.mutex(format!("job:{number}")).ttl(secs(30));
        guards.push(take(mutex.renewal(Renew::Manual)).await);
        clock.advance(millis(1));
    }
    for number in 0..guards.len() {
        let left = guards[number].validity_left();
        clock.advance(left - Duration::from_nanos(1));
        assert!(guards[number].is_valid());
        clock.advance(Duration::from_nanos(1));
        assert_eq!(guards[number].lost().await, LossReason::Expired);
        assert!(guards[number + 1..].iter().all(|guard| poll_once(guard.lost()).is_none()));
    }
}

/// In one batch on a real server, one key has the wrong type, one is missing, and one has a very
/// large foreign value.
#[tokio::test]
#[ignore = "slow"]
async fn broken_key_does_not_affect_its_batch_needs_extended() {
    let server = RedisServer::start();
    let client = Client::builder(server.url()).build().unwrap();
    let mut guards = Vec::new();
    for number in 0..200 {
        guards.push(take(client.mutex(format!("job:{number}")).ttl(secs(6))).await);
    }
    server.cli(&["DEL", "fencelock:job:3", "fencelock:job:50"]);
    server.cli(&["RPUSH", "fencelock:job:3", "x"]);
    let large = "x".repeat(1 << 20);
    server.cli(&["SET", "fencelock:job:100", &large]);
    let healthy = |number: usize| ![3, 50, 100].contains(&number);
    let first: Vec<Moment> = guards.iter().map(Guard::deadline).collect();
    until("every renewal has a result", || {
        let mut each = guards.iter().zip(&first).enumerate();
        each.all(
            |(number, (guard, first))| {
                if healthy(number) { guard.deadline() > *first } else { !guard.is_valid() }
            },
        )
    })
    .await;
    for (number, guard) in guards.iter().enumerate() {
        let state = match number {
            3 | 100 => LeaseState::Lost(LossReason::Foreign),
            50 => LeaseState::Lost(LossReason::Disappeared),
            _ => LeaseState::Held,
        };
        assert_eq!(guard.state(), state, "{number}");
    }
}
