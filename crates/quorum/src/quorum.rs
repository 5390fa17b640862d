//! The state that all operations share: the nodes, the size of a majority and the limits.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::{Acquired, Drift, Moment, Ttl};
use fencelock_store::{
    BoxFuture, Capabilities, Clock, Hints, Outcome, Store, StoreError, StoreErrorKind, StoreResult,
    rt::sync::watch,
};

use crate::{
    node::{Node, timeout::NodeTimeout},
    requests::{
        in_flight::InFlightRequests,
        listeners::Listeners,
        round::{Late, NodeResult, Round},
        sweeper::Sweeper,
    },
};

/// How long closing waits for unanswered releases. They only need to be written, and a frozen node
/// must not delay every exit by a whole timeout.
const FLUSH_WITHIN: Duration = Duration::from_millis(50);

/// The nodes and their voting rules.
pub(crate) struct Quorum {
    pub(crate) nodes: Vec<Arc<Node>>,
    /// How many nodes make a majority.
    pub(crate) needed: usize,
    pub(crate) can: Capabilities,
    pub(crate) clock: Clock,
    pub(crate) in_flight: Arc<InFlightRequests>,
    pub(crate) listeners: Arc<Listeners>,
    pub(crate) sweeper: Sweeper,
    pub(crate) max_ttl: Ttl,
    pub(crate) policy: Policy,
    pub(crate) node_timeout: Arc<NodeTimeout>,
    /// Adapts to grants alone, so that fast refusals, releases and renewals cannot hide slow ones.
    ballot_timeout: NodeTimeout,
    /// Has a receiver for each release that some node has yet to answer.
    pub(crate) pending_releases: watch::Sender<()>,
    closed: AtomicBool,
    /// The quorum's name for messages.
    display: String,
}

/// How a quorum treats the recorded maximum ttl.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// The record must match the client's maximum, and has not been found to yet.
    pub(crate) unverified: AtomicBool,
    pub(crate) drift: Drift,
}

/// An operation on one node.
pub(crate) type Operation<R, A> =
    for<'a> fn(&'a dyn Store, &'a R, Moment) -> BoxFuture<'a, StoreResult<A>>;

impl Quorum {
    pub(crate) fn new(
        stores: Vec<Arc<dyn Store>>,
        needed: usize,
        node_timeout: Duration,
        max_ttl: Ttl,
        quarantine: Duration,
        policy: Policy,
    ) -> Self {
        debug_assert!(needed > stores.len() / 2, "two quorums share a node");
        let can = capabilities(&stores, needed, max_ttl);
        let clock = common_clock(&stores);

        let nodes: Vec<_> =
            stores.into_iter().map(|store| Arc::new(Node::new(store, quarantine))).collect();
        let display = list(&nodes, |node| node.at.clone());
        let node_timeout = Arc::new(NodeTimeout::new(node_timeout));

        Self {
            nodes,
            needed,
            can,
            clock,
            in_flight: Arc::default(),
            listeners: Arc::default(),
            sweeper: Sweeper::new(Arc::clone(&node_timeout)),
            max_ttl,
            policy,
            ballot_timeout: NodeTimeout::new(node_timeout.least),
            node_timeout,
            pending_releases: watch::Sender::new(()),
            closed: AtomicBool::new(false),
            display,
        }
    }

    pub(crate) fn identity(&self) -> String {
        list(&self.nodes, |node| node.store.identity())
    }

    /// Begins a call with the deadline `by`, and returns the current time.
    pub(crate) fn begin(&self, by: Moment) -> Result<Moment, StoreError> {
        if self.closed.load(Ordering::Acquire) {
            let message = format!("{self} was closed");
            return Err(StoreError::new(StoreErrorKind::Closed, Outcome::NotDone, message));
        }

        let now = self.clock.now();
        if now >= by {
            return Err(StoreError::unavailable(format!(
                "the deadline passed before a request to {self} was sent"
            )));
        }
        Ok(now)
    }

    /// Rejects a TTL that could outlast the quarantine of a restarted node.
    pub(crate) fn check_ttl(&self, ttl: Ttl) -> Result<(), StoreError> {
        if ttl <= self.max_ttl {
            return Ok(());
        }

        let message = format!(
            "a ttl of {:?} is longer than the maximum of {:?} on {self}; shorten it, or raise \
             `max_ttl` in all clients",
            ttl.as_duration(),
            self.max_ttl.as_duration()
        );
        Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message).invalid_argument())
    }

    /// Returns the per-node deadline for a request sent at `now`.
    pub(crate) fn node_by(&self, now: Moment, by: Moment) -> Moment {
        now.saturating_add(self.node_timeout.current()).min(by)
    }

    /// Returns the per-node deadline for a ballot sent at `now`.
    pub(crate) fn ballot_by(&self, now: Moment, by: Moment) -> Moment {
        let timeout = self.node_timeout.current().max(self.ballot_timeout.current());
        now.saturating_add(timeout).min(by)
    }

    /// Adapts the node timeout to a round that was sent at `sent`, and has just been decided.
    pub(crate) fn measure<A>(&self, results: &[Option<NodeResult<A>>], sent: Moment) {
        let took = self.clock.now().saturating_since(sent);
        self.node_timeout.record(took, self.has_majority(results));
    }

    /// Works like [`measure`](Self::measure), for a ballot.
    pub(crate) fn measure_ballot(&self, results: &[Option<NodeResult<Acquired>>], sent: Moment) {
        let took = self.clock.now().saturating_since(sent);
        let has_majority = self.has_majority(results);
        self.node_timeout.record(took, has_majority);

        let has_grant = results.iter().any(|result| match result {
            Some(Ok(reply)) => matches!(reply.answer, Acquired::Granted(_)),
            _ => false,
        });
        if has_grant || !has_majority {
            self.ballot_timeout.record(took, has_majority);
        }
    }

    fn has_majority<A>(&self, results: &[Option<NodeResult<A>>]) -> bool {
        let replies = results.iter().flatten().filter(|result| result.is_ok()).count();
        replies >= self.needed
    }

    /// Returns an error if two nodes are the same server. Only their replies reveal this, since
    /// addresses can differ by host alias, database or Sentinel.
    pub(crate) fn duplicate_server(&self) -> Option<StoreError> {
        let incarnations: Vec<_> = self.nodes.iter().map(|node| node.incarnation()).collect();

        for (index, incarnation) in incarnations.iter().enumerate() {
            if incarnation.is_none() {
                continue;
            }

            let earlier = &incarnations[..index];
            let Some(twin) = earlier.iter().position(|other| other == incarnation) else {
                continue;
            };

            let first = &self.nodes[twin].at;
            let second = &self.nodes[index].at;
            let message =
                format!("{first} and {second} are one server; a quorum needs independent servers");
            return Some(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message));
        }
        None
    }

    /// Returns whether a majority of the nodes has ever answered an acquire.
    pub(crate) fn was_reached(&self) -> bool {
        let voters = self.nodes.iter().filter(|node| node.has_voted()).count();
        voters >= self.needed
    }

    /// Returns how many nodes can refuse while a majority remains possible.
    pub(crate) fn spare(&self) -> usize {
        self.nodes.len() - self.needed
    }

    /// Sends the request to all nodes, each with its own deadline.
    pub(crate) fn ask<R, A>(
        &self,
        request: R,
        by: Moment,
        late: Arc<dyn Late<A>>,
        operation: Operation<R, A>,
    ) -> Round<A>
    where
        R: Send + Sync + 'static,
        A: Send + 'static,
    {
        self.ask_some(&Arc::new(request), by, late, operation, |_| true)
    }

    /// Sends the request to the selected nodes.
    pub(crate) fn ask_some<R, A>(
        &self,
        request: &Arc<R>,
        by: Moment,
        late: Arc<dyn Late<A>>,
        operation: Operation<R, A>,
        asked: impl Fn(usize) -> bool,
    ) -> Round<A>
    where
        R: Send + Sync + 'static,
        A: Send + 'static,
    {
        let by = self.node_by(self.clock.now(), by);
        self.round(request, by, late, operation, asked)
    }

    /// Connects to all nodes. That takes several round trips, so the node timeout does not apply.
    pub(crate) fn connect(&self, by: Moment, late: Arc<dyn Late<()>>) -> Round<()> {
        self.round(&Arc::new(()), by, late, |store, _, by| store.connect(by), |_| true)
    }

    /// Sends the request to the selected nodes, which may all take until `by`.
    pub(crate) fn round<R: Send + Sync + 'static, A: Send + 'static>(
        &self,
        request: &Arc<R>,
        by: Moment,
        late: Arc<dyn Late<A>>,
        operation: Operation<R, A>,
        asked: impl Fn(usize) -> bool,
    ) -> Round<A> {
        let calls = self.nodes.iter().enumerate().map(|(index, node)| {
            if !asked(index) {
                return None;
            }
            let call = call(Arc::clone(node), Arc::clone(request), by, operation);
            Some(Box::pin(call) as BoxFuture<'static, NodeResult<A>>)
        });
        Round::new(calls, late)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Marks the quorum as closed, waits for background releases and closes the nodes.
    pub(crate) async fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let _in_time = self.clock.timeout(FLUSH_WITHIN, self.pending_releases.closed()).await;
        let _in_time = self.clock.timeout(self.node_timeout.least, self.sweeper.drained()).await;

        for node in &self.nodes {
            node.store.close().await;
        }
    }
}

async fn call<R, A>(
    node: Arc<Node>,
    request: Arc<R>,
    by: Moment,
    operation: Operation<R, A>,
) -> NodeResult<A> {
    node.ask(operation(&*node.store, &request, by)).await
}

/// Returns the clock by which the quorum measures time.
fn common_clock(stores: &[Arc<dyn Store>]) -> Clock {
    // The builder refuses an empty list and different kinds of clocks.
    let clock = stores.first().map_or(Clock::Boottime, |store| store.clock());
    let Clock::Tokio(first) = &clock else { return clock };

    // The quorum can follow a paused runtime only if all its nodes do.
    let is_shared =
        stores.iter().all(|store| matches!(store.clock(), Clock::Tokio(own) if own.is_same(first)));
    if is_shared { clock } else { Clock::Monotonic }
}

/// Returns the capabilities common to all nodes, except those that need a single store: queues,
/// bindings and store time. Wakeups need only a majority; see [`Listeners`].
fn capabilities(stores: &[Arc<dyn Store>], needed: usize, max_ttl: Ttl) -> Capabilities {
    let each = || stores.iter().map(|store| store.capabilities());
    let dialect = each().next().map_or("native", |can| can.dialect);
    let mut can = Capabilities::full(dialect);

    can.fencing = each().all(|can| can.fencing && can.writes_fences);
    can.writes_fences = can.fencing;
    can.metadata = each().all(|can| can.metadata);
    can.whole_values = each().all(|can| can.whole_values);
    // Undoing a lost ballot relies on a value that no other ballot writes.
    can.chosen_tokens = each().all(|can| can.chosen_tokens && !can.whole_values);
    can.remembers_tokens = each().all(|can| can.remembers_tokens);
    can.conditional = each().all(|can| can.conditional);
    can.revoke = each().all(|can| can.revoke);
    can.modes.owned = each().all(|can| can.modes.owned);

    // A waiter sleeps until it is notified, so every holder must publish its release. Redisson's
    // fair lock is left out because each node would queue the waiters in a different order.
    let publishes = matches!(dialect, "redisson" | "redisson-fenced" | "redisson-rw");
    let notifies = |can: &Capabilities| can.wakeups && (can.hints == Hints::None || publishes);
    can.wakeups = each().filter(notifies).count() >= needed;

    can.store_time = false;
    can.acknowledgement = each().map(|can| can.acknowledgement).max().unwrap_or_default();
    can.max_names = each().map(|can| can.max_names).min().unwrap_or(1);

    // A node's restart guard can have a lower maximum, which matters if the majority needs it.
    let is_accepted = |ttl: &Ttl| each().filter(|can| can.max_ttl >= *ttl).count() >= needed;
    let of_majority = each().map(|can| can.max_ttl).filter(is_accepted).max();
    can.max_ttl = of_majority.unwrap_or(max_ttl).min(max_ttl);
    can
}

/// Names a quorum by its nodes.
fn list(nodes: &[Arc<Node>], name: impl Fn(&Node) -> String) -> String {
    let names: Vec<_> = nodes.iter().map(|node| name(node)).collect();
    format!("quorum({}: {})", nodes.len(), names.join(", "))
}

impl fmt::Display for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display)
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quorum")
            .field("nodes", &self.nodes)
            .field("needed", &self.needed)
            .field("node_timeout", &self.node_timeout.least)
            .field("max_ttl", &self.max_ttl)
            .field("sweeping", &self.sweeper.len())
            .field("subscriptions", &self.listeners.len())
            .field("closed", &self.is_closed())
            .finish()
    }
}
