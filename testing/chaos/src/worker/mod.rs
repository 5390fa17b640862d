//! A process that uses the library from several tasks.

mod arrivals;
mod burst;
mod contended;
mod hold;
mod rendezvous;
mod request;
mod task;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use fencelock::{Client, Error, ErrorKind};
use serde::{Deserialize, Serialize};

pub(crate) use self::contended::SUBSCRIBED;
use self::task::Task;
use crate::{
    history::{Event, Failure, Recorder, Usage},
    pacing,
    plan::Store,
    random::Random,
    target::{HOT, Target, runtime},
    time::{Time, ms, now},
};

/// The number of tasks that cycle through the primitives, and that contend for one mutex.
const MIXED_TASKS: usize = 3;
const HOT_TASKS: usize = 4;

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) target: Target,
    pub(crate) client: usize,
    pub(crate) seed: u64,
    pub(crate) full_speed: bool,
    pub(crate) workload: Workload,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Workload {
    /// A few tasks that run until standard input closes.
    Mixed,
    /// Calls with a wait limit that arrive at a steady rate until standard input closes.
    Arrivals,
    /// Thousands of tasks that start at once.
    Burst,
    /// One wait on default settings, after which the process stops itself while it holds the lock.
    PausedHolder,
    /// One wait behind that holder.
    Successor,
}

/// The state that a worker's tasks share.
struct Worker {
    settings: Settings,
    client: Client,
    idle_client: Client,
    recorder: Recorder,
    stopping: AtomicBool,
}

impl Worker {
    fn is_running(&self) -> bool {
        !self.stopping.load(Ordering::Relaxed)
    }

    async fn await_turn(&self) {
        let marker = pacing::marker(&self.settings.target.directory, self.settings.client);
        while marker.exists() {
            tokio::time::sleep(ms(200)).await;
        }
    }

    fn record_error(&self, from: Time, error: &Error) {
        // On a healthy server, a plain waiter must not fail, even if its own process is paused.
        let is_hot =
            error.names().is_some_and(|names| names.iter().any(|it| it.to_string() == HOT));
        let is_strict = is_hot && self.settings.target.store == Store::Redis;
        let transient = if is_strict { Failure::Outage } else { Failure::Request };
        let failure = match error.kind() {
            ErrorKind::Lost
            | ErrorKind::TooLate
            | ErrorKind::Unavailable
            | ErrorKind::Unknown
            | ErrorKind::NoQuorum
            | ErrorKind::Full
            | ErrorKind::NotAcknowledged => transient,
            ErrorKind::WaitExpired => Failure::Starved,
            ErrorKind::Denied => Failure::Denied,
            ErrorKind::FenceAhead => Failure::FenceAhead,
            _ => Failure::Unexpected,
        };
        let message = format!("client {}: {:?}: {error}", self.settings.client, error.kind());
        self.recorder.record(&Event::Failed { failure, from, to: now(), message });
    }
}

/// Returns the library usages that the store supports.
pub(crate) fn usages(client: &Client, store: Store) -> Vec<Usage> {
    let modes = client.capabilities().modes;
    let optional = [
        (Usage::AcrossSlots, store == Store::Cluster),
        (Usage::Idle, client.capabilities().fencing),
        (Usage::Read, modes.shared),
        (Usage::Write, modes.shared),
        (Usage::Downgrade, modes.downgrade),
        (Usage::Reentrant, modes.owned),
        (Usage::Semaphore, modes.permits),
        (Usage::Latch, modes.latch),
        (Usage::Barrier, modes.barrier),
    ];
    let mut usages = vec![
        Usage::Mutex,
        Usage::LongHold,
        Usage::Set,
        Usage::Composite,
        Usage::Election,
        Usage::CancelledCommit,
    ];
    usages.extend(optional.into_iter().filter_map(|(usage, supported)| supported.then_some(usage)));
    usages
}

pub(crate) fn main(settings: Settings) {
    let runtime = if settings.client.is_multiple_of(2) {
        runtime()
    } else {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(2).enable_all().build().expect("a runtime")
    };
    let mut random = Random(settings.seed);
    let worker = Arc::new(Worker {
        client: settings.target.client(),
        idle_client: settings.target.client_without_retention(),
        recorder: Recorder::open(&settings.target.directory),
        stopping: AtomicBool::new(false),
        settings,
    });
    let listener = Arc::clone(&worker);
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        listener.stopping.store(true, Ordering::Relaxed);
    });
    runtime.block_on(async {
        match worker.settings.workload {
            Workload::Mixed => run_mixed(&worker, &mut random).await,
            Workload::Arrivals => arrivals::run(&worker, &mut random).await,
            Workload::Burst => burst::run(&worker, &mut random).await,
            Workload::PausedHolder => contended::run_holder(&worker, &mut random).await,
            Workload::Successor => contended::run_successor(&worker, &mut random).await,
        }
        worker.recorder.record(&Event::Closed { client: worker.settings.client, at: now() });
        tokio::join!(worker.client.clone().close(), worker.idle_client.clone().close());
    });
}

async fn run_mixed(worker: &Arc<Worker>, random: &mut Random) {
    let mut tasks = tokio::task::JoinSet::new();
    for index in 0..MIXED_TASKS + HOT_TASKS {
        let task = Task { worker: Arc::clone(worker), random: Random(random.next()) };
        if index < MIXED_TASKS {
            tasks.spawn(task.run_mixed());
        } else {
            tasks.spawn(task.run_hot());
        }
    }
    if worker.client.capabilities().fencing {
        tasks.spawn(Task { worker: Arc::clone(worker), random: Random(random.next()) }.run_idle());
    }
    let task = Task { worker: Arc::clone(worker), random: Random(random.next()) };
    tasks.spawn(task.run_cancelled());

    tasks.join_all().await;
}
