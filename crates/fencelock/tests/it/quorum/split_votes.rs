//! Tests that a call which gives up on a busy lock votes again if it has won a node, and no holder
//! has a majority.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client, Error,
    config::RetryStrategy,
    store::{
        BoxFuture, Store, StoreErrorKind,
        core::{
            AcquireRequest, Acquired, Busy, FencingToken, ForceReleaseRequest, InspectRequest,
            Inspection, Mode, Owner, Ttl,
        },
        rt,
    },
    testing::{Fault, FaultyStore, Operation},
};
use fencelock_quorum::QuorumStore;
use fencelock_redis::{Dialect, RedisStore};
use fencelock_testkit::{Proxy, RedisServer};
use tokio::task::JoinHandle;

use crate::support::{Simulation, TIMEOUT, millis, name, secs, until, until_async, within};

const DOWN: Fault = Fault::Fail(StoreErrorKind::Unavailable);
const REQUEST_TIMEOUT: Duration = secs(1);

/// A call on the lock `job`, which returns whether it was granted.
type Call = fn(Client) -> BoxFuture<'static, Result<bool, Error>>;

const TRY_LOCK: Call =
    |locks| Box::pin(async move { is_granted(locks.mutex("job").try_lock().await) });

/// Retries errors but not a busy lock, as `--cron` does.
const WITHOUT_RETRIES: Call = |locks| {
    let mutex = locks.mutex("job").wait(secs(20)).retry(RetryStrategy::None);
    Box::pin(async move { is_granted(mutex.lock().await) })
};

const CALLS: [(&str, Call); 5] = [
    ("try_lock", TRY_LOCK),
    ("without retries", WITHOUT_RETRIES),
    ("a wait of zero", |locks| {
        Box::pin(async move { is_granted(locks.mutex("job").wait(Duration::ZERO).lock().await) })
    }),
    ("a set", |locks| {
        let set = locks.mutexes(["job", "other"]);
        Box::pin(async move { is_granted(set.try_lock().await) })
    }),
    ("a re-entrant mutex", |locks| {
        let mutex = locks.reentrant("job", "me");
        Box::pin(async move { is_granted(mutex.try_lock().await) })
    }),
];

fn is_granted<G>(result: Result<G, Error>) -> Result<bool, Error> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.is_busy() => Ok(false),
        Err(error) => Err(error),
    }
}

fn request() -> AcquireRequest {
    AcquireRequest::new(name("job"), rt::fresh_token(), Ttl::new(secs(60)).unwrap())
}

async fn ask(store: &impl Store, request: &AcquireRequest) -> Acquired {
    let by = store.clock().now().saturating_add(TIMEOUT);
    store.acquire(request, by).await.unwrap().answer
}

/// Gives one new rival the lock on `nodes`.
async fn occupy(sim: &Simulation, nodes: &[usize]) {
    // Rivals differ in their fencing tokens, which follow the clock.
    sim.clock.advance(millis(1));

    let request = request();
    for &node in nodes {
        let answer = ask(sim.nodes[node].inner(), &request).await;
        assert!(matches!(answer, Acquired::Granted(_)), "{answer:?}");
    }
}

/// Returns a quorum in which two rivals have one node each.
async fn split_quorum() -> Simulation {
    let sim = Simulation::quorum(3);
    occupy(&sim, &[0]).await;
    occupy(&sim, &[1]).await;
    sim
}

fn votes(sim: &Simulation) -> u64 {
    sim.faulty.calls(Operation::Acquire)
}

/// Starts a call, and returns after its first vote.
async fn start(sim: &Simulation, call: Call) -> JoinHandle<Result<bool, Error>> {
    let running = tokio::spawn(call(sim.client.clone()));
    until("the first vote", || votes(sim) > 0).await;
    running
}

async fn finish(sim: &Simulation, call: JoinHandle<Result<bool, Error>>, limit: Duration) -> bool {
    sim.advance_in_steps(millis(5), limit, "the call returns", || call.is_finished()).await;
    call.await.unwrap().unwrap()
}

#[tokio::test]
async fn call_wins_once_a_rival_has_undone_its_vote() {
    for (what, call) in CALLS {
        let sim = split_quorum().await;
        let call = start(&sim, call).await;

        sim.delete("job");

        assert!(finish(&sim, call, REQUEST_TIMEOUT).await, "{what}");
    }
}

#[tokio::test]
async fn dead_node_does_not_count_for_the_rival() {
    for (what, call) in CALLS {
        let sim = Simulation::quorum(3);
        occupy(&sim, &[0]).await;
        sim.nodes[1].inject_all(Some(DOWN));
        let call = start(&sim, call).await;

        sim.delete("job");

        assert!(finish(&sim, call, REQUEST_TIMEOUT).await, "{what}");
    }
}

/// The clock does not move, so these calls cannot have paused.
#[tokio::test]
async fn majority_for_a_holder_needs_one_vote() {
    let cases: [(Simulation, &[usize]); 4] = [
        (Simulation::new(), &[0]),
        (Simulation::quorum(3), &[0, 1, 2]),
        (Simulation::quorum(3), &[1, 2]),
        (Simulation::quorum(5), &[0, 2, 4]),
    ];
    for (sim, nodes) in cases {
        occupy(&sim, nodes).await;

        for call in [TRY_LOCK, WITHOUT_RETRIES] {
            assert!(!within(call(sim.client.clone())).await.unwrap(), "{nodes:?}");
        }

        assert_eq!(votes(&sim), 2, "{nodes:?}");
    }
}

#[tokio::test]
async fn owner_with_different_holds_on_each_node_needs_one_vote() {
    let sim = Simulation::quorum(3);
    for node in &sim.nodes {
        sim.clock.advance(millis(1));
        let mut hold = request();
        hold.mode = Mode::Owned(Owner::new("rival").unwrap());
        let _granted = ask(node.inner(), &hold).await;
    }

    let error = within(sim.client.reentrant("job", "me").try_lock()).await.unwrap_err();

    assert!(error.is_busy(), "{error}");
    assert_eq!(votes(&sim), 1);
}

#[tokio::test]
async fn lasting_split_is_busy_after_six_repeats() {
    for call in [TRY_LOCK, WITHOUT_RETRIES] {
        let sim = split_quorum().await;
        let call = start(&sim, call).await;

        assert!(!finish(&sim, call, REQUEST_TIMEOUT).await);
        assert_eq!(votes(&sim), 7);
    }
}

#[tokio::test]
async fn repeat_that_fails_or_hangs_leaves_the_lock_busy() {
    for fault in [DOWN, Fault::Fail(StoreErrorKind::Denied), Fault::HoldRequest] {
        for call in [TRY_LOCK, WITHOUT_RETRIES] {
            let sim = split_quorum().await;
            for node in &sim.nodes {
                node.inject(Operation::Acquire, Fault::Pass);
                node.inject(Operation::Acquire, fault.clone());
            }
            let call = start(&sim, call).await;

            assert!(!finish(&sim, call, REQUEST_TIMEOUT + millis(100)).await, "{fault:?}");
            assert_eq!(votes(&sim), 2, "{fault:?}");
        }
    }
}

#[tokio::test]
async fn unacknowledged_repeat_is_retried() {
    let sim = split_quorum().await;
    for node in &sim.nodes {
        node.inject(Operation::Acquire, Fault::Pass);
        node.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::NotAcknowledged));
    }
    let call = start(&sim, WITHOUT_RETRIES).await;

    sim.delete("job");

    assert!(finish(&sim, call, REQUEST_TIMEOUT).await);
}

#[tokio::test]
async fn repeats_end_at_the_wait_limit() {
    let sim = split_quorum().await;
    for node in &sim.nodes {
        node.inject(Operation::Acquire, Fault::Pass);
        node.inject(Operation::Acquire, Fault::HoldRequest);
    }
    let short_wait: Call = |locks| {
        let mutex = locks.mutex("job").wait(millis(200)).retry(RetryStrategy::None);
        Box::pin(async move { is_granted(mutex.lock().await) })
    };

    let call = start(&sim, short_wait).await;

    assert!(!finish(&sim, call, millis(300)).await);
}

/// The clock does not move, so these calls cannot have paused.
#[tokio::test]
async fn call_that_won_no_node_leaves_the_repeats_to_its_rivals() {
    for is_last_node_down in [false, true] {
        for (what, call) in CALLS {
            let sim = split_quorum().await;
            occupy(&sim, &[2]).await;
            if is_last_node_down {
                sim.nodes[2].inject_all(Some(DOWN));
            }

            let is_granted = within(call(sim.client.clone())).await.unwrap();

            assert!(!is_granted, "{what}");
            assert_eq!(votes(&sim), 1, "{what}");
        }
    }
}

#[tokio::test]
async fn grant_that_follows_the_refusals_causes_a_repeat() {
    for (what, call) in CALLS {
        let sim = split_quorum().await;
        sim.nodes[2].inject(Operation::Acquire, Fault::HoldReply);
        let call = start(&sim, call).await;

        sim.delete("job");
        sim.nodes[2].resume();

        assert!(finish(&sim, call, REQUEST_TIMEOUT).await, "{what}");
    }
}

/// The clock does not move, so the silent node's request cannot have timed out.
#[tokio::test]
async fn majority_for_a_holder_does_not_await_a_silent_node() {
    let sim = Simulation::quorum(3);
    occupy(&sim, &[0, 1]).await;
    sim.nodes[2].inject_all(Some(Fault::LostRequest));

    let is_granted = within(TRY_LOCK(sim.client.clone())).await.unwrap();

    assert!(!is_granted);
}

#[tokio::test]
async fn only_a_long_minimum_hold_gives_the_repeats_a_second_request_timeout() {
    const NODE_TIMEOUT: Duration = millis(400);
    const STEP: Duration = millis(50);

    for (min_hold, allowed) in [(secs(0), secs(1)), (secs(2), secs(1)), (secs(30), secs(2))] {
        let sim = Simulation::quorum_with_timeout(3, NODE_TIMEOUT);
        // A new client would take the first split vote for its round trip, and raise its timeouts.
        for _ in 0..20 {
            sim.mutex("other").lock().await.unwrap().release().await;
        }

        occupy(&sim, &[0]).await;
        sim.nodes[1].inject_all(Some(Fault::LostRequest));
        let mutex = sim.mutex("job").min_hold(min_hold);
        let began = sim.clock.now();

        let call = tokio::spawn(async move { mutex.try_lock().await });
        sim.advance_in_steps(STEP, secs(5), "the call returns", || call.is_finished()).await;

        let repeats = sim.clock.now().saturating_since(began) - NODE_TIMEOUT;
        assert!(call.await.unwrap().unwrap_err().is_busy());
        assert!(repeats <= allowed + STEP * 2, "{min_hold:?}: {repeats:?}");
        assert!(repeats >= allowed - NODE_TIMEOUT, "{min_hold:?}: {repeats:?}");
    }
}

type Nodes = Vec<FaultyStore<RedisStore>>;

fn in_dialect(servers: &[RedisServer], dialect: Dialect) -> (QuorumStore, Nodes) {
    let node = |server: &RedisServer| {
        let builder = RedisStore::builder(server.url().parse().unwrap()).dialect(dialect);
        FaultyStore::new(builder.prefix(format!("{dialect}-")).build().unwrap())
    };
    let nodes: Nodes = servers.iter().map(node).collect();

    let stores = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>);
    (QuorumStore::builder(stores).node_timeout(TIMEOUT).build().unwrap(), nodes)
}

/// Returns a quorum in each dialect that has a mutex.
fn in_every_dialect(servers: &[RedisServer]) -> Vec<(QuorumStore, Nodes)> {
    let has_no_mutex = ["redisson-permits", "redisson-semaphore", "redisson-latch"];
    let dialects = Dialect::ALL.iter().filter(|dialect| !has_no_mutex.contains(&dialect.name()));
    dialects.map(|&dialect| in_dialect(servers, dialect)).collect()
}

fn proposing(fencing_token: u64) -> AcquireRequest {
    let mut request = request();
    request.proposed = Some(FencingToken::new(fencing_token).unwrap());
    request
}

#[track_caller]
fn busy(answer: Acquired) -> Busy {
    let Acquired::Busy(busy) = answer else { panic!("the lock is not busy: {answer:?}") };
    busy
}

/// Votes for a lock that is free only on the last of three nodes. As on a real network, that node
/// replies before the vote is lost.
async fn lose_vote(quorum: &QuorumStore, nodes: &[FaultyStore<RedisStore>]) -> Busy {
    nodes[0].inject(Operation::Acquire, Fault::HoldRequest);

    let inspect = InspectRequest::new(name("job"));
    let has_voted = async || {
        let by = quorum.clock().now().saturating_add(TIMEOUT);
        matches!(nodes[2].inspect(&inspect, by).await.unwrap().answer, Inspection::Held(_))
    };
    let resume = async {
        until_async("the free node has voted", has_voted).await;
        nodes[0].resume();
    };

    let own = request();
    let (answer, ()) = tokio::join!(ask(quorum, &own), resume);
    busy(answer)
}

#[tokio::test]
async fn two_rivals_are_undecided_in_every_dialect() {
    let servers = [(); 3].map(|()| RedisServer::start());
    for (quorum, nodes) in in_every_dialect(&servers) {
        for node in &nodes[..2] {
            let _granted = ask(node, &request()).await;
        }

        let busy = lose_vote(&quorum, &nodes).await;

        assert!(busy.is_undecided, "{quorum}");
    }
}

/// A new client proposes the lowest fencing token, and a node that has a higher one keeps that.
#[tokio::test]
async fn first_ballots_of_two_new_clients_are_undecided() {
    for proposals in [&[1][..], &[5, 1]] {
        let servers = [(); 3].map(|()| RedisServer::start());
        let (quorum, nodes) = in_dialect(&servers, Dialect::Native);
        for &proposal in proposals {
            for node in &nodes[..2] {
                let by = quorum.clock().now().saturating_add(TIMEOUT);
                let _ = node.force_release(&ForceReleaseRequest::new(name("job")), by).await;
                let _granted = ask(node, &proposing(proposal)).await;
            }
        }

        let busy = lose_vote(&quorum, &nodes).await;

        assert!(busy.is_undecided, "{proposals:?}: {busy:?}");
    }
}

#[tokio::test]
async fn holder_of_all_nodes_is_decided_in_every_dialect() {
    let servers = [(); 3].map(|()| RedisServer::start());
    for (quorum, nodes) in in_every_dialect(&servers) {
        let holder = if quorum.capabilities().fencing { proposing(5) } else { request() };
        for node in &nodes {
            let _granted = ask(node, &holder).await;
        }

        let answer = ask(&quorum, &request()).await;

        assert!(!busy(answer).is_undecided, "{quorum}");
    }
}

#[tokio::test]
async fn holder_of_a_bare_majority_is_decided_in_every_dialect() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let others = in_every_dialect(&servers);
    for ((quorum, nodes), (_, other_nodes)) in in_every_dialect(&servers).into_iter().zip(others) {
        // A string dialect uses a script until its first grant, and then a plain command. The two
        // busy nodes must agree although they differ in this.
        let holder = if quorum.capabilities().fencing { proposing(5) } else { request() };
        let _granted = ask(&nodes[0], &holder).await;
        let _granted = ask(&other_nodes[1], &holder).await;

        let busy = lose_vote(&quorum, &nodes).await;

        assert!(!busy.is_undecided, "{quorum}");
    }
}

/// A string dialect reads the holder's TTL with a second request.
#[tokio::test]
async fn holder_that_releases_during_a_busy_reply_keeps_its_digest() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let builder = RedisStore::builder(proxy.url().parse().unwrap()).dialect(Dialect::Plain);
    let node = builder.build().unwrap();
    let _granted = ask(&node, &request()).await;
    let while_held = busy(ask(&node, &request()).await);

    proxy.hold_replies();
    let release = async {
        until("the first request is refused", || proxy.held_replies() > 0).await;
        server.cli(&["DEL", "job"]);
        proxy.release_replies();
    };
    let own = request();
    let (answer, ()) = tokio::join!(ask(&node, &own), release);

    assert!(while_held.digest.is_some());
    assert_eq!(busy(answer).digest, while_held.digest);
}

#[tokio::test]
async fn redisson_owner_with_a_different_hold_on_each_node_is_decided() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let (quorum, nodes) = in_dialect(&servers, Dialect::Redisson);
    for node in &nodes[..2] {
        let mut hold = request();
        hold.mode = Mode::Owned(Owner::new("rival").unwrap());
        let _granted = ask(node, &hold).await;
    }

    let busy = lose_vote(&quorum, &nodes).await;

    assert!(!busy.is_undecided);
}

/// A `RedissonRedLock` has one client for each server, and so writes a different ID to each.
#[tokio::test]
async fn java_holder_does_not_look_like_a_split() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let (quorum, nodes) = in_dialect(&servers, Dialect::Redisson);
    for (index, server) in servers[..2].iter().enumerate() {
        let thread = format!("1b4e28ba-2fa1-41d2-883f-0016d3cca42{index}:57");
        server.cli(&["HSET", "redisson-job", &thread, "1"]);
    }
    nodes[2].inject_all(Some(Fault::LostRequest));

    let answer = tokio::time::timeout(TIMEOUT / 2, ask(&quorum, &request())).await;

    let answer = answer.expect("the ballot does not await the silent node");
    assert!(!busy(answer).is_undecided);
}
