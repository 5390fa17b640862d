//! Dispatches requests to a single server or a cluster.

pub(crate) mod cluster;
#[cfg(any(test, fuzzing))]
pub(crate) mod scripted;

use std::{collections::BTreeMap, sync::Arc};

use fencelock_core::{ListenerId, Moment};
use fencelock_store::{Clock, Failovers, Outcome, StoreError, StoreErrorKind, rt};

use self::cluster::{Cluster, Listener};
use crate::{
    config::url::{Acknowledge, Endpoint, RedisUrl},
    connection::{
        ChannelGuard, ChannelKind, CompareAndDelete, Needs, Pool, Response, Subscriber,
        restart_guard::RestartGuard,
    },
    keys::KeyMapping,
    protocol::{
        request::Request,
        route::{Address, Route},
    },
};

/// The servers of a store.
#[derive(Debug)]
pub(crate) enum Topology {
    One(Pool),
    Cluster(Cluster),
}

/// Ends a subscription on drop.
pub(crate) enum Listening {
    One { _subscription: ChannelGuard },
    Cluster { _listener: Listener },
}

impl Topology {
    pub(crate) fn new(
        url: &RedisUrl,
        guard: Option<RestartGuard>,
        needs: &Needs,
    ) -> Result<Self, StoreError> {
        let Endpoint::Cluster(seeds) = &url.endpoint else {
            return Pool::new(url, guard, needs).map(Self::One);
        };

        let not_built = |what| Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, what));
        // The marker would be in one slot, but each node restarts independently.
        if guard.is_some() {
            return not_built(
                "a Redis cluster does not support the restart guard, so it cannot be part of a \
                 quorum",
            );
        }
        let is_strict =
            matches!(url.acknowledge.level, Acknowledge::Replicas(1..) | Acknowledge::Disk { .. });
        if is_strict {
            return not_built(
                "a Redis cluster supports neither replicas=N nor fsync=yes; remove them from the \
                 URL, and each grant waits for its primary's online replicas",
            );
        }

        Cluster::new(url, seeds, needs).map(Self::Cluster)
    }

    /// Returns separate connections to the same servers, for commands that block all later ones.
    pub(crate) fn for_blocking_commands(&self) -> Result<Self, StoreError> {
        match self {
            Self::One(one) => one.for_blocking_commands().map(Self::One),
            Self::Cluster(cluster) => Ok(Self::Cluster(cluster.for_blocking_commands())),
        }
    }

    /// The restart guard, if one is configured.
    pub(crate) fn guard(&self) -> Option<&RestartGuard> {
        match self {
            Self::One(one) => one.guard(),
            Self::Cluster(_) => None,
        }
    }

    /// Abandons all connections because they lead to the wrong server. The next call reconnects.
    pub(crate) fn disconnect(&self) {
        match self {
            Self::One(one) => one.disconnect(),
            // A demoted cluster node redirects before a script starts.
            Self::Cluster(_) => {}
        }
    }

    pub(crate) fn failovers(&self) -> &Arc<Failovers> {
        match self {
            Self::One(one) => one.failovers(),
            Self::Cluster(cluster) => cluster.failovers(),
        }
    }

    pub(crate) const fn is_cluster(&self) -> bool {
        matches!(self, Self::Cluster(_))
    }

    /// The store's name in messages.
    pub(crate) fn at(&self) -> &str {
        match self {
            Self::One(one) => one.at(),
            Self::Cluster(cluster) => cluster.at(),
        }
    }

    /// Returns the server's compare-and-delete support, or `None` on a cluster, whose nodes may
    /// differ.
    pub(crate) fn compare_and_delete(&self) -> Option<&CompareAndDelete> {
        match self {
            Self::One(one) => Some(one.compare_and_delete()),
            Self::Cluster(_) => None,
        }
    }

    /// Fails if the store is closed.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        match self {
            Self::One(one) => one.check_open(),
            Self::Cluster(cluster) => cluster.check_open(),
        }
    }

    /// Closes all connections. Those still in use close when their calls end.
    pub(crate) fn close(&self) {
        match self {
            Self::One(one) => one.close(),
            Self::Cluster(cluster) => cluster.close(),
        }
    }

    /// Executes one request before the deadline `by`, after subscribing its listener if necessary.
    pub(crate) async fn execute(
        &self,
        request: &mut Request,
        keys: &KeyMapping,
        clock: &Clock,
        by: Moment,
    ) -> Result<Response, StoreError> {
        #[cfg(any(test, fuzzing))]
        if let Some(result) = scripted::next() {
            return result;
        }

        if let Self::Cluster(cluster) = self
            && let (Some(listener), Route::Slot(slot)) = (request.listener, &request.route)
        {
            Box::pin(cluster.ensure_subscribed(keys, listener, *slot, clock, by)).await;
        }
        self.send(request, clock, by).await
    }

    /// Executes one request before the deadline `by`.
    pub(crate) async fn send(
        &self,
        request: &mut Request,
        clock: &Clock,
        by: Moment,
    ) -> Result<Response, StoreError> {
        match self {
            Self::One(one) => one.execute(request, clock, by).await.map_err(StoreError::from),
            Self::Cluster(cluster) => Box::pin(cluster.execute(request, clock, by)).await,
        }
    }

    /// Returns a cluster's current primaries, keyed by their lowest slot.
    pub(crate) async fn primaries(
        &self,
        clock: &Clock,
        by: Moment,
    ) -> Result<BTreeMap<u16, Address>, StoreError> {
        match self {
            Self::One(_) => Ok(BTreeMap::new()),
            Self::Cluster(cluster) => Box::pin(cluster.primaries(clock, by)).await,
        }
    }

    /// Subscribes to another library's channel. A cluster uses the route's primary, which receives
    /// both broadcast messages and those of its slots.
    pub(crate) async fn subscribe_external(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        route: &Route,
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, StoreError> {
        match self {
            Self::One(one) => one
                .subscribe_external(kind, channel, subscriber, clock, by)
                .await
                .map_err(StoreError::from),
            Self::Cluster(cluster) => {
                cluster.subscribe_external((kind, channel), route, subscriber, clock, by).await
            }
        }
    }

    /// Creates a listener for native wakeups.
    pub(crate) async fn listen(
        &self,
        keys: &KeyMapping,
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<(ListenerId, Listening), StoreError> {
        match self {
            Self::One(one) => {
                let id = rt::fresh_listener();
                let channel = keys.channel(None, id);
                let subscription =
                    one.listen(ChannelKind::Usual, &channel, subscriber, clock, by).await?;
                Ok((id, Listening::One { _subscription: subscription }))
            }
            Self::Cluster(cluster) => {
                let listener = cluster.listen(keys, subscriber, clock, by).await?;
                Ok((listener.id, Listening::Cluster { _listener: listener }))
            }
        }
    }
}
