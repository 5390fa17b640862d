//! Runs a nightly job once, although two machines with different clocks both schedule it.
//!
//! Run `cargo run -p fencelock --example cron`. A manual clock simulates three nights.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Attempt, Client,
    testing::{ManualClock, MemoryStore},
};

mod shown;

use shown::{Outcome, shown};

/// Longer than the clock skew between the machines, and shorter than a day.
const MIN_HOLD: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

struct Machine {
    locks: Client,
    reports: u32,
}

impl Machine {
    fn new(store: &MemoryStore) -> Self {
        let locks = Client::with_store(Arc::new(store.clone()));
        Self { locks, reports: 0 }
    }

    /// Runs when this machine's clock reaches 03:00.
    async fn three_o_clock(&mut self, clock: &ManualClock) -> Result<(), fencelock::Error> {
        let job = self.locks.mutex("nightly-report").min_hold(MIN_HOLD).class("cron");
        // The job takes a second.
        let write_report = |_held| async { clock.advance(Duration::from_secs(1)) };

        match job.try_run(write_report).await? {
            Attempt::Granted(()) => self.reports += 1,
            Attempt::Busy(_) => println!("skipped: the other machine has the job"),
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Outcome {
    example().await
}

pub(crate) async fn example() -> Outcome {
    let clock = ManualClock::new();
    let store = MemoryStore::manual(clock.clone());
    let mut early = Machine::new(&store);
    let mut late = Machine::new(&store);

    for night in 1..=3 {
        early.three_o_clock(&clock).await?;

        // The second machine runs 20 s late. The job has finished, but the lock is still held.
        clock.advance(Duration::from_secs(20));
        late.three_o_clock(&clock).await?;

        shown(early.reports + late.reports == night, "exactly one report was written tonight")?;
        clock.advance(DAY);
    }

    // If the first machine is down, the second runs the job.
    late.three_o_clock(&clock).await?;
    shown(late.reports == 1, "the other machine takes over when the first is gone")
}
