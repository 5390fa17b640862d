//! Runs the requests that cannot be executed at once.
//!
//! A request runs inline if its runtime has no queue and the file is free. Otherwise a copy of it
//! joins the [`RequestQueue`], which a task works through until it is empty. No caller holds a turn,
//! so a future that is no longer polled delays no other request. Each runtime has its own queue, so
//! a blocked runtime cannot delay the keeper.

use std::{
    borrow::Borrow,
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::{Moment, Rules};
use fencelock_store::{
    StoreError, StoreResult,
    rt::{self, IgnorePoison, RuntimeId, sync::oneshot},
    transactional::{Call, Number, RequestQueue},
};

use crate::{
    executor::{Executor, backoff::Backoff},
    failure::{Delay, Failure, shutting_down},
    tables::transaction::Transaction,
};

/// How long the task runs transactions before it yields to its runtime.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// Applies a request within a transaction.
pub(crate) type Step<R, A> = fn(&Transaction<'_>, Rules, &R) -> rusqlite::Result<A>;

/// The queues of one store. A runtime has a queue exactly while it has a task.
#[derive(Debug, Default)]
pub(crate) struct Scheduler(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// A request is `None` while the task attempts it.
    queues: HashMap<RuntimeId, RequestQueue<Option<Waiting>>>,
    last_number: Number,
    /// What keeps the queued requests waiting, according to the latest attempt on the file.
    delay: Delay,
}

impl State {
    /// Records why an attempt failed. One that did not get the connection says nothing of the file.
    fn note(&mut self, delay: Delay) {
        if !matches!(delay, Delay::InUse) {
            self.delay = delay;
        }
    }
}

impl Scheduler {
    pub(crate) fn has_queue(&self, runtime: RuntimeId) -> bool {
        self.state().queues.contains_key(&runtime)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().ignore_poison()
    }
}

/// Queues a request and waits for its reply until `by`.
pub(crate) async fn submit<R, A>(
    executor: &Arc<Executor>,
    runtime: RuntimeId,
    call: Call,
    by: Moment,
    request: &R,
    step: Step<R, A>,
) -> StoreResult<A>
where
    R: ToOwned<Owned: Send> + ?Sized + 'static,
    A: Send + 'static,
{
    let (sender, mut reply) = oneshot::channel();
    let job = Box::new(TypedJob { request: request.to_owned(), step, reply: Some(sender) });
    let entry = Entry::push(executor, runtime, Waiting { call: Arc::new(call), by, job });

    let result = match executor.options.clock.timeout_at(by, &mut reply).await {
        Some(result) => result,
        None => match entry.withdraw() {
            Some(delay) => return Err(executor.fail(delay.into())),
            // The request is being attempted for the last time.
            None => reply.await,
        },
    };
    result.unwrap_or_else(|_| Err(shutting_down()))
}

/// A caller's queue entry, which is withdrawn on drop unless it is a release.
struct Entry<'a> {
    scheduler: &'a Scheduler,
    runtime: RuntimeId,
    number: Number,
    call: Arc<Call>,
}

impl<'a> Entry<'a> {
    fn push(executor: &'a Arc<Executor>, runtime: RuntimeId, request: Waiting) -> Self {
        let scheduler = &executor.scheduler;
        let call = Arc::clone(&request.call);

        let mut state = scheduler.state();
        state.last_number += 1;
        let number = state.last_number;
        let has_task = state.queues.contains_key(&runtime);
        let queue = state.queues.entry(runtime).or_default();
        queue.push(number, &call, Some(request));
        // A runtime that is shutting down drops the task at once, which locks the state.
        drop(state);

        if !has_task {
            let task = Task { executor: Arc::clone(executor), runtime, is_done: false };
            rt::try_spawn(task.run());
        }
        Self { scheduler, runtime, number, call }
    }

    /// Removes the request if it is still waiting, and returns why it was delayed.
    fn withdraw(&self) -> Option<Delay> {
        let mut state = self.scheduler.state();
        let queue = state.queues.get_mut(&self.runtime)?;
        let slot = queue.get_mut(self.number)?;
        let is_being_attempted = slot.is_none();
        if is_being_attempted {
            return None;
        }

        queue.remove(self.number);
        Some(state.delay)
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        if !self.call.outlives_caller() {
            self.withdraw();
        }
    }
}

/// Works through the queue of one runtime.
struct Task {
    executor: Arc<Executor>,
    runtime: RuntimeId,
    is_done: bool,
}

impl Task {
    async fn run(mut self) {
        let executor = Arc::clone(&self.executor);
        let mut backoff = Backoff::default();
        let mut slice_start = rt::monotonic_now();

        while let Some((number, mut request)) = self.take_first() {
            match request.attempt(&executor) {
                Ok(()) => {
                    self.remove(number);
                    executor.scheduler.state().delay = Delay::InUse;
                    backoff = Backoff::default();
                }
                Err(Failure::NotOpen) => {
                    self.put_back(number, request, Delay::Busy);
                    match executor.open_in_background().await {
                        Ok(()) => executor.scheduler.state().delay = Delay::InUse,
                        Err(failure) => self.open_failed(number, failure, &mut backoff).await,
                    }
                }
                Err(failure) => match failure.delay() {
                    Some(delay) => {
                        let call = Arc::clone(&request.call);
                        self.put_back(number, request, delay);
                        backoff.wait(&call).await;
                    }
                    None => {
                        self.remove(number);
                        request.job.fail(executor.fail(failure));
                    }
                },
            }

            if rt::monotonic_now().saturating_since(slice_start) > TIME_SLICE {
                rt::yield_now().await;
                slice_start = rt::monotonic_now();
            }
        }
    }

    /// Backs off if the failure is temporary, and otherwise reports it to one request.
    async fn open_failed(&self, number: Number, failure: Failure, backoff: &mut Backoff) {
        if let Some(delay) = failure.delay() {
            self.executor.scheduler.state().note(delay);
            backoff.wait(&Call::Admin).await;
        } else if let Some(mut request) = self.remove(number) {
            request.job.fail(self.executor.fail(failure));
        }
    }

    /// Takes the next request, leaving its position reserved. Removes the queue if it is empty.
    fn take_first(&mut self) -> Option<(Number, Waiting)> {
        let mut state = self.executor.scheduler.state();
        let queue = state.queues.get_mut(&self.runtime)?;
        let Some(number) = queue.first() else {
            state.queues.remove(&self.runtime);
            self.is_done = true;
            return None;
        };

        let slot = queue.get_mut(number)?;
        let request = slot.take()?;
        Some((number, request))
    }

    /// Returns a request to its position, or fails it if its deadline has passed.
    fn put_back(&self, number: Number, mut request: Waiting, delay: Delay) {
        let mut state = self.executor.scheduler.state();
        state.note(delay);

        // The clock is read under the lock, so a caller that failed to withdraw gets a reply now.
        let has_time_left = self.executor.options.clock.now() < request.by;
        if has_time_left
            && !request.job.is_abandoned(&request.call)
            && let Some(queue) = state.queues.get_mut(&self.runtime)
            && let Some(slot) = queue.get_mut(number)
        {
            *slot = Some(request);
            return;
        }

        let delay = state.delay;
        drop(state);
        self.remove(number);
        request.job.fail(self.executor.fail(delay.into()));
    }

    fn remove(&self, number: Number) -> Option<Waiting> {
        let mut state = self.executor.scheduler.state();
        let queue = state.queues.get_mut(&self.runtime)?;
        queue.remove(number).flatten()
    }
}

impl Drop for Task {
    /// Fails the remaining requests if the runtime shuts down.
    fn drop(&mut self) {
        if !self.is_done {
            let queue = self.executor.scheduler.state().queues.remove(&self.runtime);
            drop(queue);
        }
    }
}

/// A request in a queue.
struct Waiting {
    call: Arc<Call>,
    by: Moment,
    job: Box<dyn Job>,
}

impl Waiting {
    fn attempt(&mut self, executor: &Arc<Executor>) -> Result<(), Failure> {
        executor.check_open()?;
        if executor.options.clock.now() >= self.by {
            return Err(executor.scheduler.state().delay.into());
        }
        self.job.attempt(executor, &self.call)
    }
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiting").field("by", &self.by).finish_non_exhaustive()
    }
}

/// Erases the types of a request and its reply.
trait Job: Send {
    /// Makes one attempt, and sends the reply if it succeeds.
    fn attempt(&mut self, executor: &Arc<Executor>, call: &Call) -> Result<(), Failure>;

    fn fail(&mut self, error: StoreError);

    /// Returns whether the caller has cancelled the request.
    fn is_abandoned(&self, call: &Call) -> bool;
}

struct TypedJob<R: ToOwned + ?Sized, A> {
    request: R::Owned,
    step: Step<R, A>,
    reply: Option<oneshot::Sender<StoreResult<A>>>,
}

impl<R: ToOwned<Owned: Send> + ?Sized, A: Send> Job for TypedJob<R, A> {
    fn attempt(&mut self, executor: &Arc<Executor>, call: &Call) -> Result<(), Failure> {
        let mut reply = executor.execute(call, &|transaction| {
            // Checked inside the transaction: the clean-up of a cancelled acquire may come from
            // another runtime, and must not be followed by the grant.
            if self.is_abandoned(call) {
                return Ok(None);
            }
            let answer = (self.step)(transaction, executor.rules, self.request.borrow())?;
            Ok(Some(answer))
        })?;

        let answer = reply.answer.take();
        let sender = self.reply.take();
        if let (Some(answer), Some(sender)) = (answer, sender) {
            let _ = sender.send(Ok(reply.map(|_| answer)));
        }
        Ok(())
    }

    fn fail(&mut self, error: StoreError) {
        if let Some(sender) = self.reply.take() {
            let _ = sender.send(Err(error));
        }
    }

    fn is_abandoned(&self, call: &Call) -> bool {
        !call.outlives_caller() && self.reply.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}
