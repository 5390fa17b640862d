//! Maintains one multiplexed connection per runtime, opened lazily and reopened after a failure.
//!
//! A connection cannot outlive the runtime that drives it, so each runtime has its own manager.
//! Connecting runs in a separate task, with a pause after each failure, so a caller that times out
//! or cancels neither aborts nor duplicates the attempt. Callers queue and submit one at a time,
//! which preserves their first-poll order.
//!
//! One unanswered call makes a connection suspect; a second one or end of stream closes it. A
//! closed connection is replaced transparently before the next request. RESP3 lets push messages
//! and replies share a connection.

mod admission;
mod backoff;
mod compare_and_delete;
mod connect_queue;
mod demoted;
mod dns;
mod eval;
mod handshake;
mod manager;
mod pipeline;
mod probe;
mod replica;
mod response;
pub(crate) mod restart_guard;
mod router;
mod sentinels;
mod server_info;
mod session;
mod setup;
mod stream;
mod subscribers;
mod upkeep;

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{Clock, Failovers, Outcome, StoreError, StoreErrorKind, rt};
use redis::Value;

pub(crate) use self::{
    compare_and_delete::CompareAndDelete,
    connect_queue::ConnectQueue,
    manager::{Call, Received},
    probe::Probe,
    response::{NoResponse, Response},
    server_info::ServerInfo,
    subscribers::{ChannelGuard, ChannelKind, Subscriber},
};
use self::{
    manager::{ConnectionManager, Prepared},
    restart_guard::RestartGuard,
    router::Router,
};
use crate::{
    config::url::{Endpoint, RedisUrl},
    error::{self, Broken, Failure},
    notice,
    protocol::{
        command::Command,
        request::{Admission, Order, Request, Resend},
        script::{EvalSupport, Script},
    },
};

/// All connections to one server of a store.
pub(crate) struct Pool {
    managers: Mutex<Vec<(rt::RuntimeId, Arc<ConnectionManager>)>>,
    target: Arc<Target>,
    closed: AtomicBool,
}

/// A server's role in the deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The server, or its promoted replica, stores all locks.
    Standalone,
    /// The server stores the locks of some slots.
    ClusterNode,
}

/// The settings and state shared by all connections to a server.
pub(crate) struct Target {
    url: RedisUrl,
    router: Arc<Router>,
    /// The endpoint of the latest connection attempt.
    dialled: Mutex<Endpoint>,
    role: Role,
    /// The server's name in messages.
    pub(crate) at: String,
    /// The scripts that each handshake looks for in the server's cache.
    scripts: Vec<&'static Script>,
    /// Which script commands the server allows.
    allowed: EvalSupport,
    compare_and_delete: Arc<CompareAndDelete>,
    /// The restart guard, if one is configured.
    guard: Option<RestartGuard>,
}

impl Target {
    fn dialled(&self) -> MutexGuard<'_, Endpoint> {
        self.dialled.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Explains a timeout if the server's address or the credentials are still unknown.
    fn missing_prerequisite(&self) -> Option<StoreError> {
        let dialled = self.dialled().clone();
        // One Sentinel with an address is enough to proceed.
        let is_needless = matches!(dialled, Endpoint::Sentinels(_)) && self.router.has_reports();
        let unresolved = dns::unresolved(&dialled, &self.url.network).filter(|_| !is_needless);
        let (step, is_starting) = match unresolved {
            Some((host, is_starting)) => (format!("the DNS lookup of {host}"), is_starting),
            None => {
                let lookup = self.url.provider.as_ref()?.lookup();
                lookup.is_starting().then(|| ("the credentials provider".to_owned(), true))?
            }
        };
        let message = format!("{} could not be reached in time: {step} has no result yet", self.at);
        let error = StoreError::unavailable(message);
        Some(if is_starting { error.pending() } else { error })
    }

    /// Returns whether a slow first DNS lookup or credentials fetch has only just ended.
    fn has_just_started(&self) -> bool {
        let dialled = self.dialled().clone();
        let hosts = [&self.url.endpoint, &dialled].map(|it| dns::names(it, &self.url.network));
        hosts.into_iter().flatten().any(|(_, lookup)| lookup.has_just_started())
            || self.url.provider.as_ref().is_some_and(|it| it.lookup().has_just_started())
    }
}

impl Pool {
    /// Up to this timeout, a timer that stops during system suspend is precise enough. It equals
    /// the interval at which `Clock::until` rechecks the clock.
    const ONE_TIMER: Duration = Duration::from_secs(1);
    /// The limit on runtimes with their own connection. Beyond it, the oldest is evicted.
    const RUNTIMES_MAX: usize = 256;

    /// Creates the connections to a standalone or Sentinel-managed server.
    pub(crate) fn new(
        url: &RedisUrl,
        guard: Option<RestartGuard>,
        scripts: &[&'static Script],
    ) -> Result<Self, StoreError> {
        Self::to(url, Role::Standalone, guard, scripts)
    }

    /// Creates the connections to one cluster node.
    pub(crate) fn for_cluster_node(
        url: &RedisUrl,
        scripts: &[&'static Script],
    ) -> Result<Self, StoreError> {
        Self::to(url, Role::ClusterNode, None, scripts)
    }

    fn to(
        url: &RedisUrl,
        role: Role,
        guard: Option<RestartGuard>,
        scripts: &[&'static Script],
    ) -> Result<Self, StoreError> {
        let at = url.to_string();
        // Report invalid settings before the first call.
        match &url.endpoint {
            Endpoint::Sentinels(service) => {
                let sentinel = service.url(url, &service.sentinels[0]);
                handshake::check(&sentinel, &sentinel.endpoint, &at)?;
            }
            endpoint => handshake::check(url, endpoint, &at)?,
        }
        Ok(Self {
            managers: Mutex::default(),
            target: Arc::new(Target {
                url: url.clone(),
                router: Arc::new(Router::new(url)),
                dialled: Mutex::new(url.endpoint.clone()),
                role,
                at,
                scripts: scripts.to_vec(),
                allowed: EvalSupport::default(),
                compare_and_delete: Arc::default(),
                guard,
            }),
            closed: AtomicBool::new(false),
        })
    }

    /// The server's name in messages.
    pub(crate) fn at(&self) -> &str {
        &self.target.at
    }

    /// Returns the `request_timeout` of the URL, if it has one.
    pub(crate) fn request_timeout(&self) -> Option<Duration> {
        self.target.url.request_timeout()
    }

    /// Returns the server's compare-and-delete support.
    pub(crate) fn compare_and_delete(&self) -> &CompareAndDelete {
        &self.target.compare_and_delete
    }

    /// The restart guard, if one is configured.
    pub(crate) fn guard(&self) -> Option<&RestartGuard> {
        self.target.guard.as_ref()
    }

    pub(crate) fn failovers(&self) -> &Arc<Failovers> {
        &self.target.router.failovers
    }

    /// Fails if the store is closed.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(error::closed(self.at()).into());
        }
        Ok(())
    }

    /// Abandons all connections because they lead to the wrong server. The next call reconnects.
    pub(crate) fn disconnect(&self) {
        self.target.router.disconnect(None);
    }

    /// Starts the first DNS lookup without connecting. Returns a [pending](StoreError::pending)
    /// error while that or the first credentials fetch is running.
    pub(crate) fn look_up(&self) -> Option<StoreError> {
        let url = &self.target.url;
        dns::names(&url.endpoint, &url.network).for_each(|(_, lookup)| lookup.start());
        self.target.missing_prerequisite().filter(StoreError::is_pending)
    }

    /// Makes this runtime's next attempt open a new connection, even if the last one reached a
    /// replica. The address may since lead to the new primary.
    pub(crate) fn forget_replica(&self) {
        if let Ok(manager) = self.manager() {
            manager.demoted.forget();
        }
    }

    /// Closes all connections. Those still in use close when their calls end.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.target.router.close();
        for (_, manager) in self.managers().drain(..) {
            manager.abandon();
        }
    }

    /// Executes one request before the deadline `by`.
    pub(crate) async fn execute(
        &self,
        request: &mut Request,
        clock: &Clock,
        by: Moment,
    ) -> Result<Response, NoResponse> {
        let left = self.left(clock, by)?;
        let call = Call::new(self.manager()?, &self.target);
        let mut first = None;
        // The fast path sends one request, gets a successful reply and reads the clock once, where
        // `Clock::until` reads it twice. All other paths are boxed to keep this future small.
        let is_short = left <= Self::ONE_TIMER;
        let prepared = if is_short { call.try_prepare(request)? } else { None };
        if let Some(Prepared { session, command, by_text }) = prepared {
            let asking = session.send_until(&command, by);
            drop(command);
            let reply = asking.await;
            if let Err(Broken::Overdue) = reply {
                return Err(call.overdue(clock.now()).into());
            }
            match call.try_complete(&session, request, by_text, reply) {
                Ok(response) => return Ok(response),
                Err(reply) => first = Some(Received { session, by_text, reply }),
            }
        }
        let asked = self.follow(request, &call, first);
        match Box::pin(clock.until(by, asked)).await {
            Some(result) => result.map_err(NoResponse::from),
            None => Err(call.overdue(clock.now()).into()),
        }
    }

    /// Subscribes to a new private channel on this runtime's connection.
    pub(crate) async fn listen(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        self.left(clock, by)?;
        let call = Call::new(self.manager()?, &self.target);
        // Publish first, while the channel has no subscriber. If this user's scripts cannot
        // publish, no wakeup would ever arrive.
        let mut probe = Command::with_capacity(3, 64);
        probe.arg(kind.publish()).arg(channel).arg("");
        let _ = self.subscription_request(&call, probe, clock, by).await?;
        self.subscribe(&call, kind, (channel, subscriber), clock, by).await
    }

    /// Subscribes to another library's channel, without a trial message.
    pub(crate) async fn subscribe_external(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        self.left(clock, by)?;
        let call = Call::new(self.manager()?, &self.target);
        self.subscribe(&call, kind, (channel, subscriber), clock, by).await
    }

    async fn subscribe(
        &self,
        call: &Call<'_>,
        kind: ChannelKind,
        (channel, subscriber): (&[u8], Arc<dyn Subscriber>),
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        let mut command = Command::with_capacity(2, 64);
        command.arg(kind.subscribe()).arg(channel);
        let response = self.subscription_request(call, command, clock, by).await?;
        if !matches!(response.value, Value::Push { .. }) {
            return Err(
                error::decode_error(self.at(), "an invalid subscription confirmation").into()
            );
        }
        let subscription = call.listen(kind, channel, subscriber);
        subscription.ok_or_else(|| error::unreachable(self.at(), "the connection was lost").into())
    }

    /// Sends one step of a subscription. A failure has no effect, because no other client knows the
    /// channel.
    async fn subscription_request(
        &self,
        call: &Call<'_>,
        command: Command,
        clock: &Clock,
        by: Moment,
    ) -> Result<Response, NoResponse> {
        // A quarantined server may publish hand-offs that are not valid grants, so do not subscribe
        // there.
        let mut request = Request::command(command, Resend::Idempotent, Order::Any)
            .admission(Admission::Granting);
        match Box::pin(clock.until(by, self.follow(&mut request, call, None))).await {
            Some(Ok(response)) => Ok(response),
            Some(Err(failure)) => {
                if failure.kind == StoreErrorKind::Denied {
                    notice::once(self.at(), notice::NO_CHANNELS);
                }
                Err(Failure { outcome: Outcome::NotDone, ..failure }.into())
            }
            None => Err(call.overdue(clock.now()).into()),
        }
    }

    /// Executes a request, resending it on a new connection if the server is no longer the primary.
    async fn follow(
        &self,
        request: &mut Request,
        call: &Call<'_>,
        mut first: Option<Received>,
    ) -> Result<Response, Failure> {
        let (mut times, mut resent) = (0, false);
        loop {
            match request.send(call, first.take()).await {
                Ok(response) => {
                    return Ok(Response { resent: response.resent || resent, ..response });
                }
                Err(failure) if self.target.router.follows(&failure, request, times) => {
                    resent |= failure.outcome == Outcome::Unknown;
                    call.was_refused(resent);
                    tracing::debug!(
                        store = self.at(),
                        why = failure.message,
                        "retrying the request"
                    );
                    if times > 0 {
                        rt::sleep(Router::PAUSE).await;
                    }
                    times += 1;
                }
                Err(failure) if resent => {
                    return Err(Failure { outcome: Outcome::Unknown, ..failure });
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Returns the call's remaining time.
    fn left(&self, clock: &Clock, by: Moment) -> Result<Duration, StoreError> {
        self.check_open()?;
        match by.saturating_since(clock.now()) {
            Duration::ZERO => Err(error::overdue(self.at(), false)),
            left => Ok(left),
        }
    }

    /// Returns this runtime's manager, creating it if necessary.
    fn manager(&self) -> Result<Arc<ConnectionManager>, StoreError> {
        let Some(id) = rt::runtime_id() else {
            let message = format!("{} was used outside a tokio runtime", self.at());
            return Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message));
        };
        let mut managers = self.managers();
        if let Some((_, manager)) = managers.iter().find(|(known, _)| *known == id) {
            return Ok(Arc::clone(manager));
        }
        // New runtimes are rare, so this is a cheap time to remove those that have ended.
        managers.retain(|(_, manager)| manager.is_alive());
        if managers.len() >= Self::RUNTIMES_MAX {
            managers.remove(0);
        }
        let manager = Arc::new(ConnectionManager::default());
        managers.push((id, Arc::clone(&manager)));
        Ok(manager)
    }

    fn managers(&self) -> MutexGuard<'_, Vec<(rt::RuntimeId, Arc<ConnectionManager>)>> {
        // No critical section can panic and leave the state inconsistent.
        self.managers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let managers = self.managers().len();
        f.debug_struct("Pool").field("at", &self.at()).field("runtimes", &managers).finish()
    }
}
