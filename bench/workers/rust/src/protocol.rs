//! Executes the harness's commands, which `bench/README.md` lists.

use std::{fmt::Write, time::Duration};

use rustix::time::{ClockId, clock_gettime};
use tokio::{
    io::{AsyncBufReadExt, BufReader, stdin},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::{Lock, Result};

/// The number of concurrent requests in `hold` and `release`.
const IN_FLIGHT: usize = 64;
/// In `pace`, a slower acquire counts as failed.
const ACQUIRE_LIMIT: Duration = Duration::from_secs(1);
/// How long each task of a `burst` holds its lock.
const BURST_HOLD: Duration = Duration::from_millis(10);
/// The TTL of the unrelated lock that a Fencelock client holds during a `burst`.
const BYSTANDER_TTL: Duration = Duration::from_secs(3);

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
            ["once", ref names @ ..] => reply(&[once(lock, names).await?]),
            ["hold", ref names @ ..] => {
                hold(lock, names, &mut held).await?;
                reply(&[]);
            }
            ["release"] => {
                let start = now();
                release(lock, &mut held).await?;
                reply(&[start]);
            }
            ["burst", end, count, names] => {
                burst(lock, end.parse()?, count.parse()?, names.parse()?).await?;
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

/// Acquires and releases each name in turn. Returns how long that took.
async fn once(lock: &impl Lock, names: &[&str]) -> Result<i64> {
    let start = now();
    for name in names {
        let guard = lock.acquire(name).await?;
        lock.release(name, guard).await?;
    }
    Ok(now() - start)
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

/// Starts `count` tasks at once on `names` names, and replies when they have ended or at `end`.
async fn burst(lock: &'static impl Lock, end: i64, count: usize, names: usize) -> Result {
    let bystander = match lock.client() {
        Some(client) => {
            Some(client.mutex(format!("bystander:{end}")).ttl(BYSTANDER_TTL).lock().await?)
        }
        None => None,
    };
    let mut tasks = JoinSet::from_iter((0..count).map(|index| async move {
        let name = format!("job:{}", index % names);
        let guard = lock.acquire(&name).await?;
        sleep(BURST_HOLD).await;
        lock.release(&name, guard).await
    }));
    let (mut succeeded, mut first_error) = (0, None);
    let limit = Instant::now() + Duration::from_nanos((end - now()).try_into().unwrap_or(0));
    while let Ok(Some(result)) = timeout_at(limit, tasks.join_next()).await {
        match result? {
            Ok(()) => succeeded += 1,
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    if let Some(error) = first_error {
        eprintln!("a task of the burst failed: {error}");
    }
    let lost = bystander.as_ref().map(|guard| i64::from(!guard.is_valid()));
    // Reply before dropping the unfinished tasks, which takes time.
    reply(&[&[now(), succeeded], lost.as_slice()].concat());
    Ok(())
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
