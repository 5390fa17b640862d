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
    replica::Replica,
    restart_guard::RestartGuard,
    server_info::ServerInfo,
    session::{Session, once},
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
pub(super) struct ConnectionManager {
    session: Mutex<Option<Arc<Session>>>,
    /// The callers waiting for a connection, in first-poll order.
    queue: ConnectQueue,
    backoff: Mutex<Backoff>,
    pub(super) demoted: Demoted,
}

impl ConnectionManager {
    /// Returns whether the manager is connected or connecting.
    pub(super) fn is_alive(&self) -> bool {
        let attempt = self.backoff().attempt.as_ref().is_some_and(|a| a.has_changed().is_ok());
        self.live().is_some() || attempt
    }

    /// Drops the connection.
    pub(super) fn abandon(&self) {
        self.demoted.forget();
        if let Some(session) = self.slot().take() {
            session.retire();
        }
    }

    fn live(&self) -> Option<Arc<Session>> {
        let mut slot = self.slot();
        // Drop an abandoned connection, so that its subscriptions end.
        let ended = slot.take_if(|session| session.has_ended());
        let live = slot.as_ref().map(Arc::clone);
        drop((slot, ended));
        live
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<Session>>> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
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
        let (manager, target) = (Arc::clone(self), Arc::clone(target));
        // Outside a runtime the sender is dropped, which the receiver reports.
        rt::try_spawn(async move {
            if !pause.is_zero() {
                rt::sleep(pause).await;
            }
            let result = match manager.live().filter(|session| session.needs_check()) {
                Some(idle) => Box::pin(idle.check_or_replace(&target, &manager.demoted)).await,
                None => Session::dial(&target, &manager.demoted).await,
            };
            let session = result.as_ref().ok().map(Arc::clone);
            let mut load_info = session.as_ref().map(|session| Box::pin(session.load_info()));
            // Send `INFO` before any caller can use the connection.
            let info_loaded = match &mut load_info {
                Some(load_info) => once(load_info).await.is_some(),
                None => true,
            };
            manager.settle(&result);
            let result = result.map_err(|failure| target.router.explain(failure));
            // All callers may have been cancelled.
            let _ = sender.send(Some(result));
            if let Some(load_info) = load_info.filter(|_| !info_loaded) {
                load_info.await;
            }
            if let Some(session) = session {
                manager.info_loaded(&session, &target.at);
            }
        });
        receiver
    }

    fn settle(&self, result: &Dialled) {
        let mut backoff = self.backoff();
        backoff.attempt = None;
        match result {
            Ok(session) => *self.slot() = Some(Arc::clone(session)),
            Err(failure) => backoff.failed(failure.clone()),
        }
    }

    /// Warns of an unsafe server. Resets the backoff unless the server is a replica, which would
    /// cause a tight reconnect loop.
    fn info_loaded(&self, session: &Session, at: &str) {
        if session.known_server_info().is_some_and(|server_info| server_info.is_garnet) {
            notice::once(at, notice::GARNET);
        }
        let mut backoff = self.backoff();
        match session.known_server_info().and_then(|server_info| server_info.replica.as_ref()) {
            Some(replica) => backoff.failed(replica.refusal(at)),
            None => backoff.succeeded(),
        }
    }
}

/// Tracks one call's progress, so that a timeout can report whether the request was sent.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    manager: Arc<ConnectionManager>,
    target: &'a Arc<Target>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The connection on which the request awaits its reply.
    session: Option<Arc<Session>>,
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
    pub(super) session: Arc<Session>,
    pub(super) command: Cow<'q, Command>,
    pub(super) by_text: bool,
}

/// The raw result of a request that was sent.
pub(crate) struct Received {
    pub(super) session: Arc<Session>,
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
    pub(super) fn new(manager: Arc<ConnectionManager>, target: &'a Arc<Target>) -> Self {
        Self { manager, target, progress: Mutex::default() }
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
        let session = self.progress().session.clone()?;
        ChannelGuard::new(&session, kind, channel, subscriber)
    }

    /// Abandons all connections, because the last request reached the wrong server.
    pub(crate) fn retire(&self) {
        let session = self.progress().session.clone();
        if let Some(session) = session {
            session.retire();
            self.target.router.disconnect(Some(&session));
        }
    }

    /// Records a rejection. `may_be_done` is set if an earlier copy may have executed.
    pub(super) fn was_refused(&self, may_be_done: bool) {
        let mut progress = self.progress();
        progress.was_sent = may_be_done;
        progress.session = None;
    }

    /// Sends one request and waits for the response.
    ///
    /// An outer error ends the call. An inner error means that the connection broke and the request
    /// may have been sent.
    pub(super) async fn send(&self, request: &mut Request, form: Form) -> Result<Sent, Failure> {
        match self.try_prepare_as(request, form)? {
            Some(Prepared { session, command, by_text }) => {
                let reply = session.send(&command).await;
                drop(command);
                self.receive(&session, request, by_text, reply).await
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
        if !self.manager.queue.is_empty() || request.asking {
            return Ok(None);
        }
        let Some(session) = self.usable(request.order) else { return Ok(None) };
        self.check(&session, request)?;
        if !self.is_admitted(&session, request) {
            return Ok(None);
        }
        self.mark_sent(&session);
        let (command, by_text) = request.on(session.known(), self.allowed(), form);
        Ok(Some(Prepared { session, command, by_text }))
    }

    /// Converts a successful reply into a response. Returns the reply as `Err` if it needs the slow
    /// path.
    pub(super) fn try_complete(
        &self,
        session: &Session,
        request: &Request,
        by_text: bool,
        reply: Result<Value, Broken>,
    ) -> Result<Response, Result<Value, Broken>> {
        match (reply, session.known_server_info()) {
            (Ok(value), Some(server_info))
                if !matches!(value, Value::ServerError(_)) && server_info.is_usable() =>
            {
                session.mark_responsive();
                request.learn(session.known(), by_text, &value);
                Ok(Response::new(value, Arc::clone(server_info), by_text, session))
            }
            (reply, _) => Err(reply),
        }
    }

    /// Sends a request through the queue, connecting first if necessary.
    async fn send_queued(&self, request: &mut Request, form: Form) -> Result<Sent, Failure> {
        let entry = self.manager.queue.enter().await;
        let session = match self.usable(request.order) {
            Some(session) => session,
            None => entry.hold(self.manager.connect(self.target)).await?,
        };
        if session.has_ended() {
            // The new connection ended before the request was sent.
            let failure = error::unreachable(self.at(), "the connection was lost");
            return Err(Failure { retire: true, ..failure });
        }
        self.check(&session, request)?;
        entry.hold(self.admit(&session, request)).await?;
        self.mark_sent(&session);
        let (command, by_text) = request.on(session.known(), self.allowed(), form);
        let asking = match request.asking {
            true => session.send_asking(&command),
            false => session.send(&command),
        };
        // The request is submitted, so the queued callers can follow it.
        entry.open();
        drop(command);
        let reply = asking.await;
        self.receive(&session, request, by_text, reply).await
    }

    fn usable(&self, order: Order) -> Option<Arc<Session>> {
        let session = self.manager.live().filter(|session| !session.needs_check())?;
        let silent =
            order == Order::Any && session.is_suspect() && session.is_silent(rt::boottime_now());
        (!silent).then_some(session)
    }

    /// Fails if the server is known to be unusable for this request.
    fn check(&self, session: &Arc<Session>, request: &Request) -> Result<(), Failure> {
        session.retry_failed_info();
        let is_unusable = |server_info: &&Arc<ServerInfo>| {
            !server_info.is_enough_for(request) && !server_info.may_redirect(request)
        };
        match session
            .known_server_info()
            .filter(is_unusable)
            .and_then(|reported| reported.refusal(self.at()))
        {
            Some(refusal) => {
                if refusal.retire {
                    session.retire();
                }
                Err(refusal)
            }
            None => Ok(()),
        }
    }

    /// Records that the call waits on this connection, although its request is still unsent.
    pub(super) fn wait_on(&self, session: &Arc<Session>) {
        let mut progress = self.progress();
        progress.sent_when_suspect = session.is_suspect();
        progress.session = Some(Arc::clone(session));
    }

    fn mark_sent(&self, session: &Arc<Session>) {
        let mut progress = self.progress();
        progress.sent_when_suspect = session.is_suspect();
        progress.was_sent = true;
        progress.session = Some(Arc::clone(session));
    }

    pub(super) async fn receive(
        &self,
        session: &Arc<Session>,
        request: &Request,
        by_text: bool,
        reply: Result<Value, Broken>,
    ) -> Result<Sent, Failure> {
        match reply {
            Ok(value) => {
                session.mark_responsive();
                request.learn(session.known(), by_text, &value);
                let server_info = session.server_info().await;
                let is_enough = server_info.is_enough_for(request);
                if let Some(replica) = server_info.untrusted_replica(request) {
                    if !is_redirection(&value) {
                        return Err(self.replica_failure(session, replica).await);
                    }
                    return Ok(Ok(Response::new(value, server_info, by_text, session)));
                }
                // An old server may understand a request by chance; it must not hold a lock.
                match server_info.refusal(self.at()).filter(|_| !is_enough) {
                    Some(refusal) if matches!(value, Value::ServerError(_)) => Err(refusal),
                    Some(refusal) => Err(Failure { outcome: Outcome::Unknown, ..refusal }),
                    None => Ok(Ok(Response::new(value, server_info, by_text, session))),
                }
            }
            Err(error) => {
                session.retire();
                tracing::debug!(store = self.at(), %error, "lost the connection to the store");
                Ok(Err(error::from_transport(&error, self.at())))
            }
        }
    }

    /// Builds the failure for any reply from a replica, whose state may be stale.
    async fn replica_failure(&self, session: &Arc<Session>, replica: &Replica) -> Failure {
        // Nothing was written if the server was the same read-only replica before and after.
        let outcome = match session.is_still(replica).await {
            true => Outcome::NotDone,
            false => Outcome::Unknown,
        };
        self.retire();
        Failure { outcome, ..replica.refusal(self.at()) }
    }

    /// Records a timeout on the connection and builds its error.
    pub(super) fn overdue(&self, now: Moment) -> StoreError {
        let progress = self.progress();
        let is_connecting = progress.session.as_ref().is_none_or(|session| session.has_ended());
        if let Some(session) = &progress.session {
            session.unanswered(progress.sent_when_suspect, now);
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
        let recent = self.manager.backoff().recent_failure().filter(|_| is_connecting);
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
