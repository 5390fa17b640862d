//! Tests the `lead` loop, which campaigns and runs work while elected.

use std::{
    ops::ControlFlow::{Break, Continue},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use fencelock::{
    Client, ErrorKind, FencingToken,
    election::Leading,
    store::{
        StoreErrorKind,
        core::{InspectRequest, Inspection},
    },
    testing::{Fault, MemoryStore, Operation},
};
use fencelock_testkit::Postgres;
use tokio::sync::mpsc;

use crate::support::{LONG_TIMEOUT, Simulation, millis, name, poll_once, secs, until, within};

/// Sends the current term and then runs forever.
async fn work(leading: Leading, terms: mpsc::UnboundedSender<FencingToken>, inside: EndProbe) {
    terms
        .send(leading.term().expect("the store issues fencing tokens"))
        .expect("the receiver is alive");
    let _inside = inside;
    std::future::pending::<()>().await;
}

/// Counts how often work ended, and how often its lease had already expired by then.
#[derive(Clone)]
struct Ends {
    memory: MemoryStore,
    all: Arc<AtomicUsize>,
    late: Arc<AtomicUsize>,
}

/// Records the end of the work in [`Ends`] when dropped.
struct EndProbe(Ends);

impl Ends {
    fn of(sim: &Simulation) -> Self {
        Self { memory: sim.memory.clone(), all: Arc::default(), late: Arc::default() }
    }

    fn all(&self) -> usize {
        self.all.load(Ordering::SeqCst)
    }

    fn late(&self) -> usize {
        self.late.load(Ordering::SeqCst)
    }
}

impl Drop for EndProbe {
    fn drop(&mut self) {
        let now = self.0.memory.store_now();
        let request = InspectRequest::new(name("job"));
        let seen = self.0.memory.with_table(|table| table.inspect(&request, now));
        if !matches!(seen, Inspection::Held(_)) {
            self.0.late.fetch_add(1, Ordering::SeqCst);
        }
        self.0.all.fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn work_that_breaks_ends_the_loop_and_resigns() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let result = election.lead("a", |leading| async move {
        assert!(leading.is_leader() && leading.info() == "a");
        Break(leading.term())
    });
    assert!(result.await.unwrap().is_some());
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn work_that_continues_alternates_with_other_candidates() {
    let sim = Simulation::connected().await;
    let (sent, mut terms) = mpsc::unbounded_channel();
    let mut tasks = Vec::new();
    for candidate in ["a", "b"] {
        let (election, sent) = (sim.client.election("job"), sent.clone());
        let memory = sim.memory.clone();
        let mut left = 3;
        tasks.push(tokio::spawn(async move {
            election
                .lead(candidate, |leading| {
                    left -= 1;
                    let (sent, memory, end) = (sent.clone(), memory.clone(), left == 0);
                    async move {
                        // Keep leading until the other candidate is queued.
                        let others = || memory.with_table(|table| table.waiting(&name("job")));
                        let other_is_done = end && leading.info() == "b";
                        until("the other candidate is queued", || other_is_done || others() == 1)
                            .await;
                        sent.send((candidate, leading.term())).unwrap();
                        if end { Break(()) } else { Continue(()) }
                    }
                })
                .await
                .unwrap();
        }));
        // Once "b" has joined, all terms can pass between two polls, so wait only for "a".
        if candidate == "a" {
            until("the first candidate leads", || sim.is_held("job")).await;
        }
    }
    for task in tasks {
        task.await.unwrap();
    }
    let seen: Vec<_> = std::iter::from_fn(|| terms.try_recv().ok()).collect();
    let order: Vec<&str> = seen.iter().map(|(candidate, _)| *candidate).collect();
    assert_eq!(order, ["a", "b", "a", "b", "a", "b"]);
    assert!(seen.windows(2).all(|pair| pair[0].1 < pair[1].1), "{seen:?}");
}

#[tokio::test]
async fn loss_cancels_the_work_and_campaigns_again() {
    let sim = Simulation::connected().await;
    let (sent, mut terms) = mpsc::unbounded_channel();
    let ends = Ends::of(&sim);
    let (election, inside) = (sim.client.election("job").ttl(secs(9)), ends.clone());
    let leading = tokio::spawn(async move {
        let lead = election.lead("a", |leading| {
            let work = work(leading, sent.clone(), EndProbe(inside.clone()));
            async move {
                work.await;
                Continue(())
            }
        });
        lead.await.map(|(): ()| ())
    });
    let first = terms.recv().await.unwrap();
    assert_eq!(ends.all(), 0);
    // The store is unavailable until the lease has expired.
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    sim.advance_until(secs(10), "the work is dropped", || ends.all() == 1).await;
    assert_eq!(ends.late(), 0, "the work ended before its lease did");
    sim.faulty.inject_all(None);
    sim.advance_until(secs(30), "the second term starts", || !terms.is_empty()).await;
    let second = terms.recv().await.unwrap();
    assert!(second > first);
    // An operator deletes the record, which the next renewal notices.
    sim.delete("job");
    sim.advance_until(secs(30), "the third term starts", || !terms.is_empty()).await;
    assert!(terms.recv().await.unwrap() > second);
    assert_eq!(ends.all(), 2);
    leading.abort();
    sim.advance_until(secs(2), "there is no leader", || !sim.is_held("job")).await;
    assert_eq!(ends.all(), 3);
}

#[tokio::test]
async fn dropping_the_loop_drops_the_work_before_it_resigns() {
    let sim = Simulation::connected().await;
    let (sent, mut terms) = mpsc::unbounded_channel();
    let ends = Ends::of(&sim);
    {
        let election = sim.client.election("job");
        let lead = election.lead("a", |leading| {
            let work = work(leading, sent.clone(), EndProbe(ends.clone()));
            async move {
                work.await;
                Break(())
            }
        });
        let mut lead = std::pin::pin!(lead);
        tokio::select! {
            _ = &mut lead => unreachable!("the work never ends"),
            _ = terms.recv() => {}
        }
        assert!(sim.is_held("job"));
    }
    assert_eq!((ends.all(), ends.late()), (1, 0));
    sim.advance_until(secs(2), "there is no leader", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn loss_in_the_final_step_is_reported() {
    let sim = Simulation::connected().await;
    let clock = sim.clock.clone();
    let election = sim.client.election("job").ttl(secs(9));
    let result = election.lead("a", |_| {
        let clock = clock.clone();
        async move {
            clock.advance(secs(10));
            Break("done")
        }
    });
    let error = result.await.unwrap_err();
    assert!(error.is_lost(), "{error}");
}

#[tokio::test]
async fn panic_in_the_work_resigns() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let task = tokio::spawn(async move {
        let lead = election.lead("a", |_| async { panic!("deliberate panic") });
        lead.await.map(|(): ()| ())
    });
    assert!(task.await.unwrap_err().is_panic());
    until("there is no leader", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn nested_campaign_fails_as_already_held() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let result =
        election.lead("a", |_| async { Break(election.campaign("b").await.unwrap_err().kind()) });
    assert_eq!(result.await.unwrap(), ErrorKind::AlreadyHeld);
}

#[tokio::test]
#[ignore = "slow"]
async fn transient_errors_are_retried_and_permanent_ones_returned_needs_extended() {
    let sim = Simulation::connected().await;
    let faults = [StoreErrorKind::NotAcknowledged, StoreErrorKind::Full];
    for kind in faults {
        sim.faulty.inject_all(Some(Fault::Fail(kind)));
        let election = sim.client.election("job");
        let task = tokio::spawn(async move { election.lead("a", |_| async { Break(()) }).await });
        // A plain mutex would give up within 30 seconds of these errors.
        let end = sim.clock.now().saturating_add(secs(40));
        sim.advance_in_steps(millis(500), secs(41), "forty seconds pass", || {
            assert!(!task.is_finished(), "{kind:?} ended the loop");
            sim.clock.now() >= end
        })
        .await;
        sim.faulty.inject_all(None);
        sim.advance_until(secs(12), "the loop ends", || task.is_finished()).await;
        task.await.unwrap().unwrap();
    }
    sim.faulty.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Denied));
    let election = sim.client.election("job");
    let error = election.lead("a", |_| async { Break(()) }).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied);
}

#[tokio::test]
async fn unreachable_store_ends_the_loop() {
    let sim = Simulation::new();
    sim.faulty.inject_all(Some(Fault::Fail(StoreErrorKind::Unavailable)));
    let election = sim.client.election("job");
    let task = tokio::spawn(async move { election.lead("a", |_| async { Break(()) }).await });
    sim.advance_in_steps(millis(100), secs(4), "the task ends", || task.is_finished()).await;
    assert!(task.await.unwrap().unwrap_err().is_unavailable());
}

#[tokio::test]
async fn retained_handle_is_invalid_after_the_term() {
    let sim = Simulation::connected().await;
    let election = sim.client.election("job");
    let kept = election.lead("a", |leading| async move { Break(leading) }).await.unwrap();
    assert!(!kept.is_leader());
    assert_eq!(kept.validity_left(), secs(0));
    assert!(poll_once(kept.lost()).is_none(), "a resignation is not a loss");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn unknown_refusal_ends_only_a_new_candidate_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let election = || {
        let builder = Client::builder(format!("{}?schema=public", server.url()));
        builder.request_timeout(LONG_TIMEOUT).build().unwrap().election("job")
    };
    let known = election();
    known.lead("a", |_| async { Break(()) }).await.unwrap();
    server.sql(
        "CREATE FUNCTION quota() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN RAISE ''quota used up''; END';
         CREATE TRIGGER quota BEFORE INSERT OR UPDATE ON fencelock_locks EXECUTE FUNCTION quota()",
    );

    let error = within(election().lead("b", |_| async { Break(()) })).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Internal);

    let refusals = || server.log().matches("ERROR:  quota used up").count();
    let enough = refusals() + 6;
    let task = tokio::spawn(async move { known.lead("a", |_| async { Break(()) }).await });
    until("several campaigns fail", || task.is_finished() || refusals() >= enough).await;
    server.sql("DROP FUNCTION quota CASCADE");
    within(task).await.unwrap().unwrap();
}
