//! Limits concurrency across machines with a semaphore.
//!
//! `cargo run --example semaphore [STORE]`

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use fencelock::{Client, Error, Semaphore, sync::PermitHeld};

const GPUS: u32 = 4;

#[tokio::main]
async fn main() -> Result<(), Error> {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    let locks = fencelock::connect(store).await?;
    example(&locks).await
}

/// Runs eight jobs that each need one to three of the four GPUs.
pub(crate) async fn example(locks: &Client) -> Result<(), Error> {
    let gpus = locks.semaphore("gpu", GPUS).ttl(Duration::from_secs(10));
    let in_use = Arc::new(AtomicU32::new(0));

    let mut jobs = Vec::new();
    for job in 0..8 {
        let task = tokio::spawn(run_job(job, gpus.clone(), Arc::clone(&in_use)));
        jobs.push(task);
    }
    for job in jobs {
        job.await.expect("no job panics")?;
    }

    // A higher limit in the client alone does not raise the stored one.
    let more_gpus = locks.semaphore("gpu", 8);
    let error = more_gpus.acquire_many(6).await.expect_err("the stored limit is still four");
    println!("{error}");
    Ok(())
}

/// Waits for the GPUs that `job` needs, and counts them in `in_use` while it works.
async fn run_job(job: u32, gpus: Semaphore, in_use: Arc<AtomicU32>) -> Result<(), Error> {
    let permits = 1 + job % 3;

    let work = |held: PermitHeld| async move {
        let used_by_others = in_use.fetch_add(held.permits(), Ordering::SeqCst);
        let total = used_by_others + held.permits();
        println!("job {job} has {permits}, {total} of {GPUS} are in use");
        assert!(total <= GPUS);

        tokio::time::sleep(Duration::from_millis(20)).await;
        in_use.fetch_sub(permits, Ordering::SeqCst);
    };

    gpus.run_many(permits, work).await
}
