//! Waits for other libraries' locks, which have release notifications but no queue.
//!
//! ```text
//!   request --busy--> sleep --notification or timer--> retry with the same token --granted--> guard
//! ```
//!
//! Notifications are only hints. A timer fires when the blocking lease should expire, or at the
//! polling interval if some holders send no notifications.

use std::{sync::Arc, time::Duration};

use fencelock_core::{Busy, EnqueueRequest};
use fencelock_store::{Hints, rt};

use super::{
    attempt::PendingAcquire,
    polling::{AFTER_LEASE_END, ONE_TICK, Pace, jitter},
    result::AttemptResult,
    wait_state::WaitState,
};
use crate::{
    engine::wake_winner,
    guard::Guard,
    lease::{Mailbox, RouteGuard},
    types::Error,
};

/// Bounds the delay caused by a lost notification when all holders send them.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Retries until the lock is granted or the wait limit expires.
pub(super) async fn lock(wait: &mut WaitState<'_>, hints: Hints) -> Result<Guard, Error> {
    let context = wait.context;
    let mut pace = Pace::new(context, &context.settings.retry, wait.end);
    let mut waiter = Waiter::default();
    let _registration =
        context.owners.register(wait.plan.names(), wait.plan.mode(), &waiter.mailbox);
    loop {
        let tried_at = context.clock.now();
        wait.trace.count_request();
        let error = match waiter.send(wait).await? {
            AttemptResult::Granted(guard) => return Ok(guard),
            AttemptResult::Busy(busy) => {
                wait.busy(&busy);
                wait.check_can_wait()?;
                if waiter.resubscribe(wait).await {
                    continue;
                }
                // No notification will arrive, so poll.
                if !pace.sleep(busy.holder.remaining).await {
                    return Err(wait.expired());
                }
                continue;
            }
            AttemptResult::Queued(queued, _) => {
                wait.busy(&queued.busy);
                wake_winner(context, wait.plan.names(), wait.plan.mode(), wait.end).await;
                if !waiter.sleep(wait, &queued.busy, hints, &mut pace).await {
                    return Err(wait.expired());
                }
                continue;
            }
            AttemptResult::Failed(error) => error,
            AttemptResult::UsedUp(error) => {
                // The next token needs its own route.
                (waiter.pending, waiter.route) = (None, None);
                error
            }
        };
        let error = wait.failed(error, tried_at)?;
        if !pace.sleep_after_failure(wait.retry_limit(&error)).await {
            return Err(error);
        }
    }
}

/// A waiter that keeps one token until it is granted or retired.
#[derive(Default)]
struct Waiter {
    pending: Option<PendingAcquire>,
    mailbox: Arc<Mailbox>,
    route: Option<RouteGuard>,
    /// Whether to subscribe, which starts after the first busy reply.
    listens: bool,
}

impl Waiter {
    async fn send(&mut self, wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
        let (context, plan) = (wait.context, wait.plan);
        context.check_open()?;
        context.keeper.start()?;
        let subscriber = context.subscriptions.live().filter(|_| self.listens);
        let pending = self.pending.get_or_insert_with(|| {
            PendingAcquire::new(context, plan.fresh_request(), plan.lease_options)
        });
        if let Some(subscriber) = &subscriber
            && self.route.as_ref().is_none_or(|route| !Arc::ptr_eq(route.subscriber(), subscriber))
        {
            // Add the route before sending, because a wakeup can overtake the reply.
            self.route = Some(subscriber.route_waiter(pending.request().token, &self.mailbox));
        }
        pending.set_subscriber(subscriber);
        if pending.request().listener.is_some() {
            pending.request_enqueue(EnqueueRequest::new(plan.ttl(), POLL_INTERVAL), 0);
        }
        wait.listen_at(&self.mailbox);
        let response = pending.send(wait).await;
        match response.result {
            Ok(reply) => {
                let received = response.received.unwrap_or_else(|| context.clock.now());
                pending.answered(reply, response.sent, received)
            }
            Err(error) => Ok(AttemptResult::Failed(pending.failed(error)?)),
        }
    }

    /// Subscribes if there is no live subscription. Returns `true` if it opened one.
    async fn resubscribe(&mut self, wait: &WaitState<'_>) -> bool {
        let context = wait.context;
        let was_live = self.listens && context.subscriptions.live().is_some();
        self.listens = true;
        !was_live && wait.subscribe().await.is_some()
    }

    /// Sleeps until the next attempt. Returns `false` if the wait has ended.
    async fn sleep(
        &self,
        wait: &WaitState<'_>,
        busy: &Busy,
        hints: Hints,
        pace: &mut Pace<'_>,
    ) -> bool {
        let remaining = busy.holder.remaining;
        if hints == Hints::All {
            let after = ONE_TICK + jitter(AFTER_LEASE_END);
            let lease_end = remaining.map_or(POLL_INTERVAL, |left| left.saturating_add(after));
            let clock = &wait.context.clock;
            let interval = POLL_INTERVAL - jitter(POLL_INTERVAL / 8);
            let until = clock.now().saturating_add(lease_end.min(interval)).min(wait.end);
            let until = until.min(wait.last_check(clock.now()));
            self.until_notified(clock.sleep_until(until)).await;
            return !wait.is_over();
        }
        match self.until_notified(pace.sleep(remaining)).await {
            Some(goes_on) => goes_on,
            None => !wait.is_over(),
        }
    }

    /// Returns the result of `sleep`, or `None` if a notification arrives first.
    async fn until_notified<T>(&self, sleep: impl Future<Output = T>) -> Option<T> {
        let until_notified = async {
            loop {
                // A broken subscription counts as one wakeup.
                if self.mailbox.take().retry {
                    return;
                }
                self.mailbox.notified().await;
            }
        };
        rt::first(sleep, until_notified).await
    }
}
