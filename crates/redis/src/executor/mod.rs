//! Helpers shared by all dialects for building keys, calling scripts and reporting errors.

pub(crate) mod acknowledge;
pub(crate) mod detect;
pub(crate) mod fence_key;
mod invalid_key;
pub(crate) mod notifications;
mod queue_hints;
pub(crate) mod scan;

use std::sync::{
    OnceLock,
    atomic::{AtomicBool, Ordering},
};

use fencelock_core::{LockName, Moment, Names, Released, RenewRequest, Renewed};
use fencelock_store::{Clock, Reply, StoreError, StoreErrorKind, StoreResult, fork::Lazy};

use self::{fence_key::FenceKey, notifications::Notifications, queue_hints::QueueHints};
use crate::{
    config::url::RedisUrl,
    connection::Response,
    error::{self, Failure},
    keys::{KeyMapping, slot::slot_of},
    protocol::{acl, reply::DecodeError, request::Request, route::Route, script::Script},
    topology::{Topology, cluster::fan_out},
};

/// The servers and key mapping of a store, passed to each operation.
#[derive(Debug)]
pub(crate) struct Executor {
    pub(crate) connections: Topology,
    pub(crate) keys: KeyMapping,
    /// The key pattern for fencing counters, if the dialect makes it configurable.
    pub(crate) fence_key: Option<FenceKey>,
    /// The URL for the dedicated connections that block on signal lists.
    pub(crate) blocking_url: Option<RedisUrl>,
    pub(crate) clock: Clock,
    pub(crate) queue_hints: QueueHints,
    pub(crate) notifications: Notifications,
    /// Set while the client logs in as a user whose permission to release locks is unknown. A bare
    /// `SET` cannot check that, so the plain dialects acquire by script until one has succeeded.
    pub(crate) acl_unchecked: AtomicBool,
    /// Set once the server has replied `CROSSSLOT`, as an endpoint in front of shards does.
    pub(crate) saw_cross_slot: AtomicBool,
}

/// The leases to renew.
#[derive(Debug)]
pub(crate) struct Batch<'b> {
    whole: &'b [RenewRequest],
    /// The leases of each slot, filled in if the store is sharded.
    parts: OnceLock<Vec<Vec<RenewRequest>>>,
}

impl<'b> Batch<'b> {
    pub(crate) fn new(whole: &'b [RenewRequest]) -> Self {
        Self { whole, parts: OnceLock::new() }
    }
}

impl Executor {
    /// Limits a script call to about 0.5 ms, during which the server blocks other clients.
    const KEYS_MAX: usize = 256;

    pub(crate) fn new(connections: Topology, keys: KeyMapping) -> Self {
        Self {
            connections,
            keys,
            fence_key: None,
            blocking_url: None,
            clock: Clock::Boottime,
            queue_hints: QueueHints::default(),
            notifications: Notifications::default(),
            acl_unchecked: AtomicBool::new(false),
            saw_cross_slot: AtomicBool::new(false),
        }
    }

    /// Builds a script call with these names as keys. `count` and `bytes` are capacity hints for
    /// the arguments.
    pub(crate) fn script(
        &self,
        script: &'static Lazy<Script>,
        names: &Names,
        count: usize,
        bytes: usize,
    ) -> Request {
        self.script_on(script, names.iter(), count, bytes)
    }

    /// Like [`Self::script`], for any sequence of names.
    pub(crate) fn script_on<'n>(
        &self,
        script: &'static Lazy<Script>,
        names: impl Iterator<Item = &'n LockName> + Clone,
        count: usize,
        bytes: usize,
    ) -> Request {
        const KEY_OVERHEAD_BYTES: usize = 24;

        let mut keys = 0;
        let mut key_bytes = 0;
        for name in names.clone() {
            keys += 1;
            key_bytes += name.as_bytes().len() + KEY_OVERHEAD_BYTES;
        }
        let sizes = (keys + count, key_bytes + bytes);
        let mut request = Request::script(script, keys, sizes);

        let mut key = Vec::new();
        let is_cluster = self.connections.is_cluster();
        let first = names.clone().next();
        for name in names {
            self.keys.write(name, &mut key);
            request.arg(&key);
            if is_cluster && let Some(first) = first {
                request.route.with(first, name, slot_of(&key));
            }
        }
        request
    }

    /// Returns a name's key.
    pub(crate) fn key(&self, name: &LockName) -> Vec<u8> {
        let mut key = Vec::new();
        self.keys.write(name, &mut key);
        key
    }

    /// Returns the route for a name.
    pub(crate) fn route(&self, name: &LockName) -> Route {
        self.slot(name).map_or(Route::Any, Route::Slot)
    }

    /// Returns the route for a key.
    pub(crate) fn route_of_key(&self, key: &[u8]) -> Route {
        if self.connections.is_cluster() { Route::Slot(slot_of(key)) } else { Route::Any }
    }

    /// Returns a name's slot, or `None` outside a cluster.
    pub(crate) fn slot(&self, name: &LockName) -> Option<u16> {
        if self.connections.is_cluster() { Some(slot_of(&self.key(name))) } else { None }
    }

    /// Returns the script argument with a name's channel prefix.
    pub(crate) fn channels(&self, name: &LockName) -> Vec<u8> {
        self.keys.channels(self.slot(name))
    }

    /// Returns whether a request is known to be limited to the keys of one slot.
    pub(crate) fn is_sharded(&self) -> bool {
        self.connections.is_cluster() || self.saw_cross_slot.load(Ordering::Relaxed)
    }

    /// Groups the indices of names by slot. Returns `None` without shards or without names.
    pub(crate) fn by_slot<'n>(
        &self,
        names: impl ExactSizeIterator<Item = &'n LockName>,
    ) -> Option<Vec<Vec<usize>>> {
        if !self.is_sharded() || names.len() == 0 {
            return None;
        }
        let slots = names.map(|name| slot_of(&self.key(name)));
        Some(fan_out::by_slot(slots))
    }

    /// Executes one request before the deadline `by`.
    pub(crate) async fn execute(
        &self,
        request: &mut Request,
        by: Moment,
    ) -> Result<Response, StoreError> {
        let error = match self.connections.execute(request, &self.keys, &self.clock, by).await {
            Ok(response) => return Ok(response),
            Err(error) => error,
        };

        if error.kind() == StoreErrorKind::CrossSlot {
            self.saw_cross_slot.store(true, Ordering::Relaxed);
        }
        Err(Box::pin(invalid_key::explain(self, request, error, by)).await)
    }

    /// Works like [`Self::execute`], for a request that asks for a new lease.
    pub(crate) fn acquire(
        &self,
        request: &mut Request,
        by: Moment,
    ) -> impl Future<Output = Result<Response, StoreError>> {
        request.is_acquire = true;
        request.may_grant = true;
        self.execute(request, by)
    }

    /// Renews a batch in chunks with a limited number of keys.
    pub(crate) async fn renew_in_chunks<'b, F>(
        &self,
        batch: &'b Batch<'b>,
        by: Moment,
        step: impl Fn(&'b [RenewRequest]) -> F,
    ) -> StoreResult<Vec<Renewed>>
    where
        F: Future<Output = StoreResult<Vec<Renewed>>>,
    {
        self.connections.check_open()?;
        if batch.whole.len() > RenewRequest::MAX_BATCH {
            return Err(StoreError::unsupported("too many leases in one renewal batch"));
        }
        if batch.whole.is_empty() && self.clock.now() < by {
            return Ok(Reply::new(Vec::new()));
        }

        if let Topology::One(server) = &self.connections {
            // A lease may not outlast the pause between reconnections.
            server.forget_replica();
        }

        let whole = batch.whole;
        if !self.is_sharded() || whole.is_empty() {
            match Self::steps(whole, &step).await {
                Err(error) if error.kind() == StoreErrorKind::CrossSlot => {}
                result => return result,
            }
        }

        let slots = whole.iter().map(|lease| slot_of(&self.key(lease.names.first())));
        let groups = fan_out::by_slot(slots);
        let parts = batch.parts.get_or_init(|| {
            let mut parts = Vec::with_capacity(groups.len());
            for group in &groups {
                parts.push(group.iter().map(|index| whole[*index].clone()).collect());
            }
            parts
        });

        fan_out::gather(&groups, Some(&Renewed::Unknown), |number| {
            Self::steps(&parts[number], &step)
        })
        .await
    }

    /// Renews the chunks of one slot or server in sequence.
    async fn steps<'b, F>(
        batch: &'b [RenewRequest],
        step: impl Fn(&'b [RenewRequest]) -> F,
    ) -> StoreResult<Vec<Renewed>>
    where
        F: Future<Output = StoreResult<Vec<Renewed>>>,
    {
        let (part, mut rest) = batch.split_at(Self::chunk_length(batch));
        let mut reply = step(part).await?;

        while !rest.is_empty() {
            let (part, after) = rest.split_at(Self::chunk_length(rest));
            rest = after;
            match step(part).await {
                Ok(next) => {
                    reply.answer.extend(next.answer);
                    reply.at = next.at;
                    reply.incarnation = next.incarnation;
                    reply.started = next.started;
                    reply.replicated = next.replicated;
                }
                // Keep the results of the earlier chunks.
                Err(_) => reply.answer.extend(part.iter().map(|_| Renewed::Unknown)),
            }
        }
        Ok(reply)
    }

    /// Returns the length of the next chunk: at least one lease, however many names it has.
    fn chunk_length(batch: &[RenewRequest]) -> usize {
        let mut keys = 0;
        for (index, request) in batch.iter().enumerate() {
            keys += request.names.len();
            if keys > Self::KEYS_MAX {
                return index.max(1);
            }
        }
        batch.len()
    }

    /// Finalises a release. If an earlier copy may have freed the lock, only `Held` is certain.
    pub(crate) fn settle_release(
        &self,
        reply: Reply<Released>,
        resent: bool,
    ) -> StoreResult<Released> {
        if resent && reply.answer != Released::Held {
            return Err(StoreError::unknown(format!(
                "the connection to {} was lost during the release; the lock is no longer held, \
                 but it may have been lost before the release",
                self.connections.at()
            )));
        }
        Ok(reply)
    }

    /// Builds the error for a reply that cannot be decoded.
    pub(crate) fn decode_error(&self, invalid: DecodeError) -> StoreError {
        error::decode_error(self.connections.at(), invalid.0).into()
    }

    /// Classifies a server error embedded in a script's reply, and disconnects from a replica.
    pub(crate) fn embedded_error(&self, text: &str) -> Failure {
        let (code, rest) = text.split_once(' ').unwrap_or((text, ""));
        let failure = error::from_server(code, rest, self.connections.at());
        if failure.retire {
            self.connections.disconnect();
        }
        failure
    }

    /// Converts an error embedded in the reply to `failed`, naming any missing permission.
    pub(crate) async fn explain_embedded_error(
        &self,
        failed: &Request,
        description: &str,
        by: Moment,
    ) -> StoreError {
        let failure = self.embedded_error(description);
        let Some(mut request) = failed.permission_check(&failure) else {
            return invalid_key::explain(self, failed, failure.into(), by).await;
        };

        match self.execute(&mut request, by).await {
            Ok(response) => acl::named(failure, &response.value, self.connections.at()).into(),
            Err(_) => failure.into(),
        }
    }
}
