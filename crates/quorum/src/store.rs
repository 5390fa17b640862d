//! The [`Store`] implementation. Each operation has its own module.

use std::{fmt, sync::Arc};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged,
    ForceReleaseRequest, Forced, HealRequest, Healed, InspectRequest, Inspection, LimitSet,
    ListRequest, LockName, Mode, Moment, Page, RaiseFenceRequest, Raised, ReleaseRequest, Released,
    RenewRequest, Renewed, RevokeRequest, Revoked, SetLimitRequest, ShortenRequest, Shortened,
};
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Conditional, ConditionalRequest, Outcome, Reply, Store,
    StoreError, StoreResult, Subscription, WakeupSink,
    doctor::{DiagnoseRequest, Diagnosis},
};

use crate::{
    operations::{
        ballot, conditional, doctor, exchange, heal, inspect, lease, release, renew, subscriptions,
    },
    quorum::Quorum,
    requests::round::Ignored,
    voting::tally::{answered, failed, no_quorum},
};

/// A store that holds each lock on a majority of independent nodes.
///
/// It supports mutexes, and re-entrant mutexes if every node does. Clones share the nodes, and
/// closing one clone closes them all.
///
/// There is no wait queue, because each node would order waiters differently. An acquire that sets
/// `place`, `listener` and `barging` asks the busy nodes for a notification and returns `Queued`.
/// Otherwise, or if too few nodes support notifications, it returns `Busy` and the caller must poll.
/// Either way the token is spent: retry with a fresh one, and release a token that was queued.
///
/// # Examples
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::sync::Arc;
///
/// use fencelock_quorum::QuorumStore;
/// use fencelock_store::{MemoryStore, Store};
///
/// let nodes = (0..3).map(|_| Arc::new(MemoryStore::new()) as Arc<dyn Store>);
/// let store = QuorumStore::builder(nodes).build()?;
/// assert_eq!(store.to_string(), "quorum(3: memory:, memory:, memory:)");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct QuorumStore {
    quorum: Arc<Quorum>,
}

impl QuorumStore {
    pub(crate) fn assemble(quorum: Quorum) -> Self {
        Self { quorum: Arc::new(quorum) }
    }

    /// Returns the number of nodes and the number that must hold a lock.
    #[must_use]
    pub fn size(&self) -> (usize, usize) {
        (self.quorum.nodes.len(), self.quorum.needed)
    }
}

impl fmt::Display for QuorumStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.quorum, f)
    }
}

/// The error for modes that count holders: nodes could admit different sets of them.
const SHARING: &str =
    "shared locks, semaphores, latches and barriers are not supported on a quorum";

impl Store for QuorumStore {
    fn capabilities(&self) -> Capabilities {
        self.quorum.can
    }

    fn identity(&self) -> String {
        self.quorum.identity()
    }

    fn must_reconnect(&self, name: &LockName) -> bool {
        // Even one node may be needed for the majority, because the others may have failed.
        self.quorum.nodes.iter().any(|node| node.store.must_reconnect(name))
    }

    fn clock(&self) -> Clock {
        self.quorum.clock.clone()
    }

    fn connect(&self, by: Moment) -> BoxFuture<'_, StoreResult<()>> {
        Box::pin(async move {
            let quorum = &self.quorum;
            quorum.begin(by)?;

            let mut round = quorum.connect(by, Arc::new(Ignored));
            let enough = |results: &[_]| answered(results) >= quorum.needed;
            round.until(|results| enough(results) || failed(results) > quorum.spare()).await;

            let results = round.results();
            if enough(results) {
                return Ok(Reply::new(()));
            }
            Err(no_quorum(quorum, results, Outcome::NotDone, |()| "reached"))
        })
    }

    fn acquire<'a>(
        &'a self,
        request: &'a AcquireRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Acquired>> {
        if !request.mode.is_exclusive() && !self.quorum.can.modes.supports(&request.mode) {
            let message = match request.mode {
                Mode::Owned(_) => "some nodes of the quorum do not support re-entrant locks",
                _ => SHARING,
            };
            return Box::pin(async move { Err(StoreError::unsupported(message)) });
        }

        Box::pin(ballot::acquire(&self.quorum, request, by))
    }

    fn renew<'a>(
        &'a self,
        batch: &'a [RenewRequest],
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Vec<Renewed>>> {
        Box::pin(renew::renew(&self.quorum, batch, by))
    }

    fn shorten<'a>(
        &'a self,
        request: &'a ShortenRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Shortened>> {
        Box::pin(lease::shorten(&self.quorum, request, by))
    }

    fn release<'a>(
        &'a self,
        request: &'a ReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Released>> {
        Box::pin(release::release(&self.quorum, request, by))
    }

    fn exchange_token<'a>(
        &'a self,
        request: &'a ExchangeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Exchanged>> {
        Box::pin(exchange::exchange_token(&self.quorum, request, by))
    }

    fn downgrade<'a>(
        &'a self,
        request: &'a DowngradeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Downgraded>> {
        let _ = (request, by);
        Box::pin(async { Err(StoreError::unsupported(SHARING)) })
    }

    fn set_limit<'a>(
        &'a self,
        request: &'a SetLimitRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<LimitSet>> {
        let _ = (request, by);
        Box::pin(async { Err(StoreError::unsupported(SHARING)) })
    }

    fn raise_fence<'a>(
        &'a self,
        request: &'a RaiseFenceRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Raised>> {
        Box::pin(lease::raise_fence(&self.quorum, request, by))
    }

    fn heal<'a>(
        &'a self,
        request: &'a HealRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Healed>> {
        Box::pin(heal::heal(&self.quorum, request, by))
    }

    fn inspect<'a>(
        &'a self,
        request: &'a InspectRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Inspection>> {
        Box::pin(inspect::inspect(&self.quorum, request, by))
    }

    fn list<'a>(
        &'a self,
        request: &'a ListRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Page>> {
        Box::pin(inspect::list(&self.quorum, request, by))
    }

    fn force_release<'a>(
        &'a self,
        request: &'a ForceReleaseRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Forced>> {
        Box::pin(inspect::force_release(&self.quorum, request, by))
    }

    fn revoke<'a>(
        &'a self,
        request: &'a RevokeRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Revoked>> {
        Box::pin(inspect::revoke(&self.quorum, request, by))
    }

    fn if_held<'a>(
        &'a self,
        request: &'a ConditionalRequest,
        by: Moment,
    ) -> BoxFuture<'a, StoreResult<Conditional>> {
        Box::pin(conditional::if_held(&self.quorum, request, by))
    }

    fn diagnose<'a>(
        &'a self,
        request: &'a DiagnoseRequest,
        by: Moment,
    ) -> BoxFuture<'a, Diagnosis> {
        Box::pin(doctor::diagnose(&self.quorum, request, by))
    }

    fn listen(
        &self,
        sink: Arc<dyn WakeupSink>,
        by: Moment,
    ) -> BoxFuture<'_, Result<Subscription, StoreError>> {
        Box::pin(subscriptions::listen(&self.quorum, sink, by))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.quorum.close())
    }
}
