//! A scheduler that runs on one machine at a time and fails over when that machine stops.
//!
//! Run `cargo run --example election STORE ADDRESS` in several terminals with a shared store. Omit
//! the address to observe the election.

use std::{ops::ControlFlow, time::Duration};

use fencelock::election::{Leading, Observed};

#[tokio::main]
async fn main() -> Result<(), fencelock::Error> {
    let mut words = std::env::args().skip(1);
    let store = words.next().unwrap_or_else(|| "memory:".to_owned());
    match words.next() {
        Some(address) => example(&store, address).await,
        None => watch(&store).await,
    }
}

async fn watch(store: &str) -> Result<(), fencelock::Error> {
    let locks = fencelock::connect(store).await?;
    let mut leaders = locks.election("scheduler").observe();

    while let Some(observed) = leaders.next().await {
        match observed {
            Ok(Observed::Leader(leader)) => println!("term {:?}: {}", leader.term, leader.info),
            Ok(_) => println!("no leader"),
            Err(error) => println!("leader unknown: {error}"),
        }
    }
    Ok(())
}

pub(crate) async fn example(store: &str, address: String) -> Result<(), fencelock::Error> {
    let locks = fencelock::connect(store).await?;

    // A dead leader is replaced within the TTL, and one that resigns is replaced immediately.
    let election = locks.election("scheduler").ttl(Duration::from_secs(10));

    // Campaigns, leads, and campaigns again after a loss. The work is dropped when the leadership is
    // lost, before another candidate is elected.
    let ticks = election.lead(address, schedule).await?;
    println!("resigned after {ticks} ticks");

    locks.close().await;
    Ok(())
}

/// Does the leader's work. A real scheduler would send the term with each write, so that stale
/// writes are rejected.
async fn schedule(leading: Leading) -> ControlFlow<u32> {
    println!("leading, {:?}", leading.term());

    for tick in 1..=5 {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(300)) => println!("tick {tick}"),
            // Step down and rejoin the queue on `fencelock revoke scheduler`.
            () = leading.revoked() => return ControlFlow::Continue(()),
        }
    }

    ControlFlow::Break(5)
}
