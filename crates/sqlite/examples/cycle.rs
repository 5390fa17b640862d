//! Times an uncontended acquire and release in one process: `cycle [FILE] [CYCLES]`.
//!
//! Prints the median and 99th percentile, with two plain SQLite commits per cycle as a baseline.
//! Also times the first call on an existing file, and a hand-off to a waiter with its own thread
//! and store.

use std::{
    error::Error,
    path::Path,
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use fencelock_core::{
    AcquireRequest, EnqueueRequest, LockName, Moment, ReleaseRequest, Ttl, Wakeup,
};
use fencelock_sqlite::SqliteStore;
use fencelock_store::{Store, WakeupSink, rt};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let folder = tempfile::tempdir()?;
    let file = match arguments.next() {
        Some(path) => path.into(),
        None => folder.path().join("locks.db"),
    };
    let cycles: usize = match arguments.next() {
        Some(text) => text.parse()?,
        None => 20_000,
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let sql = bare(&folder.path().join("bare.db"))?;
    let (durations, bare, first) = runtime.block_on(async {
        let name = LockName::new("cycle")?;
        let _ = SqliteStore::open(&file)?.connect(Moment::NEVER).await?;

        let store = SqliteStore::open(&file)?;
        let start = Instant::now();
        let _ = store.connect(Moment::NEVER).await?;
        let first = start.elapsed();

        let mut durations = Vec::with_capacity(cycles);
        let mut bare = Vec::with_capacity(cycles);
        for _ in 0..cycles {
            let token = rt::fresh_token();
            let acquire = AcquireRequest::new(name.clone(), token, Ttl::from_millis(10_000)?);
            let release = ReleaseRequest::new(name.clone(), token);

            let start = Instant::now();
            let _ = store.acquire(&acquire, Moment::NEVER).await?;
            let _ = store.release(&release, Moment::NEVER).await?;
            durations.push(start.elapsed());

            let start = Instant::now();
            commit_twice(&sql)?;
            bare.push(start.elapsed());
        }
        Ok::<_, Box<dyn Error>>((durations, bare, first))
    })?;

    println!("acquire + release: {}", summary(durations));
    println!("two bare commits:  {}", summary(bare));
    println!("first call:        {first:?}");

    let hand_offs = time_hand_offs(&file, cycles.min(5_000))?;
    println!("release -> told:   {}", summary(hand_offs));
    Ok(())
}

fn summary(mut durations: Vec<Duration>) -> String {
    durations.sort();
    let median = durations[durations.len() / 2];
    let p99 = durations[durations.len() * 99 / 100];
    format!("median {median:?}, p99 {p99:?}")
}

/// Reports the time at which each grant arrives.
struct GrantTimer(mpsc::Sender<Instant>);

impl WakeupSink for GrantTimer {
    fn wake(&self, wakeup: Wakeup) {
        if matches!(wakeup, Wakeup::Granted(_)) {
            let _ = self.0.send(Instant::now());
        }
    }

    fn broken(&self) {}
}

/// Measures the time from a release until a waiter on another thread is notified.
fn time_hand_offs(file: &Path, count: usize) -> Result<Vec<Duration>, Box<dyn Error>> {
    let (sender, granted_at) = mpsc::channel();
    let (listener, address) = mpsc::channel();
    let listening = SqliteStore::open(file)?;
    let (stop, stopped) = rt::sync::oneshot::channel::<()>();

    let waiter_thread = std::thread::spawn(move || {
        rt::block_on(async {
            let subscription = listening.listen(Arc::new(GrantTimer(sender)), Moment::NEVER).await;
            let subscription = subscription.expect("it listens");
            listener.send(subscription.listener).expect("somebody wants it");
            let _ = stopped.await;
        });
    });
    let listener = address.recv()?;

    let name = LockName::new("hand-over")?;
    let ttl = Ttl::from_millis(10_000)?;
    let durations = rt::block_on(async {
        let store = SqliteStore::open(file)?;
        let mut holder = rt::fresh_token();
        let acquire = AcquireRequest::new(name.clone(), holder, ttl);
        let _ = store.acquire(&acquire, Moment::NEVER).await?;

        let mut durations = Vec::with_capacity(count);
        for _ in 0..count {
            let mut waiter = AcquireRequest::new(name.clone(), rt::fresh_token(), ttl);
            waiter.listener = Some(listener);
            waiter.place = Some(EnqueueRequest::new(ttl, EnqueueRequest::LIVE));
            let _ = store.acquire(&waiter, Moment::NEVER).await?;

            // The other thread goes to sleep.
            rt::sleep(Duration::from_millis(1)).await;

            let release = ReleaseRequest::new(name.clone(), holder);
            let start = Instant::now();
            let _ = store.release(&release, Moment::NEVER).await?;
            let granted = granted_at.recv()?;
            durations.push(granted.duration_since(start));
            holder = waiter.token;
        }
        Ok::<_, Box<dyn Error>>(durations)
    })?;

    let _ = stop.send(());
    let _ = waiter_thread.join();
    Ok(durations)
}

fn bare(file: &Path) -> rusqlite::Result<rusqlite::Connection> {
    let sql = rusqlite::Connection::open(file)?;
    sql.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; CREATE TABLE t (a PRIMARY KEY, b)
         WITHOUT ROWID; INSERT INTO t VALUES (1, 0)",
    )?;
    Ok(sql)
}

fn commit_twice(sql: &rusqlite::Connection) -> rusqlite::Result<()> {
    for _ in 0..2 {
        sql.prepare_cached("BEGIN IMMEDIATE")?.execute([])?;
        sql.prepare_cached("UPDATE t SET b = b + 1 WHERE a = 1")?.execute([])?;
        sql.prepare_cached("COMMIT")?.execute([])?;
    }
    Ok(())
}
