//! A request on its way from a caller to the worker thread, and the reply on its way back.

use std::{
    any::Any,
    error::Error,
    sync::{Arc, OnceLock},
};

use fencelock_core::{LockName, Moment};
use fencelock_store::{
    Outcome, Reply, StoreError, StoreResult,
    rt::sync::oneshot,
    transactional::{Call, Number},
};
use futures_util::future::LocalBoxFuture;

use crate::{
    error,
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
    pub(crate) apply: Box<dyn Fn(&mut Rows) -> Answer + Send>,
}

pub(crate) enum Work {
    Operation(Operation),
    Query(Query),
}

/// A request with its means of reply. `W` is its work.
pub(crate) struct Job<W> {
    pub(crate) work: W,
    pub(crate) ticket: Ticket,
}

pub(crate) struct Ticket {
    pub(crate) number: Number,
    pub(crate) call: Arc<Call>,
    pub(crate) by: Moment,
    pub(crate) status: Arc<Status>,
    pub(crate) reply: oneshot::Sender<StoreResult<Answer>>,
}

impl Ticket {
    /// Returns whether the caller has given up.
    pub(crate) fn is_abandoned(&self, now: Moment) -> bool {
        now >= self.by && self.status.withdraw() || self.status.is(Fate::Withdrawn)
    }

    pub(crate) fn succeed(self, reply: Reply<Answer>) {
        let _ = self.reply.send(Ok(reply));
    }

    /// Replies with a copy of `error`, which a whole batch shares.
    pub(crate) fn fail(self, error: &StoreError) {
        let mut copy = StoreError::new(error.kind(), self.status.outcome(), error.to_string());
        if let Some(source) = error.source() {
            copy = copy.with_source(error::with_causes(source));
        }
        if error.is_reachable() {
            copy = copy.reachable();
        }
        if error.is_login_rejected() {
            copy = copy.login_rejected();
        }
        let _ = self.reply.send(Err(copy));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Applied,
    Withdrawn,
}

/// Decides the race between a caller that gives up and the worker that applies its request.
#[derive(Debug, Default)]
pub(crate) struct Status(OnceLock<Fate>);

impl Status {
    /// Returns `true` if the request may be applied.
    pub(crate) fn claim(&self) -> bool {
        *self.0.get_or_init(|| Fate::Applied) == Fate::Applied
    }

    /// Returns `true` if the request will never be applied.
    pub(crate) fn withdraw(&self) -> bool {
        *self.0.get_or_init(|| Fate::Withdrawn) == Fate::Withdrawn
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.is(Fate::Applied)
    }

    /// Withdraws the request if possible, and returns the outcome to report with a failure.
    pub(crate) fn outcome(&self) -> Outcome {
        if self.withdraw() { Outcome::NotDone } else { Outcome::Unknown }
    }

    fn is(&self, fate: Fate) -> bool {
        self.0.get() == Some(&fate)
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
        Box::pin(async { Ok(reply.await?.map(|answer| Box::new(answer) as Answer)) })
    }))
}
