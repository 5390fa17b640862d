//! Detaches a lease from its guard, and adopts a detached lease.
//!
//! Both may exchange tokens. Like an acquire, an exchange arms a clean-up guard that releases any
//! resulting grant if the future fails or is dropped.

use std::sync::Arc;

use fencelock_core::{
    Binding, ExchangeRequest, Exchanged, Grant, LeaseState, LossReason, Mode, Moment, Names, Proof,
    ReleaseRequest, RenewRequest, Renewed, Token, Ttl, min_validity,
};
use fencelock_store::{Outcome, StoreError, rt};

use super::Guard;
use crate::{
    engine::{Context, InFlight, Job, Outstanding, checked_ttl, loss_reason, release_unconfirmed},
    lease::{Ending, Granted, LeaseCell, LeaseInfo, Policy, Renewal, Source},
    types::{Error, ErrorKind, Failures, Renew, Ticket, metadata},
};

/// Extends a lease to its full TTL, unbinds it from this process and stops tracking it. On an
/// error, dropping the guard releases it.
pub(crate) async fn detach(context: &Arc<Context>, cell: &Arc<LeaseCell>) -> Result<Ticket, Error> {
    if let LeaseState::Lost(reason) = cell.state() {
        return Err(loss_error(context, cell, reason));
    }

    let ttl = cell.cut(cell.ttl());
    // The store may execute the request whatever happens here, so stop local passes.
    cell.local.end_passing();
    // A renewal after the exchange would report a false loss.
    cell.stop_renewing();

    let is_bound = cell.info.binding != Binding::Unbound;
    let ticket = if is_bound {
        // A token that is bound to this process can't outlive it.
        unbind(context, cell, ttl).await?
    } else {
        renew_once(context, cell).await?;
        cell.ticket(ttl)
    };

    // This sends nothing, and stops the guard's `Drop` from releasing.
    let ending = cell.releasing();
    // The thread that ended the lease releases its token, which only an exchange replaces.
    if !is_bound && let Ending::WasLost(reason) = ending {
        return Err(loss_error(context, cell, reason));
    }

    context.keeper.remove(cell);
    Ok(ticket)
}

/// Exchanges the lease's token for one that is bound to no process, and marks it as unattended.
async fn unbind(context: &Arc<Context>, cell: &Arc<LeaseCell>, ttl: Ttl) -> Result<Ticket, Error> {
    let mut request = exchange_request(context, &cell.info.names, cell.info.token, ttl)?;
    request.metadata = cell.info.metadata.clone();
    let to = request.to;

    let mut exchange = Exchange::new(context, request);
    let limit = context.timeouts().for_lease(cell.deadline());
    let grant = match exchange.run(limit).await {
        Ok((grant, _)) => grant,
        Err(Failure::NotHeld(reason)) => {
            context.lose(cell, reason);
            return Err(loss_error(context, cell, cell.loss()));
        }
        Err(Failure::Other(error)) => return Err(error),
    };

    // Best effort: without the mark, a revocation goes unheard, but the lease still expires.
    let mut renewal = RenewRequest::new(cell.info.names.clone(), to, ttl);
    renewal.retain = cell.info.retain;
    renewal.unattended = true;
    let by = context.timeouts().single(Moment::NEVER);
    if let Err(error) = context.renew(&renewal, by).await.result {
        tracing::debug!(lock = %renewal.names, store = %context.display, %error, "failed to mark a lease as unattended");
    }

    let is_kept = exchange.outstanding.take().is_some_and(Outstanding::keep);
    if !is_kept {
        return Err(loss_error(context, cell, LossReason::Closed));
    }

    exchange.disarm();
    Ok(Ticket::new(cell.info.names.clone(), to, ttl, grant.fence.token()))
}

fn loss_error(context: &Context, cell: &LeaseCell, reason: LossReason) -> Error {
    Error::lost(reason, Some(cell.age())).with_lock(&cell.info.names, &context.display)
}

/// Renews the lease for its full TTL and marks it as unattended.
async fn renew_once(context: &Arc<Context>, cell: &Arc<LeaseCell>) -> Result<(), Error> {
    let named = |error: Error| error.with_lock(&cell.info.names, &context.display);
    let mut request = cell.renew_request();
    request.unattended = true;
    let Some(response) = context.renew_lease(cell, &request).await else {
        return Err(loss_error(context, cell, cell.loss()));
    };

    let answer = match response.result.map_err(|error| named(Error::from_store(error))) {
        Ok(reply) => reply.answer,
        Err(error) if error.kind() == ErrorKind::Denied => {
            let hint = "if the release is denied too, the lock stays held until its TTL expires";
            return Err(error.with_hint(hint));
        }
        Err(error) => return Err(error),
    };

    let reason = match answer {
        Renewed::Extended { remaining, .. } => {
            match cell.renewed(request.ttl, remaining, response.sent, context.clock.now()) {
                Renewal::Done => return Ok(()),
                Renewal::Late | Renewal::Over => LossReason::Expired,
            }
        }
        Renewed::NotHeld(why) => loss_reason(&why),
        _ => return Err(named(Error::unconfirmed_renewal())),
    };

    context.lose(cell, reason);
    // Another thread may have ended the lease first, for a different reason.
    Err(loss_error(context, cell, cell.loss()))
}

/// Takes over the lease of a ticket: a new grant, with a token of its own.
pub(crate) async fn adopt(context: &Arc<Context>, ticket: &Ticket) -> Result<Guard, Error> {
    context.check_open()?;
    context.keeper.start()?;

    let named = |error: Error| error.with_lock(ticket.names(), &context.display);
    let ttl = checked_ttl(context, ticket.ttl().as_duration()).map_err(named)?;
    let mut request = exchange_request(context, ticket.names(), ticket.token(), ttl)?;
    request.floor = ticket.fencing_token();
    request.value.clone_from(&ticket.value);
    let to = request.to;
    let own_metadata = request.metadata.clone();

    let mut exchange = Exchange::new(context, request);
    let limit = context.timeouts().single(Moment::NEVER);
    let (grant, sent) = exchange.run(limit).await.map_err(|why| match why {
        Failure::NotHeld(reason) => named(Error::lost(reason, None)),
        Failure::Other(error) => error,
    })?;

    let drift = context.settings.drift;
    let now = context.clock.now();
    let left = grant.remaining.min(ttl.into());
    let deadline = drift.deadline(left, sent);
    if now.saturating_add(min_validity(ttl)) >= deadline {
        let what = "the lease was adopted, but the reply arrived too late";
        return Err(named(Error::new(ErrorKind::TooLate, what)));
    }

    let whole_values = context.store.capabilities().whole_values;
    let info = LeaseInfo {
        names: ticket.names().clone(),
        token: to,
        chosen_token: None,
        value: whole_values.then(|| Arc::new(Proof::from_value(to, &own_metadata))),
        retain: context.settings.retain,
        renewal: Renew::Auto,
        binding: Binding::Unbound,
        process: context.process,
        metadata: own_metadata,
        stray: None,
        failovers: context.failovers.clone(),
        policy: Policy::default(),
        mode: Mode::Exclusive,
        is_passable: false,
    };
    let granted = Granted {
        ttl,
        left: grant.remaining,
        sent,
        answered: now,
        source: Source::Reply,
        fencing_token: grant.fence.token(),
        last_fence: None,
        contended: false,
    };

    let cell = Arc::new(LeaseCell::new(info, granted, drift, context.clock.clone()));
    let guard = Guard::new(Arc::clone(context), cell)?;
    exchange.disarm();
    guard.check_live()?;
    Ok(guard)
}

fn exchange_request(
    context: &Context,
    names: &Names,
    from: Token,
    ttl: Ttl,
) -> Result<ExchangeRequest, Error> {
    let mut request = ExchangeRequest::new(names.clone(), from, rt::fresh_token(), ttl);
    request.retain = context.settings.retain;

    let label = context.settings.label.as_deref();
    let no_user_pairs = std::collections::BTreeMap::new();
    request.metadata = metadata::write(&context.own_metadata, label, &no_user_pairs)?;
    Ok(request)
}

enum Failure {
    /// The store says that the old token does not hold the lock.
    NotHeld(LossReason),
    Other(Error),
}

/// A token exchange that releases any resulting grant on drop, unless it is disarmed.
struct Exchange<'a> {
    context: &'a Arc<Context>,
    request: ExchangeRequest,
    in_flight: InFlight,
    outstanding: Option<Outstanding>,
}

impl<'a> Exchange<'a> {
    fn new(context: &'a Arc<Context>, request: ExchangeRequest) -> Self {
        Self { context, request, in_flight: InFlight::default(), outstanding: None }
    }

    fn clean_up(&self) -> Job {
        let mut release = ReleaseRequest::new(self.request.names.clone(), self.request.to);
        release.retain = self.request.retain;
        self.in_flight.clean_up(release, self.request.ttl)
    }

    fn disarm(&mut self) {
        self.in_flight.count = 0;
    }

    /// Sends the exchange, and resends it while the outcome is unknown.
    async fn run(&mut self, mut limit: Moment) -> Result<(Grant, Moment), Failure> {
        let context = self.context;
        let lease_end = context.clock.now().saturating_add(self.request.ttl.into());
        let mut failures = Failures::default();
        loop {
            self.request.deadline = self.in_flight.add(context, limit);
            self.outstanding = Some(Outstanding::new(context, self.clean_up()));
            // Check this last, so that a concurrent `close` is either seen or waits for the reply.
            if let Err(closed) = context.check_open() {
                self.in_flight.count -= 1;
                return Err(Failure::Other(closed.with_names(&self.request.names)));
            }

            let response = context.call(context.store.exchange_token(&self.request, limit)).await;
            let error = match response.result {
                Ok(reply) => {
                    let grant = self.answered(reply.answer)?;
                    return Ok((grant, response.sent));
                }
                Err(error) => error,
            };

            // The old token is gone, so giving up would lose the lock to a silent replica.
            if error.is_replica_silent() {
                limit = context.timeouts().single(lease_end);
            }

            let should_repeat = error.is_transient() && error.outcome() == Outcome::Unknown;
            if should_repeat && let Some(retry_at) = failures.retry_at(context.clock.now(), limit) {
                context.clock.sleep_until(retry_at).await;
            } else {
                return Err(Failure::Other(self.failed(error)));
            }
        }
    }

    /// Interprets a reply. A granted copy stays counted, so that `Drop` releases its lease.
    fn answered(&mut self, answer: Exchanged) -> Result<Grant, Failure> {
        let failure = match answer {
            Exchanged::Granted(grant) => return Ok(grant),
            Exchanged::NotHeld(why) => Failure::NotHeld(loss_reason(&why)),
            Exchanged::Refused(refusal) => self.too_late(refusal.to_string()),
            _ => self.too_late("unexpected reply from the store"),
        };

        self.in_flight.count -= 1;
        Err(failure)
    }

    fn too_late(&self, what: impl Into<String>) -> Failure {
        let error = Error::new(ErrorKind::TooLate, what).with_names(&self.request.names);
        Failure::Other(error.with_store(&self.context.display))
    }

    fn failed(&mut self, error: StoreError) -> Error {
        if error.outcome() == Outcome::NotDone {
            self.in_flight.count -= 1;
        }
        self.context.store_error(error).with_names(&self.request.names)
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        if self.in_flight.count == 0 || self.context.is_forked() {
            return;
        }
        release_unconfirmed(self.context, self.clean_up(), None);
    }
}
