//! The queue between callers and the worker thread.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use fencelock_core::{Incarnation, LockName, Moment};
use fencelock_store::{
    Outcome, StoreError, StoreErrorKind, StoreResult,
    rt::{
        IgnorePoison,
        sync::{Notify, oneshot, watch},
    },
    transactional::{Call, Number, RequestQueue},
};

use super::{
    backoff::Backoff,
    job::{Job, Operation, Responder, Status, Work},
    patience::Deadline,
};
use crate::{error, sql::session::Settings};

pub(crate) struct Inbox {
    pub(crate) settings: Arc<Settings>,
    state: Mutex<State>,
    backoff: Mutex<Backoff>,
    /// Notified when a job arrives or the store closes.
    pub(crate) changed: Notify,
    /// The run of the server that last completed a request.
    pub(crate) server: watch::Sender<Option<Incarnation>>,
}

#[derive(Default)]
struct State {
    jobs: RequestQueue<Job<Work>>,
    /// The renewals among the jobs.
    renewals: BTreeMap<Number, Deadline>,
    last_number: Number,
    activity: Activity,
    /// Whether a commit has timed out since the last request that succeeded.
    is_commit_stuck: bool,
    /// Whether the connection ended while it was idle, and no request has ended since.
    must_reconnect: bool,
    is_closed: bool,
}

/// What the worker is doing, which explains a timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    #[default]
    Connecting,
    Working,
    /// Some requests wait for rows that another transaction has locked.
    Blocked,
}

impl Inbox {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings: Arc::new(settings),
            state: Mutex::default(),
            backoff: Mutex::default(),
            changed: Notify::new(),
            server: watch::Sender::new(None),
        }
    }

    /// Queues a request when first polled, and waits for its reply until `by`.
    pub(crate) async fn submit<A: 'static>(
        &self,
        call: Call,
        by: Moment,
        work: Work,
    ) -> StoreResult<A> {
        let call = Arc::new(call);
        let status = Arc::new(Status::default());
        let (reply, receiver) = oneshot::channel();
        let _withdrawal = if call.outlives_caller() { None } else { Some(Withdrawal(&status)) };

        {
            let mut state = self.state();
            if state.is_closed {
                return Err(closed());
            }

            state.last_number += 1;
            let number = state.last_number;
            let status = Arc::clone(&status);
            let responder = Responder { number, call: Arc::clone(&call), by, status, reply };
            let job = Job { work, responder };

            if job.deadline().renews.is_some() {
                state.renewals.insert(number, job.deadline());
            }
            state.jobs.push(number, &call, job);
        }
        self.changed.notify_one();

        match self.settings.clock.timeout_at(by, receiver).await {
            Some(Ok(result)) => {
                let reply = result?;
                Ok(reply.map(|answer| *answer.downcast().expect("a job returns its caller's type")))
            }
            // The worker drops a job whose deadline has passed.
            Some(Err(_)) | None => Err(self.withdraw_late(&status)),
        }
    }

    /// Withdraws a request whose deadline has passed, if possible, and returns its error.
    fn withdraw_late(&self, status: &Status) -> StoreError {
        let outcome = status.outcome();

        // The server answers a statement before it commits, so no disk or replica is to blame.
        if status.is_unanswered() {
            return self.timed_out(Outcome::NotDone).with_outcome(outcome);
        }
        self.timed_out(outcome)
    }

    pub(crate) fn timed_out(&self, outcome: Outcome) -> StoreError {
        let (activity, is_commit_stuck) = {
            let mut state = self.state();
            state.must_reconnect = false;
            state.is_commit_stuck |= outcome == Outcome::Unknown;
            (state.activity, state.is_commit_stuck)
        };

        let cause = match (outcome, activity) {
            (Outcome::Unknown, _) => {
                "while committing; check the server's disk and its synchronous replicas"
            }
            _ if is_commit_stuck => {
                "after a commit did not complete; check the server, its disk and its synchronous \
                 replicas"
            }
            (_, Activity::Connecting) => "while connecting",
            (_, Activity::Working) => "before the server answered",
            (_, Activity::Blocked) => {
                "because another transaction keeps the lock's row or its table locked"
            }
        };

        let connector = &self.settings.connector;
        let mut message = format!("a request to {} timed out {cause}", connector.config());
        let pool_may_be_full = match activity {
            Activity::Connecting => true,
            Activity::Working => self.settings.is_pooled(),
            Activity::Blocked => false,
        };
        if pool_may_be_full {
            message = format!("{message}; {}", error::FULL_POOL);
        }

        let error = StoreError::new(StoreErrorKind::Unavailable, outcome, message);
        match activity {
            // The first attempt has its own limit for each host, which a waiter must not cut short.
            Activity::Connecting if connector.is_starting() => {
                connector.progress.mark(error).pending()
            }
            Activity::Connecting => connector.progress.mark(error),
            // A missing replica may never return, and an unlimited wait would hide it.
            _ if is_commit_stuck => error.reachable(),
            // The primary is merely busy, so even a client that has just started keeps waiting.
            Activity::Working | Activity::Blocked => error.partial(),
        }
    }

    pub(crate) fn backoff(&self) -> MutexGuard<'_, Backoff> {
        self.backoff.lock().ignore_poison()
    }

    /// Removes the job to run next.
    pub(crate) fn pop(&self) -> Option<Job<Work>> {
        self.pop_if(|_| true)
    }

    /// Removes the job to run next, if it is a release of `names` only.
    pub(super) fn pop_release(&self, names: &BTreeSet<LockName>) -> Option<Job<Operation>> {
        let job = self.pop_if(|job| match (&job.work, &*job.responder.call) {
            (Work::Operation(operation), Call::Release(_)) => {
                operation.names.iter().all(|name| names.contains(name))
            }
            _ => false,
        })?;

        let Job { work: Work::Operation(work), responder } = job else { return None };
        Some(Job { work, responder })
    }

    fn pop_if(&self, matches: impl FnOnce(&Job<Work>) -> bool) -> Option<Job<Work>> {
        let mut state = self.state();
        let number = state.jobs.first()?;
        let job = state.jobs.get_mut(number)?;
        if !matches(job) {
            return None;
        }

        state.renewals.remove(&number);
        state.jobs.remove(number)
    }

    /// Returns the deadlines of the waiting renewals.
    pub(super) fn renewals(&self) -> Vec<Deadline> {
        self.state().renewals.values().copied().collect()
    }

    /// Returns how many jobs have been submitted so far.
    pub(crate) fn submitted(&self) -> Number {
        self.state().last_number
    }

    pub(crate) fn set_activity(&self, activity: Activity) {
        self.state().activity = activity;
    }

    pub(crate) fn note_success(&self) {
        let mut state = self.state();
        state.is_commit_stuck = false;
        state.must_reconnect = false;
    }

    pub(crate) fn note_failure(&self) {
        self.state().must_reconnect = false;
    }

    pub(crate) fn note_idle_connection_ended(&self) {
        self.state().must_reconnect = true;
    }

    pub(crate) fn must_reconnect(&self) -> bool {
        self.state().must_reconnect
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    /// Refuses further requests.
    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.changed.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}

pub(crate) fn closed() -> StoreError {
    StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, "the PostgreSQL store was closed")
}

/// Withdraws a request when its future is dropped, so that it cannot follow the caller's clean-up.
struct Withdrawal<'a>(&'a Status);

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        self.0.withdraw();
    }
}
