//! Tests that polling clients spread their attempts over time.

use std::sync::Arc;

use fencelock::{Client, config::RetryStrategy, store::Store, testing::Operation};

use crate::support::{Simulation, millis, until};

/// Independent clients start at the same instant, and their attempts are counted in 10 ms
/// intervals. Without jitter, they would all fall in the same intervals.
#[tokio::test]
async fn simultaneous_pollers_spread_out() {
    const PROCESSES: u64 = 32;
    let sim = Simulation::new();
    let _ = sim.hold_as_other("job");
    let client = |_| Client::with_store(Arc::new(sim.faulty.clone()) as Arc<dyn Store>);
    let clients: Vec<_> = (0..PROCESSES).map(client).collect();
    let waiters = clients.iter().map(|client| {
        let mutex = client.mutex("job").retry(RetryStrategy::default());
        tokio::spawn(async move { mutex.lock().await })
    });
    let waiters: Vec<_> = waiters.collect();
    let calls = || sim.faulty.calls(Operation::Acquire);
    until("all requests are sent", || calls() == PROCESSES).await;
    let mut bins = Vec::new();
    for _ in 0..300 {
        let before = calls();
        sim.clock.advance(millis(10));
        // No other thread is involved, so a few yields let every woken waiter send its request.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        bins.push(calls() - before);
    }
    let (first, later) = bins.split_at(100);
    assert!(later.iter().sum::<u64>() > 2 * PROCESSES, "the clients keep polling: {later:?}");
    let most = *later.iter().max().expect("the list is not empty");
    // The mean is two. Half of the clients in one interval is vanishingly unlikely.
    assert!(most <= PROCESSES / 2, "{first:?} {later:?}");
    waiters.iter().for_each(tokio::task::JoinHandle::abort);
}
