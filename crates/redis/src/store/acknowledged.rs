//! Adds acknowledgement to the operations that grant, extend or confirm a lease, or change a limit.
//!
//! The default level covers only the operations that are part of a grant. No level covers a release:
//! one that a failover loses leaves the lock held until it expires, which does not violate mutual
//! exclusion.
//!
//! A grant that is not acknowledged is withdrawn with a release. While that release may still
//! arrive, no lease that it could free is granted or renewed (rule 13 of the store contract).

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ExchangeRequest, Exchanged, Grant,
    HealRequest, Healed, InspectRequest, Inspection, LimitSet, LockName, Mode, Moment, Names,
    Novelty, Proof, RaiseFenceRequest, Raised, Refusal, ReleaseRequest, RenewRequest, Renewed,
    SetLimitRequest, Token, Wakeup,
};
use fencelock_store::{Outcome, Reply, Store, StoreError, StoreErrorKind, StoreResult, WakeupSink};
use futures_util::future::try_join_all;

use super::{RedisStore, withdrawals};
use crate::{
    connection::replicas::ReplicaSeen,
    dialects::common::ops::DialectOps,
    executor::{
        Executor,
        acknowledge::{Change, Key},
    },
};

/// The least time between the starts of two attempts to have one grant acknowledged.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a dialect's operations, and waits for their acknowledgement.
pub(super) struct Acknowledged<'a> {
    store: &'a RedisStore,
    executor: &'a Executor,
    dialect: &'static dyn DialectOps,
}

impl<'a> Acknowledged<'a> {
    pub(super) fn new(store: &'a RedisStore) -> Self {
        Self { store, executor: &store.executor, dialect: store.dialect.ops() }
    }

    /// Acquires a lock, and releases it if the grant is not acknowledged.
    pub(super) async fn acquire(
        self,
        request: &AcquireRequest,
        by: Moment,
    ) -> StoreResult<Acquired> {
        let clock = &self.executor.clock;
        let sent = clock.now();

        if let Some(release) = self.store.withdrawals.repeat(request.token, sent) {
            // Release first, or the caller's next token could find the lock busy with this one.
            let reply = self.store.release(&release, by).await?;
            return Ok(reply.map(|_| Acquired::Refused(Refusal::TokenRetired)));
        }

        // Every other value begins with its own token.
        let chosen_value = request.chosen_token.as_ref().map(|_| request.value());
        if self.may_be_withdrawn(&request.names, request.token, chosen_value.as_ref()) {
            return Err(value_withdrawn());
        }

        let reply = self.dialect.acquire(self.executor, request, by).await?;
        if let Acquired::Granted(grant) = &reply.answer
            && self.must_confirm(Change::Grant, &reply)
        {
            let by = self.with_grace(&reply, sent, by);
            // Boxed, so that a lone server's grants do not pay for the size of this future.
            Box::pin(self.confirm_grant(request, grant, &reply, sent, by)).await?;
        }
        Ok(reply)
    }

    /// Waits for the acknowledgement of a grant that was requested at `sent`, or withdraws it.
    async fn confirm_grant(
        &self,
        request: &AcquireRequest,
        grant: &Grant,
        reply: &Reply<Acquired>,
        sent: Moment,
        by: Moment,
    ) -> Result<(), StoreError> {
        let clock = &self.executor.clock;
        let (key, retry_for) = match request.mode {
            // An open latch or barrier may have no key, and no position to lose.
            Mode::CountDown { .. } | Mode::Opening { .. } | Mode::Meeting { .. } => {
                (Key::Optional, Duration::ZERO)
            }
            _ => (Key::Required, self.retry_time(request, grant)),
        };
        let name = request.names.first();

        let error = loop {
            let start = clock.now();
            let Err(error) = self.confirm(Change::Grant, name, key, reply, by).await else {
                return Ok(());
            };

            let took = clock.now().saturating_since(start).max(RETRY_INTERVAL);
            let next = start.saturating_add(took);
            let is_too_late = next >= sent.saturating_add(retry_for);
            if error.kind() != StoreErrorKind::NotAcknowledged || is_too_late {
                break error;
            }

            let fits_two_attempts = next.saturating_add(took.saturating_mul(2)) < by;
            if !fits_two_attempts {
                // The claim outlasts this request, so the waiter continues with another.
                return Err(unknown(error).grant_kept());
            }
            clock.sleep_until(next).await;
        };

        if matches!(request.mode, Mode::CountDown { .. } | Mode::Meeting { .. }) {
            // Others may already have passed, so this cannot be undone. A retry with the same token
            // counts once and waits for acknowledgement again.
            return Err(unknown(error));
        }

        if request.keep_unacknowledged {
            return Err(unknown(error).grant_kept());
        }
        Err(self.withdraw(request, error, by).await)
    }

    /// Releases a grant that was not acknowledged, and adds the result to `error`.
    async fn withdraw(
        &self,
        request: &AcquireRequest,
        error: StoreError,
        by: Moment,
    ) -> StoreError {
        let clock = &self.executor.clock;
        let withdrawals = &self.store.withdrawals;

        let mut release = ReleaseRequest::new(request.names.clone(), request.token);
        release.retain = request.retain;
        release.value = Some(Arc::new(request.value()));
        if withdrawals.remember(&release, clock.now()).is_err() {
            return unknown(error).grant_kept();
        }

        let result = self.store.release(&release, by).await;

        // If the connection resent the release, the reply accounts for only one copy.
        let may_still_arrive = match &result {
            Ok(reply) => !reply.once,
            Err(error) => error.outcome() == Outcome::Unknown,
        };
        if !may_still_arrive {
            withdrawals.forget(release.token, clock.now());
        }

        // Any reply means that the token holds nothing now or later.
        let (outcome, what) = match result {
            Ok(_) => (Outcome::NotDone, "the lock was released"),
            Err(_) => (Outcome::Unknown, "the lock may or may not have been released"),
        };
        let message = format!("{error}; {what}");
        let mut withdrawn = StoreError::new(error.kind(), outcome, message);
        if error.is_replica_silent() {
            withdrawn = withdrawn.replica_silent();
        }
        withdrawn.with_source_of(error)
    }

    /// Returns `true` if an earlier withdrawal may still arrive and free this lease.
    fn may_be_withdrawn(&self, names: &Names, token: Token, value: Option<&Proof>) -> bool {
        let compared_value = value.filter(|_| self.store.capabilities().whole_values);
        self.store.withdrawals.may_free(names, token, compared_value, self.executor.clock.now())
    }

    /// Returns how long to keep asking for the acknowledgement of a grant whose withdrawal would
    /// cost a waiter its position. That ends with a third of the claim left for its renewal.
    fn retry_time(&self, request: &AcquireRequest, grant: &Grant) -> Duration {
        let Some(place) = request.place else { return Duration::ZERO };
        let has_position = self.store.capabilities().queue
            && !request.barging
            && (grant.novelty == Novelty::Repeated || grant.waiting > 0);
        if !has_position {
            return Duration::ZERO;
        }

        let claim = place.claim.as_duration();
        // A waiter that finds the lock free gets its whole TTL instead of a claim.
        let granted = if grant.remaining > claim { request.ttl.as_duration() } else { claim };
        let elapsed = granted.saturating_sub(grant.remaining);
        let usable_claim = claim / 3 * 2;
        usable_claim.saturating_sub(elapsed)
    }

    /// Renews leases, with one acknowledgement for the whole batch. An unacknowledged renewal is
    /// reported as unknown, so the lease keeps its previous deadline.
    pub(super) async fn renew(
        self,
        batch: &[RenewRequest],
        by: Moment,
    ) -> StoreResult<Vec<Renewed>> {
        let sent = self.executor.clock.now();
        let mut reply = self.dialect.renew(self.executor, batch, by).await?;

        let extended = |response: &Renewed| matches!(response, Renewed::Extended { .. });
        for (request, response) in batch.iter().zip(&mut reply.answer) {
            let value = request.value.as_deref();
            if extended(response) && self.may_be_withdrawn(&request.names, request.token, value) {
                *response = Renewed::Unknown;
            }
        }

        let completes_grant = batch.iter().any(|request| request.completes_grant);
        let change = if completes_grant { Change::Grant } else { Change::Other };
        if !self.must_confirm(change, &reply) {
            return Ok(reply);
        }

        let by = if completes_grant { self.with_grace(&reply, sent, by) } else { by };
        let mut confirmations = Vec::new();
        for (request, response) in batch.iter().zip(&reply.answer) {
            if !extended(response) {
                continue;
            }

            // One write covers the batch, unless its leases may be on different shards.
            let is_covered = !confirmations.is_empty() && !self.executor.is_sharded();
            if !is_covered {
                let name = request.names.first();
                // A concurrent release of this lease must not fail the others.
                confirmations.push(self.confirm(change, name, Key::Optional, &reply, by));
            }
        }

        let Err(error) = try_join_all(confirmations).await else {
            return Ok(reply);
        };
        if reply.answer.iter().all(extended) {
            return Err(unknown(error));
        }

        // A loss needs no acknowledgement.
        for response in &mut reply.answer {
            if extended(response) {
                *response = Renewed::Unknown;
            }
        }
        Ok(reply)
    }

    /// Exchanges a token. This cannot be undone: the new token holds the lease, and a retry waits
    /// for acknowledgement again.
    pub(super) async fn exchange_token(
        self,
        request: &ExchangeRequest,
        by: Moment,
    ) -> StoreResult<Exchanged> {
        let sent = self.executor.clock.now();
        let reply = self.dialect.exchange_token(self.executor, request, by).await?;
        if matches!(reply.answer, Exchanged::Granted(_)) {
            let by = self.with_grace(&reply, sent, by);
            let name = request.names.first();
            self.confirm(Change::Grant, name, Key::Required, &reply, by).await.map_err(unknown)?;
        }
        Ok(reply)
    }

    /// Downgrades a lease. If a failover loses this, the lease stays exclusive with its previous
    /// expiry.
    pub(super) async fn downgrade(
        self,
        request: &DowngradeRequest,
        by: Moment,
    ) -> StoreResult<Downgraded> {
        let reply = self.dialect.downgrade(self.executor, request, by).await?;
        if matches!(reply.answer, Downgraded::Shared { .. }) {
            self.confirm(Change::Other, &request.name, Key::Required, &reply, by)
                .await
                .map_err(unknown)?;
        }
        Ok(reply)
    }

    /// Changes a semaphore's limit. This is not undone, because waiters may already have used it.
    pub(super) async fn set_limit(
        self,
        request: &SetLimitRequest,
        by: Moment,
    ) -> StoreResult<LimitSet> {
        let reply = self.dialect.set_limit(self.executor, request, by).await?;

        // A latch's set-up is not safe to retry, because it would close a latch that has opened.
        let is_latch = self.store.capabilities().modes.latch_set_up;
        if is_latch || !matches!(reply.answer, LimitSet::Set { .. }) {
            return Ok(reply);
        }

        self.confirm(Change::Other, &request.name, Key::Optional, &reply, by)
            .await
            .map_err(limit_unacknowledged)?;
        Ok(reply)
    }

    pub(super) async fn raise_fence(
        self,
        request: &RaiseFenceRequest,
        by: Moment,
    ) -> StoreResult<Raised> {
        let reply = self.dialect.raise_fence(self.executor, request, by).await?;
        if matches!(reply.answer, Raised::Raised) {
            let name = request.names.first();
            self.confirm(Change::Grant, name, Key::Required, &reply, by).await.map_err(unknown)?;
        }
        Ok(reply)
    }

    pub(super) async fn heal(self, request: &HealRequest, by: Moment) -> StoreResult<Healed> {
        let reply = self.dialect.heal(self.executor, request, by).await?;
        if matches!(reply.answer, Healed::Healed) {
            let name = request.names.first();
            self.confirm(Change::Grant, name, Key::Required, &reply, by).await.map_err(unknown)?;
        }
        Ok(reply)
    }

    /// Inspects a name for a caller that will rely on its holder.
    pub(super) async fn inspect(
        self,
        request: &InspectRequest,
        by: Moment,
    ) -> StoreResult<Inspection> {
        let unconfirmed = InspectRequest::new(request.name.clone());
        let reply = self.store.inspect(&unconfirmed, by).await?;
        if matches!(reply.answer, Inspection::Held(_)) {
            // The reply stays true if the lease ends meanwhile.
            self.confirm(Change::Other, &request.name, Key::Optional, &reply, by).await?;
        }
        Ok(reply)
    }

    /// Returns the deadline for confirming a grant that was requested at `sent`.
    fn with_grace<A>(&self, reply: &Reply<A>, sent: Moment, by: Moment) -> Moment {
        let now = self.executor.clock.now();
        let round_trip = now.saturating_since(sent);

        let levels = self.store.acknowledgements.iter();
        let awaited = levels.filter(|level| level.covers(Change::Grant, reply));
        let grace = awaited.map(|level| level.grace(round_trip)).max().unwrap_or_default();
        if grace.is_zero() { by } else { by.max(now.saturating_add(grace)) }
    }

    fn must_confirm<A>(&self, change: Change, reply: &Reply<A>) -> bool {
        self.store.acknowledgements.iter().any(|level| level.covers(change, reply))
    }

    /// Waits for each level that covers the change in `reply`.
    async fn confirm<A>(
        &self,
        change: Change,
        name: &LockName,
        key: Key,
        reply: &Reply<A>,
        by: Moment,
    ) -> Result<(), StoreError> {
        for level in self.store.acknowledgements.iter() {
            if level.covers(change, reply) {
                Box::pin(level.confirm(self.executor, name, key, reply, by)).await?;
            }
        }
        Ok(())
    }
}

/// Reports an operation that executed but may not survive a failover.
fn unknown(error: StoreError) -> StoreError {
    error.with_outcome(Outcome::Unknown)
}

fn limit_unacknowledged(error: StoreError) -> StoreError {
    let message = format!(
        "{error}; the limit has changed, but a failover could restore the old one; it is safe to retry"
    );
    StoreError::new(error.kind(), Outcome::Unknown, message).with_source_of(error)
}

fn value_withdrawn() -> StoreError {
    let minutes = withdrawals::LIFETIME.as_secs() / 60;
    let message = format!(
        "an earlier grant with the same chosen token and raw metadata was not acknowledged, and its \
         release may still arrive; use other metadata, or retry in {minutes} minutes"
    );
    StoreError::new(StoreErrorKind::NotAcknowledged, Outcome::NotDone, message)
}

/// Turns hand-offs into retry hints if grants need acknowledgement. A hand-off is not acknowledged,
/// but the waiter's own request is.
pub(super) struct RetryOnHandOff {
    sink: Arc<dyn WakeupSink>,
    is_strict: bool,
    replica_seen: Arc<ReplicaSeen>,
}

impl RetryOnHandOff {
    pub(super) fn new(store: &RedisStore, sink: Arc<dyn WakeupSink>) -> Self {
        Self { sink, is_strict: store.is_strict(), replica_seen: Arc::clone(&store.replica_seen) }
    }
}

impl WakeupSink for RetryOnHandOff {
    fn wake(&self, wakeup: Wakeup) {
        let must_retry = self.is_strict || self.replica_seen.get();
        let wakeup = match wakeup {
            Wakeup::Granted(hand_off) if must_retry => Wakeup::Turn(hand_off.token),
            other => other,
        };
        self.sink.wake(wakeup);
    }

    fn broken(&self) {
        self.sink.broken();
    }
}
