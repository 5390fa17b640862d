//! Manages one runtime's connection: queues callers, spawns the connect task and executes calls.

use std::{
    borrow::Cow,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use fencelock_core::Moment;
use fencelock_store::{Outcome, StoreError, StoreErrorKind, rt};
use redis::Value;

use super::{
    Response, Target,
    backoff::{Backoff, Dialled},
    connect_queue::ConnectQueue,
    demoted::Demoted,
    link::{Link, once},
    replica::Replica,
    restart_guard::RestartGuard,
    server_info::ServerInfo,
    subscribers::{ChannelGuard, ChannelKind, Subscriber},
};
use crate::{
    config::tls,
    error::{self, Broken, Failure},
    notice,
    protocol::{
        command::Command,
        request::{Order, Request},
        script::{EvalSupport, Form},
    },
};

/// The connection of one runtime.
#[derive(Debug, Default)]
pub(super) struct Lane {
    link: Mutex<Option<Arc<Link>>>,
    /// The callers waiting for a connection, in first-poll order.
    queue: ConnectQueue,
    backoff: Mutex<Backoff>,
    pub(super) demoted: Demoted,
}

impl Lane {
    /// Returns whether the lane is connected or connecting.
    pub(super) fn is_alive(&self) -> bool {
        let attempt = self.backoff().attempt.as_ref().is_some_and(|a| a.has_changed().is_ok());
        self.live().is_some() || attempt
    }

    /// Drops the connection.
    pub(super) fn abandon(&self) {
        self.demoted.forget();
        if let Some(link) = self.slot().take() {
            link.retire();
        }
    }

    fn live(&self) -> Option<Arc<Link>> {
        let mut slot = self.slot();
        // Drop an abandoned connection, so that its subscriptions end.
        let ended = slot.take_if(|link| link.has_ended());
        let live = slot.as_ref().map(Arc::clone);
        drop((slot, ended));
        live
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<Link>>> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn backoff(&self) -> MutexGuard<'_, Backoff> {
        self.backoff.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the attempt that runs, or starts one.
    async fn connect(self: &Arc<Self>, target: &Arc<Target>) -> Dialled {
        let mut attempt = self.attempt(target);
        let ended =
            || Err(error::unreachable(&target.at, "the connection's runtime has shut down"));
        match attempt.wait_for(Option::is_some).await {
            Ok(result) => result.clone().unwrap_or_else(ended),
            Err(_) => {
                self.backoff().attempt = None;
                ended()
            }
        }
    }

    fn attempt(
        self: &Arc<Self>,
        target: &Arc<Target>,
    ) -> rt::sync::watch::Receiver<Option<Dialled>> {
        let mut backoff = self.backoff();
        if let Some(attempt) = &backoff.attempt {
            return attempt.clone();
        }
        let (sender, receiver) = rt::sync::watch::channel(None);
        backoff.attempt = Some(receiver.clone());
        let pause = backoff.not_before.saturating_since(rt::boottime_now());
        drop(backoff);
        let (lane, target) = (Arc::clone(self), Arc::clone(target));
        // Outside a runtime the sender is dropped, which the receiver reports.
        rt::try_spawn(async move {
            if !pause.is_zero() {
                rt::sleep(pause).await;
            }
            let result = match lane.live().filter(|link| link.needs_check()) {
                Some(idle) => Box::pin(idle.check_or_replace(&target, &lane.demoted)).await,
                None => Link::dial(&target, &lane.demoted).await,
            };
            let link = result.as_ref().ok().map(Arc::clone);
            let mut load_info = link.as_ref().map(|link| Box::pin(link.load_info()));
            // Send `INFO` before any caller can use the connection.
            let info_loaded = match &mut load_info {
                Some(load_info) => once(load_info).await.is_some(),
                None => true,
            };
            lane.settle(&result);
            let result = result.map_err(|failure| target.router.explain(failure));
            // All callers may have been cancelled.
            let _ = sender.send(Some(result));
            if let Some(load_info) = load_info.filter(|_| !info_loaded) {
                load_info.await;
            }
            if let Some(link) = link {
                lane.info_loaded(&link, &target.at);
            }
        });
        receiver
    }

    fn settle(&self, result: &Dialled) {
        let mut backoff = self.backoff();
        backoff.attempt = None;
        match result {
            Ok(link) => *self.slot() = Some(Arc::clone(link)),
            Err(failure) => backoff.failed(failure.clone()),
        }
    }

    /// Warns of an unsafe server. Resets the backoff unless the server is a replica, which would
    /// cause a tight reconnect loop.
    fn info_loaded(&self, link: &Link, at: &str) {
        if link.known_server_info().is_some_and(|server_info| server_info.is_garnet) {
            notice::once(at, notice::GARNET);
        }
        let mut backoff = self.backoff();
        match link.known_server_info().and_then(|server_info| server_info.replica.as_ref()) {
            Some(replica) => backoff.failed(replica.refusal(at)),
            None => backoff.succeeded(),
        }
    }
}

/// Tracks one call's progress, so that a timeout can report whether the request was sent.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    lane: Arc<Lane>,
    target: &'a Arc<Target>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The connection on which the request awaits its reply.
    link: Option<Arc<Link>>,
    sent_when_suspect: bool,
    was_sent: bool,
}

impl std::fmt::Debug for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.at)
    }
}

/// A command that is ready to send. `by_text` is set if it uses `EVAL`.
pub(super) struct Prepared<'q> {
    pub(super) link: Arc<Link>,
    pub(super) command: Cow<'q, Command>,
    pub(super) by_text: bool,
}

/// The raw result of a request that was sent.
pub(crate) struct Received {
    pub(super) link: Arc<Link>,
    pub(super) by_text: bool,
    pub(super) reply: Result<Value, Broken>,
}

/// The server's response, or the connection's failure.
type Sent = Result<Response, Failure>;

/// Returns whether the reply is `MOVED`. This is reliable even from a replica, and means that
/// nothing was executed.
fn is_redirection(value: &Value) -> bool {
    matches!(value, Value::ServerError(refused) if refused.code() == "MOVED")
}

impl<'a> Call<'a> {
    pub(super) fn new(lane: Arc<Lane>, target: &'a Arc<Target>) -> Self {
        Self { lane, target, progress: Mutex::default() }
    }

    /// The server's name in messages.
    pub(crate) fn at(&self) -> &str {
        &self.target.at
    }

    /// The restart guard, if one is configured.
    pub(super) fn guard(&self) -> Option<&'a RestartGuard> {
        self.target.guard.as_ref()
    }

    /// Which script commands the server allows.
    pub(crate) fn allowed(&self) -> &EvalSupport {
        &self.target.allowed
    }

    /// Registers a subscriber on the connection that just confirmed the subscription.
    pub(super) fn listen(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
    ) -> Option<ChannelGuard> {
        let link = self.progress().link.clone()?;
        ChannelGuard::new(&link, kind, channel, subscriber)
    }

    /// Abandons all connections, because the last request reached the wrong server.
    pub(crate) fn retire(&self) {
        let link = self.progress().link.clone();
        if let Some(link) = link {
            link.retire();
            self.target.router.disconnect(Some(&link));
        }
    }

    /// Records a rejection. `may_be_done` is set if an earlier copy may have executed.
    pub(super) fn was_refused(&self, may_be_done: bool) {
        let mut progress = self.progress();
        progress.was_sent = may_be_done;
        progress.link = None;
    }

    /// Sends one request and waits for the response.
    ///
    /// An outer error ends the call. An inner error means that the connection broke and the request
    /// may have been sent.
    pub(super) async fn send(&self, request: &mut Request, form: Form) -> Result<Sent, Failure> {
        match self.try_prepare_as(request, form)? {
            Some(Prepared { link, command, by_text }) => {
                let reply = link.send(&command).await;
                drop(command);
                self.receive(&link, request, by_text, reply).await
            }
            None => Box::pin(self.send_queued(request, form)).await,
        }
    }

    /// Prepares the request for the fast path, which needs an open connection and an empty queue.
    /// Returns `None` otherwise, and fails if the server is known to be unusable.
    pub(super) fn try_prepare<'q>(
        &self,
        request: &'q mut Request,
    ) -> Result<Option<Prepared<'q>>, Failure> {
        self.try_prepare_as(request, Form::Usual)
    }

    fn try_prepare_as<'q>(
        &self,
        request: &'q mut Request,
        form: Form,
    ) -> Result<Option<Prepared<'q>>, Failure> {
        // Requests that need `ASKING` are rare and take the slow path.
        if !self.lane.queue.is_empty() || request.asking {
            return Ok(None);
        }
        let Some(link) = self.usable(request.order) else { return Ok(None) };
        self.check(&link, request)?;
        if !self.is_admitted(&link, request) {
            return Ok(None);
        }
        self.mark_sent(&link);
        let (command, by_text) = request.on(link.known(), self.allowed(), form);
        Ok(Some(Prepared { link, command, by_text }))
    }

    /// Converts a successful reply into a response. Returns the reply as `Err` if it needs the slow
    /// path.
    pub(super) fn try_complete(
        &self,
        link: &Link,
        request: &Request,
        by_text: bool,
        reply: Result<Value, Broken>,
    ) -> Result<Response, Result<Value, Broken>> {
        match (reply, link.known_server_info()) {
            (Ok(value), Some(server_info))
                if !matches!(value, Value::ServerError(_)) && server_info.is_usable() =>
            {
                link.mark_responsive();
                request.learn(link.known(), by_text, &value);
                Ok(Response::new(value, Arc::clone(server_info), by_text, link))
            }
            (reply, _) => Err(reply),
        }
    }

    /// Sends a request through the queue, connecting first if necessary.
    async fn send_queued(&self, request: &mut Request, form: Form) -> Result<Sent, Failure> {
        let entry = self.lane.queue.enter().await;
        let link = match self.usable(request.order) {
            Some(link) => link,
            None => entry.hold(self.lane.connect(self.target)).await?,
        };
        if link.has_ended() {
            // The new connection ended before the request was sent.
            let failure = error::unreachable(self.at(), "the connection was lost");
            return Err(Failure { retire: true, ..failure });
        }
        self.check(&link, request)?;
        entry.hold(self.admit(&link, request)).await?;
        self.mark_sent(&link);
        let (command, by_text) = request.on(link.known(), self.allowed(), form);
        let asking = match request.asking {
            true => link.send_asking(&command),
            false => link.send(&command),
        };
        // The request is submitted, so the queued callers can follow it.
        entry.open();
        drop(command);
        let reply = asking.await;
        self.receive(&link, request, by_text, reply).await
    }

    fn usable(&self, order: Order) -> Option<Arc<Link>> {
        let link = self.lane.live().filter(|link| !link.needs_check())?;
        let silent = order == Order::Any && link.is_suspect() && link.is_silent(rt::boottime_now());
        (!silent).then_some(link)
    }

    /// Fails if the server is known to be unusable for this request.
    fn check(&self, link: &Arc<Link>, request: &Request) -> Result<(), Failure> {
        link.retry_failed_info();
        let is_unusable = |server_info: &&Arc<ServerInfo>| {
            !server_info.is_enough_for(request) && !server_info.may_redirect(request)
        };
        match link
            .known_server_info()
            .filter(is_unusable)
            .and_then(|reported| reported.refusal(self.at()))
        {
            Some(refusal) => {
                if refusal.retire {
                    link.retire();
                }
                Err(refusal)
            }
            None => Ok(()),
        }
    }

    /// Records that the call waits on this connection, although its request is still unsent.
    pub(super) fn wait_on(&self, link: &Arc<Link>) {
        let mut progress = self.progress();
        progress.sent_when_suspect = link.is_suspect();
        progress.link = Some(Arc::clone(link));
    }

    fn mark_sent(&self, link: &Arc<Link>) {
        let mut progress = self.progress();
        progress.sent_when_suspect = link.is_suspect();
        progress.was_sent = true;
        progress.link = Some(Arc::clone(link));
    }

    pub(super) async fn receive(
        &self,
        link: &Arc<Link>,
        request: &Request,
        by_text: bool,
        reply: Result<Value, Broken>,
    ) -> Result<Sent, Failure> {
        match reply {
            Ok(value) => {
                link.mark_responsive();
                request.learn(link.known(), by_text, &value);
                let server_info = link.server_info().await;
                let is_enough = server_info.is_enough_for(request);
                if let Some(replica) = server_info.untrusted_replica(request) {
                    if !is_redirection(&value) {
                        return Err(self.replica_failure(link, replica).await);
                    }
                    return Ok(Ok(Response::new(value, server_info, by_text, link)));
                }
                // An old server may understand a request by chance; it must not hold a lock.
                match server_info.refusal(self.at()).filter(|_| !is_enough) {
                    Some(refusal) if matches!(value, Value::ServerError(_)) => Err(refusal),
                    Some(refusal) => Err(Failure { outcome: Outcome::Unknown, ..refusal }),
                    None => Ok(Ok(Response::new(value, server_info, by_text, link))),
                }
            }
            Err(error) => {
                link.retire();
                tracing::debug!(store = self.at(), %error, "lost the connection to the store");
                Ok(Err(error::from_transport(&error, self.at())))
            }
        }
    }

    /// Builds the failure for any reply from a replica, whose state may be stale.
    async fn replica_failure(&self, link: &Arc<Link>, replica: &Replica) -> Failure {
        // Nothing was written if the server was the same read-only replica before and after.
        let outcome = match link.is_still(replica).await {
            true => Outcome::NotDone,
            false => Outcome::Unknown,
        };
        self.retire();
        Failure { outcome, ..replica.refusal(self.at()) }
    }

    /// Records a timeout on the connection and builds its error.
    pub(super) fn overdue(&self, now: Moment) -> StoreError {
        let progress = self.progress();
        let is_connecting = progress.link.as_ref().is_none_or(|link| link.has_ended());
        if let Some(link) = &progress.link {
            link.unanswered(progress.sent_when_suspect, now);
        }
        if !progress.was_sent
            && let Some(error) = self.target.missing_prerequisite()
        {
            return error;
        }
        let timeout = match (progress.was_sent, &self.target.url.tls) {
            (false, Some(_)) => tls::overdue(self.at()),
            (was_sent, _) => error::overdue(self.at(), was_sent),
        };
        let recent = self.lane.backoff().recent_failure().filter(|_| is_connecting);
        let failure = recent.unwrap_or_else(|| Failure {
            message: timeout.to_string(),
            ..error::unreachable("", "")
        });
        // The running attempt may still succeed, so even an earlier denial is transient here.
        let (kind, outcome) = (StoreErrorKind::Unavailable, timeout.outcome());
        let error = self.target.router.explain(Failure { kind, outcome, ..failure }).into();
        if self.target.has_just_started() { StoreError::pending(error) } else { error }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
