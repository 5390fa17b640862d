//! Combines one subscription per node into a single subscription for the client.
//!
//! A ballot queues on each node with that node's listener, and all wakeups go to the client's sink.
//! If one node's subscription breaks, the combined one does too, and the client subscribes again.
//!
//! A turn is forwarded twice: for the first node, and when a majority has reported it. No other
//! waiter can reach that majority before this one has finished, so there is no need to back off.
//!
//! A majority must subscribe, so that it overlaps with any holder's nodes. Otherwise the client
//! polls. A node that was down at the start sends no hints until the next subscription.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_core::{ListenerId, Moment, Token, Wakeup};
use fencelock_store::{
    BoxFuture, Outcome, Reply, StoreError, Subscription, WakeupSink,
    rt::{self, IgnorePoison},
};

use crate::{
    node::Node,
    quorum::Quorum,
    requests::{
        listeners::Listeners,
        round::{Ignored, NodeResult, Round},
    },
    voting::tally::{answered, failed, no_quorum},
};

/// Subscribes on all nodes, and returns once a majority has confirmed. The others join later.
pub(crate) async fn listen(
    quorum: &Quorum,
    sink: Arc<dyn WakeupSink>,
    by: Moment,
) -> Result<Subscription, StoreError> {
    let now = quorum.begin(by)?;
    if !quorum.can.wakeups {
        return Err(StoreError::unsupported("too few nodes of the quorum support notifications"));
    }

    let subscriber = Arc::new(Subscriber::new(quorum, sink));
    let end = End(Arc::clone(&subscriber));
    let by = quorum.node_by(now, by);
    let calls = quorum.nodes.iter().enumerate().map(|(index, node)| {
        let call = listen_at(Arc::clone(node), index, Arc::clone(&subscriber), by);
        Some(Box::pin(call) as BoxFuture<'static, NodeResult<()>>)
    });
    let mut round = Round::new(calls, Arc::new(Ignored));

    let enough = |results: &[_]| answered(results) >= quorum.needed;
    round.until(|results| enough(results) || failed(results) > quorum.spare()).await;
    if !enough(round.results()) {
        return Err(no_quorum(quorum, round.results(), Outcome::NotDone, |()| "listening"));
    }
    if subscriber.is_over() {
        // It broke before the caller could receive it.
        return Err(StoreError::unavailable("a node closed the subscription"));
    }

    Ok(Subscription::new(subscriber.listener, end))
}

async fn listen_at(
    node: Arc<Node>,
    index: usize,
    subscriber: Arc<Subscriber>,
    by: Moment,
) -> NodeResult<()> {
    let sink = Arc::new(AtNode { subscriber: Arc::clone(&subscriber), node: index });
    let subscription = node.store.listen(sink, by).await?;
    subscriber.keep(index, subscription);
    Ok(Reply::new(()))
}

/// Receives the wakeups of one node.
struct AtNode {
    subscriber: Arc<Subscriber>,
    node: usize,
}

impl WakeupSink for AtNode {
    fn wake(&self, wakeup: Wakeup) {
        let subscriber = &self.subscriber;
        let should_forward = match wakeup {
            Wakeup::Turn(token) => subscriber.should_forward(token, self.node),
            // A hand-off from one node is not a lease. Barging entries never receive one.
            Wakeup::Granted(_) => false,
            _ => true,
        };

        if should_forward && !subscriber.is_over() {
            subscriber.sink.wake(wakeup);
        }
    }

    fn broken(&self) {
        let was_active = self.subscriber.end();
        if was_active {
            self.subscriber.sink.broken();
        }
    }
}

/// Forwards the nodes' wakeups to the client.
struct Subscriber {
    listener: ListenerId,
    listeners: Arc<Listeners>,
    sink: Arc<dyn WakeupSink>,
    needed: usize,
    /// For each token, a bit set of the nodes that have reported its turn.
    turns: Mutex<HashMap<Token, u16>>,
    subscriptions: Mutex<Vec<Subscription>>,
    /// Whether a node's subscription broke, or the client unsubscribed.
    is_over: AtomicBool,
}

impl Subscriber {
    fn new(quorum: &Quorum, sink: Arc<dyn WakeupSink>) -> Self {
        let listener = rt::fresh_listener();
        let listeners = Arc::clone(&quorum.listeners);
        listeners.at_nodes().insert(listener, vec![None; quorum.nodes.len()]);

        Self {
            listener,
            listeners,
            sink,
            needed: quorum.needed,
            turns: Mutex::default(),
            subscriptions: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    /// Each notified ballot leaves an entry. Discarding entries only delays a waiter.
    const MOST_TURNS: usize = 1_000;

    /// Records that `node` reported this token's turn, and returns whether to forward it.
    fn should_forward(&self, token: Token, node: usize) -> bool {
        let mut turns = self.turns.lock().ignore_poison();
        if turns.len() >= Self::MOST_TURNS {
            turns.clear();
        }

        let nodes = turns.entry(token).or_default();
        let before = nodes.count_ones();
        // The builder limits the number of nodes to the number of bits.
        *nodes |= 1 << node;
        let after = nodes.count_ones();
        if after == before {
            return false;
        }

        let is_first = before == 0;
        let completes_majority = usize::try_from(after) == Ok(self.needed);
        is_first || completes_majority
    }

    /// Keeps a node's subscription, unless the combined one has ended.
    fn keep(&self, node: usize, subscription: Subscription) {
        let mut subscriptions = self.subscriptions();
        // Check under the lock that `End` takes to remove the subscriptions.
        if self.is_over() {
            drop(subscriptions);
            return;
        }

        if let Some(at_nodes) = self.listeners.at_nodes().get_mut(&self.listener) {
            at_nodes[node] = Some(subscription.listener);
        }
        subscriptions.push(subscription);
    }

    fn subscriptions(&self) -> MutexGuard<'_, Vec<Subscription>> {
        // No critical section can panic partway through an update.
        self.subscriptions.lock().ignore_poison()
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Ends the subscription. Returns `true` for the first call.
    fn end(&self) -> bool {
        let was_over = self.is_over.swap(true, Ordering::AcqRel);
        self.listeners.at_nodes().remove(&self.listener);
        !was_over
    }
}

/// Ends the subscriptions on drop.
struct End(Arc<Subscriber>);

impl Drop for End {
    fn drop(&mut self) {
        self.0.end();
        let subscriptions = std::mem::take(&mut *self.0.subscriptions());
        // Dropping calls into the nodes, so it must happen outside the lock.
        drop(subscriptions);
    }
}
