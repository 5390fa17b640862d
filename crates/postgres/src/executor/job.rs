//! A request on its way from a caller to the worker thread, and the reply on its way back.

use std::{
    any::Any,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::{Acquired, LockName, Moment, Renewed, StoreTime};
use fencelock_store::{
    Outcome, Reply, StoreError, StoreResult,
    rt::{IgnorePoison, sync::oneshot},
    transactional::{Call, Number},
};
use futures_util::future::LocalBoxFuture;

use super::patience::Deadline;
use crate::{
    sql::session::{Failure, Session},
    table::rows::Rows,
};

/// The result of a job, whose type only its caller knows.
pub(crate) type Answer = Box<dyn Any + Send>;

/// A job that uses the connection by itself. It may run again after a failure.
pub(crate) type Query = Box<
    dyn for<'a> Fn(&'a mut Session) -> LocalBoxFuture<'a, Result<Reply<Answer>, Failure>> + Send,
>;

/// A lock operation, which can share a transaction with others.
pub(crate) struct Operation {
    pub(crate) names: Vec<LockName>,
    /// Whether this is an acquire that would wait for a busy lock, and can do so outside the queue.
    pub(crate) may_wait: bool,
    /// Whether this is an acquire for one holder alone.
    pub(crate) is_exclusive_acquire: bool,
    /// The shortest TTL, if this is a renewal.
    pub(crate) renews: Option<Duration>,
    /// The store time from which the operation must read the server's clock instead of estimating it.
    pub(crate) exact_from: Option<StoreTime>,
    pub(crate) apply: Box<dyn Fn(&mut Rows) -> Answer + Send>,
}

impl Operation {
    pub(crate) fn new<A: Send + 'static>(
        names: &[LockName],
        apply: impl Fn(&mut Rows) -> A + Send + 'static,
    ) -> Self {
        Self {
            names: names.to_vec(),
            may_wait: false,
            is_exclusive_acquire: false,
            renews: None,
            exact_from: None,
            apply: Box::new(move |rows| Box::new(apply(rows))),
        }
    }
}

pub(crate) enum Work {
    Operation(Operation),
    Query(Query),
}

/// The result of a transaction.
pub(crate) struct Committed {
    /// One reply for each job, or `None` if its caller gave up first.
    pub(crate) replies: Vec<Option<Reply<Answer>>>,
    /// The number of rows that the transaction added to the table.
    pub(crate) new_rows: usize,
}

/// A request with its means of reply. `W` is its work.
pub(crate) struct Job<W> {
    pub(crate) work: W,
    pub(crate) responder: Responder,
}

impl Job<Work> {
    pub(super) fn deadline(&self) -> Deadline {
        let renews = match &self.work {
            Work::Operation(operation) => operation.renews,
            Work::Query(_) => None,
        };
        Deadline { by: self.responder.by, renews }
    }
}

pub(crate) struct Responder {
    pub(crate) number: Number,
    pub(crate) call: Arc<Call>,
    pub(crate) by: Moment,
    pub(crate) status: Arc<Status>,
    pub(crate) reply: oneshot::Sender<StoreResult<Answer>>,
}

impl Responder {
    /// Returns whether the caller has given up.
    pub(crate) fn is_abandoned(&self, now: Moment) -> bool {
        if now >= self.by {
            self.status.withdraw();
        }
        self.status.fate() == Fate::Withdrawn
    }

    /// Returns whether the request is still wanted and may be applied.
    pub(crate) fn claim(&self, now: Moment) -> bool {
        !self.is_abandoned(now) && self.status.claim()
    }

    pub(crate) fn succeed(self, mut reply: Reply<Answer>) {
        if self.status.is_repeated() {
            reply.once = false;
        }
        let _ = self.reply.send(Ok(reply));
    }

    /// Replies with a copy of `error`, which a whole batch shares.
    pub(crate) fn fail(self, error: &StoreError) {
        let outcome = self.status.outcome();
        let _ = self.reply.send(Err(error.clone().with_outcome(outcome)));
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Fate {
    #[default]
    Waiting,
    Claimed,
    /// The caller gave up after the request was claimed.
    TooLate,
    Withdrawn,
}

/// Decides the race between a caller that gives up and the worker that applies its request.
#[derive(Debug, Default)]
pub(crate) struct Status {
    fate: Mutex<Fate>,
    /// Whether an earlier attempt may have been applied.
    is_repeated: AtomicBool,
    /// Whether the request was claimed for a single statement, which the server has not yet answered.
    is_unanswered: AtomicBool,
}

impl Status {
    /// Returns `true` if the request may be applied.
    pub(crate) fn claim(&self) -> bool {
        self.advance(&[(Fate::Waiting, Fate::Claimed)]) != Fate::Withdrawn
    }

    /// Undoes the claim of a request that certainly had no effect.
    pub(crate) fn unclaim(&self) {
        self.set_unanswered(false);
        self.advance(&[(Fate::Claimed, Fate::Waiting), (Fate::TooLate, Fate::Withdrawn)]);
    }

    /// Undoes the claim of a request that may have had an effect, and is safe to repeat.
    pub(crate) fn repeat(&self) {
        self.is_repeated.store(true, Ordering::SeqCst);
        self.unclaim();
    }

    fn is_repeated(&self) -> bool {
        self.is_repeated.load(Ordering::SeqCst)
    }

    pub(crate) fn set_unanswered(&self, is_unanswered: bool) {
        self.is_unanswered.store(is_unanswered, Ordering::SeqCst);
    }

    pub(crate) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Ordering::SeqCst)
    }

    /// Returns `true` if the request will not be applied from now on.
    pub(crate) fn withdraw(&self) -> bool {
        let steps = [(Fate::Waiting, Fate::Withdrawn), (Fate::Claimed, Fate::TooLate)];
        self.advance(&steps) == Fate::Withdrawn
    }

    pub(crate) fn is_claimed(&self) -> bool {
        matches!(self.fate(), Fate::Claimed | Fate::TooLate)
    }

    /// Withdraws the request if possible, and returns the outcome to report with a failure.
    pub(crate) fn outcome(&self) -> Outcome {
        let is_withdrawn = self.withdraw();
        if is_withdrawn && !self.is_repeated() { Outcome::NotDone } else { Outcome::Unknown }
    }

    fn fate(&self) -> Fate {
        *self.fate.lock().ignore_poison()
    }

    /// Takes the step that starts at the current fate, if there is one, and returns the result.
    fn advance(&self, steps: &[(Fate, Fate)]) -> Fate {
        let mut fate = self.fate.lock().ignore_poison();
        if let Some((_, to)) = steps.iter().find(|(from, _)| *from == *fate) {
            *fate = *to;
        }
        *fate
    }
}

/// Returns the work that runs `run` on the connection.
pub(crate) fn query<A: Send + 'static>(
    run: impl for<'a> Fn(&'a mut Session) -> LocalBoxFuture<'a, Result<Reply<A>, Failure>>
    + Send
    + 'static,
) -> Work {
    Work::Query(Box::new(move |session| {
        let reply = run(session);
        Box::pin(async {
            let reply = reply.await?;
            Ok(reply.map(|answer| Box::new(answer) as Answer))
        })
    }))
}

/// Returns whether an answer says that its caller holds a lease.
pub(crate) fn shows_lease(answer: &Answer) -> bool {
    if let Some(renewals) = answer.downcast_ref::<Vec<Renewed>>() {
        return renewals.iter().any(|renewed| renewed.remaining().is_some());
    }
    matches!(answer.downcast_ref(), Some(Acquired::Granted(_)))
}
