//! The random workload of one task.

use std::sync::Arc;

use fencelock::config::Renew;
use tokio::time::timeout;

use super::{
    Worker,
    hold::Hold,
    request::{Order, Request},
    usages,
};
use crate::{
    counter::Update,
    history::{Event, Usage},
    pacing::pause,
    plan::Variant,
    random::Random,
    target::{CANCELLED, HOT, IDLE, LEADER, LIMIT, LOCKS, NAMES},
    time::{PATIENCE, ms, now},
};

/// Unless running at full speed, all hot tasks request their lock together at this interval.
const BURST_MS: u64 = 500;
/// At full speed, one in this many hot holds updates the counter. Otherwise all do.
const HOLDS_PER_UPDATE: usize = 256;
/// One in this many updates writes after its release, as a paused holder or delayed request would.
const UPDATES_PER_LATE_WRITE: usize = 16;

pub(super) struct Task {
    pub(super) worker: Arc<Worker>,
    pub(super) random: Random,
}

impl Task {
    /// Contends for one mutex with very short holds, which exercises hand-offs and local passes.
    pub(super) async fn run_hot(mut self) {
        while self.worker.is_running() {
            self.worker.await_turn().await;
            let order =
                match self.random.below(if self.worker.settings.full_speed { 32 } else { 6 }) {
                    0 => Order::Barging,
                    1 if self.worker.client.capabilities().queue => Order::StrictFifo,
                    _ => Order::Default,
                };
            let mut request = Request { order, ..Request::new(Usage::Mutex, HOT) };
            if self.worker.settings.target.trusts_restarted_nodes() && self.random.one_in(2) {
                // Contend with the command that holds its lock throughout the restart.
                (request.name, request.wait) = (LEADER, ms(500));
            }
            let Some(hold) = self.acquire(request).await else { continue };
            if !self.worker.settings.full_speed {
                self.update(hold).await;
                pause(ms(BURST_MS - u64::from(now().subsec_millis()) % BURST_MS)).await;
            } else if self.random.one_in(HOLDS_PER_UPDATE) {
                self.update(hold).await;
            } else {
                tokio::task::yield_now().await;
                hold.release().await;
            }
        }
    }

    /// Reads the lock's counter, works briefly, writes the counter and releases the lock.
    async fn update(&mut self, mut hold: Hold) {
        let update = hold.read_counter().await;
        hold.work(self.random.millis(0..20)).await;
        let Some(update) = update else { return hold.release().await };

        if self.random.one_in(UPDATES_PER_LATE_WRITE) {
            hold.release().await;
            pause(self.random.millis(0..100)).await;
            write(update).await;
        } else {
            write(update).await;
            hold.release().await;
        }
    }

    /// Uses every primitive in turn, with random options.
    pub(super) async fn run_mixed(mut self) {
        let worker = Arc::clone(&self.worker);
        let usages = self.random.shuffled(usages(&worker.client, worker.settings.target.store));
        for usage in usages.into_iter().cycle().take_while(|_| worker.is_running()) {
            worker.await_turn().await;
            if worker.settings.target.variant == Some(Variant::Forcing) {
                for name in NAMES {
                    let _ = worker.client.danger().force_release(name).await;
                }
            }
            match usage {
                Usage::Latch => self.latch().await,
                Usage::Barrier => self.barrier().await,
                Usage::Idle | Usage::CancelledCommit => continue,
                Usage::LongHold if !self.random.one_in(3) => {}
                _ => self.hold(usage).await,
            }
            pause(self.random.millis(0..if worker.settings.full_speed { 10 } else { 600 })).await;
        }
    }

    /// Locks the idle name often enough to straddle every clock step.
    pub(super) async fn run_idle(mut self) {
        while self.worker.is_running() {
            self.worker.await_turn().await;
            let request = Request { wait: ms(1000), ..Request::new(Usage::Idle, IDLE) };
            // The guard is dropped, because a resent release finds no record and looks like a loss.
            if let Some(hold) = self.acquire(request).await {
                hold.record_end();
            }
            pause(self.random.millis(400..1000)).await;
        }
    }

    /// Cancels its work during the commit, usually while another client waits for the lock.
    pub(super) async fn run_cancelled(mut self) {
        let releases_on_cancel =
            self.worker.settings.target.variant == Some(Variant::ReleaseOnCancel);
        let request = Request {
            ttl: ms(1500),
            releases_on_cancel,
            ..Request::new(Usage::CancelledCommit, CANCELLED)
        };

        while self.worker.is_running() {
            self.worker.await_turn().await;
            if let Some(hold) = self.acquire(request).await {
                hold.cancel_commit(self.random.millis(100..600)).await;
            }
            pause(self.random.millis(0..2000)).await;
        }
    }

    async fn hold(&mut self, usage: Usage) {
        let request = self.draw(if usage == Usage::Downgrade { Usage::Write } else { usage });
        let Some(mut hold) = self.acquire(request).await else { return };
        hold.work(self.random.millis(0..20)).await;
        match usage {
            Usage::LongHold => hold.work(request.ttl + self.random.millis(50..300)).await,
            Usage::Semaphore => hold.work(self.random.millis(0..200)).await,
            Usage::Reentrant => {
                let inner =
                    Request { name: request.name, owner: request.owner, ..self.draw(usage) };
                if let Some(inner) = self.acquire(inner).await {
                    self.finish(inner).await;
                }
            }
            Usage::Downgrade => {
                let from = now();
                match hold.downgrade(self.random.next()).await {
                    Ok(reader) => hold = reader,
                    Err(error) => return self.worker.record_error(from, &error),
                }
            }
            _ => {}
        }
        self.finish(hold).await;
    }

    fn draw(&mut self, usage: Usage) -> Request {
        let random = &mut self.random;
        let basic = Request {
            ttl: ms(random.pick(&[300, 800, 1500])),
            ..Request::new(usage, random.pick(&LOCKS))
        };
        match usage {
            Usage::Election => basic,
            Usage::LongHold => Request { ttl: ms(random.pick(&[300, 800, 1200])), ..basic },
            _ => Request {
                owner: random.pick(&[0, 1]),
                permits: random.pick(&[1, 2, LIMIT]),
                wait: random.pick(&[ms(0), ms(200), PATIENCE, PATIENCE, PATIENCE]),
                cancel_after: random.one_in(6).then(|| random.millis(0..30)),
                order: match random.below(16) {
                    0 => Order::Barging,
                    1 => Order::Polling,
                    _ => Order::Default,
                },
                renewal: if random.one_in(4) { Renew::Manual } else { Renew::Auto },
                max_hold: random.one_in(8).then_some(ms(400)),
                bound: !random.one_in(4),
                ..basic
            },
        }
    }

    pub(super) async fn acquire(&mut self, request: Request) -> Option<Hold> {
        let (worker, requested) = (&self.worker, now());
        let client =
            if request.usage == Usage::Idle { &worker.idle_client } else { &worker.client };
        let pending = Box::pin(request.send(client));
        let result = match request.cancel_after {
            Some(delay) => timeout(delay, pending).await.ok()?,
            None => pending.await,
        };
        let (deadline, at) = (requested + request.wait, now());
        if at > deadline {
            worker.recorder.record(&Event::Overdue { deadline, at });
        }
        match result {
            Ok(guard) => {
                Some(Hold::new(Arc::clone(worker), guard?, self.random.next(), request, requested))
            }
            Err(error) if error.is_wait_expired() && !request.must_succeed(&worker.client) => None,
            Err(error) => {
                worker.record_error(requested, &error);
                pause(ms(200)).await;
                None
            }
        }
    }

    /// Works briefly, then forgets, leaks, drops or releases the guard.
    async fn finish(&mut self, mut hold: Hold) {
        if self.random.one_in(4) {
            hold.renew().await;
        }
        hold.work(self.random.millis(0..20)).await;
        let expires = hold.request.renewal == Renew::Manual || hold.request.max_hold.is_some();
        match self.random.below(32) {
            0 if expires => std::mem::forget(hold),
            1 => hold.leak().await,
            2..10 => hold.record_end(),
            _ => hold.release().await,
        }
    }
}

async fn write(update: Update) {
    tokio::task::spawn_blocking(|| update.write()).await.expect("the write does not panic");
}
