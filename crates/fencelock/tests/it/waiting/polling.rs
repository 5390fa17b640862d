//! Tests that polling clients spread their attempts over time.

use std::sync::Arc;

use fencelock::{Client, RetryStrategy, Store, store::Verb};

use crate::support::{Simulation, millis, until};

/// Goal: processes that were started together do not go on asking together. Method: clients that
/// share nothing begin at the same instant of a clock that stands still, and their tries are
/// counted for each 10 ms of it. In lockstep all would ask in the same ones.
#[tokio::test]
async fn processes_that_poll_are_spread_out() {
    const PROCESSES: u64 = 32;
    let sim = Simulation::new();
    let _ = sim.taken_by_another("job");
    let client = |_| Client::with_store(Arc::new(sim.faulty.clone()) as Arc<dyn Store>);
    let clients: Vec<_> = (0..PROCESSES).map(client).collect();
    let waiters = clients.iter().map(|client| {
        let mutex = client.mutex("job").retry(RetryStrategy::default());
        tokio::spawn(async move { mutex.lock().await })
    });
    let waiters: Vec<_> = waiters.collect();
    let calls = || sim.faulty.calls(Verb::Acquire);
    until("all have asked", || calls() == PROCESSES).await;
    let mut bins = Vec::new();
    for _ in 0..300 {
        let before = calls();
        sim.clock.advance(millis(10));
        // Nothing here waits for another thread: whoever is woken asks in the next turn.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        bins.push(calls() - before);
    }
    let (first, later) = bins.split_at(100);
    assert!(later.iter().sum::<u64>() > 2 * PROCESSES, "they go on asking: {later:?}");
    let most = *later.iter().max().expect("there are some");
    // Two on the average; by chance half of them meet once in many lives of this machine.
    assert!(most <= PROCESSES / 2, "{first:?} {later:?}");
    waiters.iter().for_each(tokio::task::JoinHandle::abort);
}
