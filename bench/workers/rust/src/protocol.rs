//! Executes the harness's commands, which `bench/README.md` lists.

use std::{fmt::Write, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::{
    io::{AsyncBufReadExt, BufReader, stdin},
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

use crate::{Lock, Result};

/// The number of concurrent requests in `hold` and `release`.
const IN_FLIGHT: usize = 64;
/// In `pace`, a slower acquire counts as failed.
const ACQUIRE_LIMIT: Duration = Duration::from_secs(1);

type Held<L> = Vec<(String, <L as Lock>::Guard)>;

/// Serves commands until standard input closes or a lock operation fails.
pub async fn serve<L: Lock>(lock: L) -> Result {
    let lock: &L = Box::leak(Box::new(lock));
    let mut held = Vec::new();
    let mut lines = BufReader::new(stdin()).lines();
    reply(&[]);
    while let Some(line) = lines.next_line().await? {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["cycle", end, ref names @ ..] => spawn(lock, names, end.parse()?, 1).await?,
            ["repeat", count, name] => spawn(lock, &[name], 0, count.parse()?).await?,
            ["hold", ref names @ ..] => {
                hold(lock, names, &mut held).await?;
                reply(&[]);
            }
            ["release"] => {
                let start = now();
                release(lock, &mut held).await?;
                reply(&[start]);
            }
            ["pace", rate, count] => reply(&pace(lock, rate.parse()?, count.parse()?).await),
            _ => return Err(format!("unknown command: {line}").into()),
        }
    }
    Ok(())
}

/// Runs [`cycle`] in one task per name, and replies once all have finished.
async fn spawn(lock: &'static impl Lock, names: &[&str], end: i64, count: usize) -> Result {
    let tasks = names.iter().map(|&name| cycle(lock, name.into(), end, count));
    for grants in JoinSet::from_iter(tasks).join_all().await {
        reply(&grants?);
    }
    Ok(())
}

/// Acquires and releases until `end`, and at least `count` times. Returns the time of each grant.
async fn cycle(lock: &impl Lock, name: String, end: i64, count: usize) -> Result<Vec<i64>> {
    let mut grants = Vec::new();
    loop {
        let guard = lock.acquire(&name).await?;
        let granted = now();
        lock.release(&name, guard).await?;
        grants.push(granted);
        if granted >= end && grants.len() >= count {
            return Ok(grants);
        }
    }
}

async fn hold<L: Lock>(lock: &'static L, names: &[&str], held: &mut Held<L>) -> Result {
    for batch in names.chunks(IN_FLIGHT) {
        let tasks = batch.iter().map(|&name| {
            let name = name.to_owned();
            async move { lock.acquire(&name).await.map(|guard| (name.clone(), guard)) }
        });
        for acquired in JoinSet::from_iter(tasks).join_all().await {
            held.push(acquired?);
        }
    }
    Ok(())
}

async fn release<L: Lock>(lock: &'static L, held: &mut Held<L>) -> Result {
    while !held.is_empty() {
        let batch = held.drain(held.len().saturating_sub(IN_FLIGHT)..);
        let tasks = batch.map(|(name, guard)| async move { lock.release(&name, guard).await });
        JoinSet::from_iter(tasks).join_all().await.into_iter().collect::<Result>()?;
    }
    Ok(())
}

/// Starts `rate` cycles per second on new names. Returns the acquire latencies of those that succeed.
///
/// Latency counts from the scheduled start, so that it includes any backlog.
async fn pace(lock: &'static impl Lock, rate: u32, count: u32) -> Vec<i64> {
    let (start, run, mut tasks) = (Instant::now(), now(), JoinSet::new());
    for index in 0..count {
        let due = start + Duration::from_secs(1) * index / rate;
        sleep_until(due).await;
        tasks.spawn(async move {
            let name = format!("{run}:{index}");
            let guard = timeout(ACQUIRE_LIMIT, lock.acquire(&name)).await.ok()?.ok()?;
            let latency = due.elapsed();
            lock.release(&name, guard).await.ok()?;
            i64::try_from(latency.as_nanos()).ok()
        });
    }
    tasks.join_all().await.into_iter().flatten().collect()
}

fn reply(numbers: &[i64]) {
    let mut line = String::new();
    for number in numbers {
        write!(line, "{number} ").expect("writing to a string succeeds");
    }
    println!("{line}");
}

fn now() -> i64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}
