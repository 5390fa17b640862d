//! The keeper: one thread per client that renews leases, reports losses at the deadline, and
//! releases the locks of dropped guards and cancelled requests.
//!
//! It works even if the application's runtime is blocked or shut down. A short-lived lease costs
//! two brief mutex operations, and wakes the thread only if it is the next one due.
//!
//! ```text
//!   guards ---- register, remove ---> [ leases ] --- due ---> batches of renewals, a few at once
//!                                          | deadline
//!                                          v  lost
//!   guards, requests --- push ------> [ jobs   ] --- due ---> releases, a bounded number of tasks
//! ```
//!
//! Each tick handles only entries that are due or new. The thread starts on first use and exits
//! when no clients or work remain. Under a test's paused clock, a task runs the ticks instead; see
//! [`paused`].

mod class;
mod doubt;
mod exit;
mod in_flight;
mod job;
mod jobs;
mod leases;
mod outstanding;
mod paused;
mod precedence;
mod renewals;
mod shutdown;
mod slab;
mod thread;
mod timers;
mod work;

use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use fencelock_core::{Moment, Released};
use fencelock_store::{
    Reply,
    failed_releases::FailedReleases,
    rt::{self, IgnorePoison},
};

use self::{
    doubt::DoubtHandle,
    jobs::{JobKey, Jobs},
    leases::Leases,
    outstanding::Requests,
    precedence::PendingReleases,
    timers::Timer,
    work::Work,
};
pub(crate) use self::{job::Job, outstanding::Outstanding};
use crate::{
    engine::{context::Context, stalls},
    lease::{LeaseCell, Timing},
    types::{
        Error, ErrorKind,
        sync::{Condvar, Mutex, MutexGuard, spawn_thread},
    },
};

#[derive(Default)]
pub(crate) struct Keeper {
    state: Mutex<State>,
    /// The context that owns this keeper.
    context: OnceLock<Weak<Context>>,
    wake: rt::sync::Notify,
    drained: Condvar,
    drained_async: rt::sync::Notify,
    renewals: AtomicU64,
    pub(crate) pending_releases: Arc<PendingReleases>,
    pub(crate) failed_releases: Arc<FailedReleases>,
    pub(crate) renewals_in_flight: in_flight::RenewalsInFlight,
}

/// The value of [`State::awaited_by_close`] that covers no job.
const NO_JOBS: u64 = 0;
/// The value that covers every job, including later ones.
const ALL_JOBS: u64 = u64::MAX;

#[derive(Default)]
struct State {
    running: bool,
    leases: Leases,
    /// The time of the next tick. A lease that is due earlier must wake the thread.
    next: Moment,
    jobs: Jobs,
    requests: Requests,
    clients_gone: bool,
    /// Whether `close` has begun to wait for the last lease.
    is_draining: bool,
    /// The last job that `close` has waited for. The exit of the process does not wait again.
    awaited_by_close: u64,
    /// Whether the thread must close the store once every release has been attempted.
    closes_store: bool,
    /// When to look for stalled tasks, if any gate is monitored.
    stall_check: Option<Moment>,
    task: Option<paused::Task>,
}

impl State {
    /// Lets the thread exit if no clients or work remain, and returns `true` in that case.
    fn stop_if_idle(&mut self) -> bool {
        let is_idle = self.clients_gone && self.leases.is_empty() && self.jobs.is_empty();
        self.running = !is_idle;
        is_idle
    }

    /// Moves the next tick to an earlier time. The caller must wake the thread.
    fn tick_at(&mut self, due: Moment) {
        self.next = due;
        if let Some(task) = &self.task {
            task.wake();
        }
    }
}

/// What runs a tick: the task while the clock is paused, and otherwise the thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runner {
    Thread,
    Task,
}

/// The work for one iteration of the event loop.
struct Tick {
    work: Work,
    next: Moment,
    close_store: bool,
    /// Whether the thread must exit.
    over: bool,
}

/// The keeper's copy of a release that its caller sends too.
pub(crate) struct Backup {
    key: JobKey,
    doubt: DoubtHandle,
}

impl Keeper {
    /// Links the keeper to its newly created context.
    pub(crate) fn attach(&self, context: &Arc<Context>) {
        let _first = self.context.set(Arc::downgrade(context));
        exit::register(context);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Holds the mutex, as another thread may at a fork.
    #[cfg(all(test, unix))]
    pub(crate) fn locked(&self) -> impl Sized {
        self.state()
    }

    /// Starts the thread if needed. Call this before any request that may need clean-up.
    pub(crate) fn start(&self) -> Result<(), Error> {
        self.ensure(&mut self.state())
    }

    fn ensure(&self, state: &mut State) -> Result<(), Error> {
        if state.running {
            return Ok(());
        }
        let Some(context) = self.context.get().and_then(Weak::upgrade) else {
            return Err(Error::new(ErrorKind::Closed, "the client was dropped"));
        };

        let run = move || -> thread::Run { Box::pin(thread::run(context)) };
        spawn_thread("fencelock-keeper", run).map_err(|error| {
            let what = format!("failed to start the lease renewal thread: {error}");
            Error::new(ErrorKind::Internal, what)
        })?;

        state.running = true;
        state.tick_at(Moment::START);
        Ok(())
    }

    /// Starts tracking a lease, which the thread must first check by `due`.
    pub(crate) fn register(&self, cell: &Arc<LeaseCell>, due: Moment) -> Result<(), Error> {
        let mut state = self.state();
        self.ensure(&mut state)?;
        state.leases.insert(cell);
        self.wake_by(state, due);
        Ok(())
    }

    /// Reschedules a lease that may now be due earlier.
    pub(crate) fn reschedule(&self, cell: &LeaseCell) {
        let Some(context) = self.context.get().and_then(Weak::upgrade) else { return };
        let schedule = context.schedule();
        // Only the schedule is needed, so do not keep the context alive while waiting for the mutex.
        drop(context);

        let mut state = self.state();
        let due = state.leases.reschedule(cell, schedule);
        self.wake_by(state, due);
    }

    /// Reschedules all leases.
    pub(crate) fn reschedule_all(&self) {
        let mut state = self.state();
        state.leases.reset_timers();
        self.wake_by(state, Moment::START);
    }

    /// Makes a later tick look for stalled tasks.
    pub(crate) fn schedule_stall_check(&self, now: Moment) {
        let due = now.saturating_add(stalls::INTERVAL);
        let mut state = self.state();
        state.stall_check = Some(due);
        self.wake_by(state, due);
    }

    /// Wakes the thread if its next tick is later than `due`.
    fn wake_by(&self, mut state: MutexGuard<'_, State>, due: Moment) {
        if due >= state.next {
            return;
        }

        state.tick_at(due);
        drop(state);
        self.wake.notify_one();
    }

    /// Stops tracking a lease. A renewal that was already sent may still take effect.
    ///
    /// Queue its release first, or a concurrent `close` could see neither.
    pub(crate) fn remove(&self, cell: &LeaseCell) {
        let mut state = self.state();
        let kept = state.leases.remove(cell);
        let may_end = state.clients_gone && state.leases.is_empty();
        let is_awaited = state.is_draining && state.leases.is_empty();
        drop(state);

        drop(kept);
        if may_end {
            self.wake.notify_one();
        }
        if is_awaited {
            self.drained_async.notify_waiters();
        }
    }

    /// Queues a background release.
    pub(crate) fn push(&self, job: Job) {
        let job = job.ahead_of_acquires(&self.pending_releases, false);
        self.queue(job, Moment::START, Jobs::push);
    }

    /// Queues a release that the caller also sends itself. The keeper sends it at `due`, unless
    /// [`Keeper::answered`] is called first.
    pub(crate) fn push_backup(&self, job: Job, due: Moment) -> Option<Backup> {
        let job = job.ahead_of_acquires(&self.pending_releases, true);
        let (job, doubt) = job.share_doubt();
        let key = self.queue(job, due, |jobs, job| jobs.push_at(job, due))?;
        Some(Backup { key, doubt })
    }

    /// Counts the caller's own release as the first attempt of its backup. A backup that has already
    /// started continues, but no longer affects acquires.
    pub(crate) fn answered(&self, context: &Context, backup: &Backup, reply: Reply<Released>) {
        backup.doubt.settle();

        let Some(job) = self.state().jobs.start_one(backup.key) else { return };
        let (_, id) = backup.key;
        let again = job.after_own(context, reply);
        self.tried(id, again);
    }

    /// Queues the release of a lost lease. If scoped work is running, the release waits for
    /// [`Keeper::end_work`], and the lease expires if that comes too late.
    pub(crate) fn release_lost(&self, cell: &Arc<LeaseCell>) {
        // Decide under the lock, so that `end_work` finds the job.
        self.queue(Job::of_lease(cell), Moment::START, |jobs, job| {
            if cell.work.defers_release() {
                jobs.defer(Arc::as_ptr(cell).addr(), job);
            } else {
                // The work may have waived `min_hold` and ended since that job was created.
                let job = Job::of_lease(cell);
                jobs.push(job.ahead_of_acquires(&self.pending_releases, false));
            }
        });
    }

    /// Records that no scoped work is running under a lease, and starts its deferred release.
    pub(crate) fn end_work(&self, cell: &Arc<LeaseCell>) {
        let is_release_due = cell.work.end();
        if !is_release_due {
            return;
        }

        let mut state = self.state();
        let was_deferred = state.jobs.remove_deferred(Arc::as_ptr(cell).addr());
        if was_deferred {
            // This is a new job, because the holder may have waived `min_hold` since the loss.
            let job = Job::of_lease(cell);
            state.jobs.push(job.ahead_of_acquires(&self.pending_releases, false));
        }
        self.wake_by(state, Moment::START);
    }

    fn queue<T>(&self, job: Job, due: Moment, add: impl FnOnce(&mut Jobs, Job) -> T) -> Option<T> {
        let mut state = self.state();
        if let Err(error) = self.ensure(&mut state) {
            drop(state);
            tracing::warn!(lock = %job.names(), %error, "failed to release a lock; it will expire with its ttl");
            return None;
        }

        let added = add(&mut state.jobs, job);
        self.wake_by(state, due);
        Some(added)
    }

    pub(crate) fn leases(&self) -> Vec<Arc<LeaseCell>> {
        self.state().leases.cells().map(Arc::clone).collect()
    }

    /// Collects the work that is due. Returns `None` if it is the other runner's turn.
    fn tick(&self, context: &Context, runner: Runner) -> Option<Tick> {
        let now = context.clock.now();
        let chance = rt::chance();
        let mut state = self.state();

        // Check under the lock, so that the thread never takes work that was added after a pause.
        let is_paused = context.tokio_clock().is_some_and(rt::TokioClock::is_paused);
        let active_runner = if is_paused { Runner::Task } else { Runner::Thread };
        if runner != active_runner {
            return None;
        }

        let jobs = state.jobs.start(now);
        let due = state.leases.take(context.schedule(), now, chance);
        let due_stall_check = state.stall_check.take_if(|at| *at <= now);
        let work = Work { jobs, due, checks_stalls: due_stall_check.is_some() };

        let stall_check = state.stall_check.unwrap_or(Moment::NEVER);
        let next = state.jobs.next().min(state.leases.next()).min(stall_check);
        let over = match runner {
            Runner::Thread => state.stop_if_idle(),
            Runner::Task => false,
        };
        state.next = next;

        let close_store = state.closes_store && !state.jobs.any_untried();
        if close_store {
            state.closes_store = false;
            state.awaited_by_close = ALL_JOBS;
        }

        Some(Tick { work, next, close_store, over })
    }

    /// Reschedules the leases of a finished batch and frees its slot.
    fn finished(&self, batch_class: Option<u32>, timings: &[(Timer, Timing)], now: Moment) {
        let mut state = self.state();
        let mut due = Moment::NEVER;
        for (timer, timing) in timings {
            let lease_due = state.leases.settle(*timer, timing, now);
            due = due.min(lease_due);
        }

        if let Some(batch_class) = batch_class {
            let others_are_ready = state.leases.finished(batch_class);
            if others_are_ready {
                due = Moment::START;
            }
        }
        self.wake_by(state, due);
    }

    /// Records the end of a release attempt, and queues its retry if there is one.
    fn tried(&self, id: u64, again: Option<(Moment, Job)>) {
        let mut state = self.state();
        let retry_due = again.as_ref().map_or(Moment::NEVER, |(due, _)| *due);
        let was_full = state.jobs.ended(id, again);

        let drained = state.jobs.is_empty();
        let may_end = (drained && state.clients_gone) || state.closes_store;
        let due = if was_full || may_end { Moment::START } else { retry_due };
        self.wake_by(state, due);

        if drained {
            self.drained.notify_all();
            self.drained_async.notify_waiters();
        }
    }

    pub(crate) fn count_renewals(&self, count: usize) {
        self.renewals.fetch_add(u64::try_from(count).unwrap_or(0), Ordering::Relaxed);
    }
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state();
        f.debug_struct("Keeper")
            .field("running", &state.running)
            .field("leases", &state.leases.len())
            .field("pending", &state.jobs.len())
            .field("renewals", &self.renewals)
            .finish_non_exhaustive()
    }
}
