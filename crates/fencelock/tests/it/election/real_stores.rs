//! Tests on real stores that observers see the leaders' terms, and that a hand-off does not wait
//! for a lease to expire.

use std::{
    ops::ControlFlow::{Break, Continue},
    time::{Duration, Instant},
};

use fencelock::{Client, ErrorKind, FencingToken, admin::Inspection, election::Observed};
use fencelock_testkit::RedisServer;
use tokio::sync::{mpsc, watch};

use crate::support::{quorum_builder, quorum_servers, secs, tolerant_builder};

/// A limit that only a fault reaches, even on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS: usize = 2;

/// A leader's term and info.
type Term = (Option<FencingToken>, String);

async fn within<F: Future>(what: &str, future: F) -> F::Output {
    tokio::time::timeout(TIMEOUT, future)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Three candidates with their own clients lead in turn, each until the observer has reported its
/// term. The observer may also see terms whose grants reached their candidates too late.
async fn three_candidates_and_an_observer(clients: [Client; 4]) {
    let [observer, candidates @ ..] = clients;
    let what = observer.store_display();
    let mut observation =
        observer.election("job").observe().poll_interval(Duration::from_millis(50));
    let (led, mut leaders) = mpsc::unbounded_channel::<Term>();
    let (report, observed) = watch::channel::<Vec<Term>>(Vec::new());
    let mut tasks = Vec::new();
    for (number, client) in candidates.into_iter().enumerate() {
        let (election, led, observed) =
            (client.election("job").ttl(secs(3)), led.clone(), observed.clone());
        tasks.push(tokio::spawn(async move {
            let mut rounds = 0;
            let info = format!("candidate {number}");
            let lead = election.lead(info, |leading| {
                rounds += 1;
                // On a loaded machine a term can be lost before it is observed. The candidate then
                // leads again.
                let end = rounds >= ROUNDS;
                let (led, mut observed) = (led.clone(), observed.clone());
                async move {
                    let own = (leading.term(), leading.info().to_owned());
                    observed.wait_for(|observed| observed.contains(&own)).await.unwrap();
                    led.send(own).unwrap();
                    if end { Break(()) } else { Continue(()) }
                }
            });
            lead.await.unwrap();
        }));
    }
    let watching = async {
        loop {
            // On a loaded machine a request can fail. The stream yields the error and continues.
            let item = observation.next().await.expect("the stream continues");
            if let Ok(Observed::Leader(leader)) = item {
                assert!(leader.since.is_some(), "{what}: {leader:?} has no start time");
                report.send_modify(|observed| observed.push((leader.term, leader.info)));
            }
        }
    };
    let leading = async {
        for task in tasks {
            within("a candidate", task).await.unwrap();
        }
    };
    tokio::select! {
        () = watching => unreachable!("the observer never ends"),
        () = leading => {}
    }
    let led_terms: Vec<Term> = std::iter::from_fn(|| leaders.try_recv().ok()).collect();
    assert!(led_terms.len() >= 3, "{what}: {led_terms:?}");
    let mut seen = observed.borrow().clone();
    // The state after an error is yielded again, even if it is unchanged.
    seen.dedup();
    assert!(seen.is_sorted_by(|earlier, later| earlier.0 < later.0), "{what}: {seen:?}");
    let mut seen = seen.iter();
    assert!(
        led_terms.iter().all(|term| seen.any(|seen| seen == term)),
        "{what}: the observer missed one of {led_terms:?}"
    );
    assert!(matches!(observer.inspect("job").await.unwrap(), Inspection::Free { .. }), "{what}");
}

/// Creates four clients, which stand in for four processes.
fn four(connect: impl Fn() -> Client) -> [Client; 4] {
    std::array::from_fn(|_| connect())
}

#[tokio::test]
async fn observer_sees_all_terms_in_order_on_redis() {
    let server = RedisServer::start();
    let clients = four(|| tolerant_builder(server.url()).build().unwrap());
    three_candidates_and_an_observer(clients).await;
}

#[tokio::test]
async fn observer_sees_all_terms_in_order_on_sqlite() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    three_candidates_and_an_observer(four(|| tolerant_builder(&url).build().unwrap())).await;
}

#[tokio::test]
async fn observer_sees_all_terms_in_order_on_a_quorum() {
    let servers = quorum_servers(secs(60)).await;
    three_candidates_and_an_observer(four(|| quorum_builder(&servers).build().unwrap())).await;
}

#[tokio::test]
async fn resignation_elects_the_next_before_the_lease_expires() {
    let server = RedisServer::start();
    let folder = tempfile::tempdir().unwrap();
    let file = format!("sqlite:{}", folder.path().join("locks.db").display());
    for url in [server.url(), file] {
        let clients = four(|| tolerant_builder(&url).build().unwrap());
        let ttl = secs(600);
        let mut leadership = clients[0].election("job").ttl(ttl).campaign("0").await.unwrap();
        let mut worst = Duration::ZERO;
        for round in 1..12_usize {
            let candidate = clients[round % 4].election("job").ttl(ttl);
            let next = tokio::spawn(async move {
                let leadership = candidate.campaign(round.to_string()).await.unwrap();
                (leadership, Instant::now())
            });
            within("the candidate's queue entry", async {
                let held = |seen| matches!(seen, Inspection::Held(holder) if holder.waiting == 1);
                while !held(clients[0].inspect("job").await.unwrap()) {
                    // SQLite can reply without yielding, which would starve the candidate.
                    tokio::task::yield_now().await;
                }
            })
            .await;
            let resigned = Instant::now();
            let before = leadership.term();
            leadership.resign().await;
            let (next, at) = within("the next leader", next).await.unwrap();
            assert!(next.term() > before);
            worst = worst.max(at.saturating_duration_since(resigned));
            leadership = next;
        }
        println!("{}: the slowest election took {worst:?}", clients[0].store_display());
    }
}

#[tokio::test]
async fn unfenced_dialect_requires_allow_unfenced() {
    let server = RedisServer::start();
    let client = || tolerant_builder(server.url()).dialect("plain").build().unwrap();
    let (one, other) = (client(), client());
    let error = one.election("job").campaign("").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
    let election = one.election("job").allow_unfenced();
    // This dialect cannot store info either.
    assert_eq!(election.campaign("a").await.unwrap_err().kind(), ErrorKind::Unsupported);
    let leadership = election.campaign("").await.unwrap();
    assert!(leadership.is_leader() && leadership.term().is_none());
    let mut observation = other.election("job").observe().poll_interval(Duration::from_millis(50));
    let item = within("an item", observation.next()).await.unwrap().unwrap();
    assert!(matches!(item, Observed::Leader(leader) if leader.term.is_none()));
    // Two terms of one process are still distinguished.
    leadership.resign().await;
    let item = within("an item", observation.next()).await.unwrap().unwrap();
    assert_eq!(item, Observed::Vacant);
    let _again = election.campaign("").await.unwrap();
    let item = within("an item", observation.next()).await.unwrap().unwrap();
    assert!(matches!(item, Observed::Leader(_)));
}
