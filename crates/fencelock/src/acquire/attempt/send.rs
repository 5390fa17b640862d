//! Sends the request of an attempt through the client's window.
//!
//! The attempt owns its request, so the request outlives a cancelled wait. Whoever continues the
//! attempt gets the reply, even if each caller gives up in less than a round trip.

use std::sync::{Arc, Mutex, PoisonError};

use fencelock_core::{Acquired, Mode, Moment, Refusal};
use fencelock_store::{BoxFuture, Outcome, StoreError, rt};

use super::PendingAcquire;
use crate::{
    acquire::{
        result::AttemptResult,
        wait_state::{Followers, WaitState},
    },
    engine::{Outstanding, Response, Traffic, WindowSlot, closed},
    types::Error,
};

/// A request that awaits its reply.
pub(super) struct Sending {
    /// The mutex is never locked. It keeps `Queued` shareable between threads.
    call: Mutex<BoxFuture<'static, Response<Acquired>>>,
    sent: Moment,
    by: Moment,
    runtime: Option<rt::RuntimeId>,
}

/// Handles the cancellation of a call that waits for room or for a reply, unless it is disarmed.
struct Cancellation<'a, 'b> {
    wait: &'a WaitState<'b>,
    outstanding: Option<&'a Outstanding>,
}

impl Cancellation<'_, '_> {
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for Cancellation<'_, '_> {
    fn drop(&mut self) {
        self.outstanding.inspect(|request| request.set_awaited(false));
        // Otherwise a few slots could forever go to calls with less than a round trip left.
        self.wait.followers().filter(|_| !self.wait.was_refused).for_each(Followers::add_slot);
    }
}

impl PendingAcquire {
    /// Sends the request, or resumes the one in flight, and interprets its reply.
    pub(crate) async fn ask(&mut self, wait: &mut WaitState<'_>) -> Result<AttemptResult, Error> {
        let response = self.send(wait).await;
        let result = self.interpret(response);
        self.report_to_close(false);
        result
    }

    pub(crate) const fn is_sending(&self) -> bool {
        self.sending.is_some()
    }

    /// Returns `true` if a request is in flight that `wait` can take over. Otherwise abandons it.
    pub(crate) fn can_resume(&mut self, wait: &mut WaitState<'_>) -> bool {
        self.sending.take_if(|sending| {
            let now = self.context.clock.now();
            // Its connection and timer belong to its runtime, which may be blocked.
            sending.runtime != rt::runtime_id()
                || !(now < sending.by && sending.by <= wait.begin_request(now))
        });
        self.outstanding.iter().filter(|_| self.is_sending()).for_each(|it| it.set_awaited(true));
        self.is_sending()
    }

    /// Waits for room in the client's window, unless this request has a slot that it has not used.
    pub(crate) async fn admit(
        &mut self,
        wait: &WaitState<'_>,
        is_heartbeat: bool,
    ) -> Result<(), StoreError> {
        if self.is_admitted {
            return Ok(());
        }
        self.slot = None;
        let is_follow_up = self.queued || self.is_uncertain();
        let traffic = match is_follow_up || self.is_from_a_holder() {
            true if is_heartbeat => Traffic::Heartbeat,
            true => Traffic::Urgent,
            false => Traffic::Acquire,
        };
        let (context, names, limit) = (&self.context, &self.request.names, wait.send_by());
        let cancellation = Cancellation { wait, outstanding: None };
        if !is_follow_up {
            self.follow_own_releases(wait, limit()).await;
        }
        let slot = WindowSlot::acquire(context, names, traffic, limit).await;
        cancellation.disarm();
        (self.slot, self.is_admitted) = (Some(slot?), true);
        Ok(())
    }

    /// Waits until this client has attempted its pending releases of the same names.
    async fn follow_own_releases(&self, wait: &WaitState<'_>, limit: Moment) {
        let (context, request) = (&self.context, &self.request);
        let (is_read, is_ordered) = (request.mode == Mode::Shared, || wait.is_ordered());
        let releases = &context.keeper.pending_releases;
        if let Some(turn) = releases.follow(&request.names, is_read, is_ordered) {
            let now = context.clock.now();
            let longest = context.timeouts_at(now).repeatable(limit).saturating_since(now);
            Box::pin(context.clock.timeout(longest, turn)).await;
        }
    }

    /// Starts the request once there is room for it. Its timeout counts from then.
    async fn start(&mut self, wait: &mut WaitState<'_>) -> Result<(), StoreError> {
        self.admit(wait, false).await?;
        self.is_admitted = false;
        let (context, sent) = (Arc::clone(&self.context), self.context.clock.now());
        let by = wait.begin_request(sent);
        self.request.deadline = self.in_flight.add(&context, by);
        self.report_to_close(true);
        // Check this last, so that a concurrent `close` is either seen here or waits for the reply.
        if context.is_closed() {
            self.in_flight.count -= 1;
            return Err(closed());
        }
        let request = self.request.clone();
        let call = async move { context.call_at(sent, context.store.acquire(&request, by)).await };
        let (call, runtime) = (Mutex::new(Box::pin(call) as BoxFuture<'_, _>), rt::runtime_id());
        self.sending = Some(Sending { call, sent, by, runtime });
        Ok(())
    }

    /// Sends the request. If a semaphore was resized while the caller waited, repeats it with the
    /// stored limit.
    pub(super) async fn send(&mut self, wait: &mut WaitState<'_>) -> Response<Acquired> {
        loop {
            let response = self.send_once(wait).await;
            let answer = response.result.as_ref().map(|reply| &reply.answer);
            match (answer, &mut self.request.mode) {
                (
                    Ok(&Acquired::Refused(Refusal::LimitDiffers { limit: stored })),
                    Mode::Permits { permits, limit },
                ) if (wait.has_waited || self.queued) && *permits <= stored && *limit != stored => {
                    *limit = stored;
                    wait.followers().for_each(Followers::resized);
                }
                _ => return response,
            }
        }
    }

    async fn send_once(&mut self, wait: &mut WaitState<'_>) -> Response<Acquired> {
        if !self.is_sending()
            && let Err(error) = self.start(wait).await
        {
            let now = self.context.clock.now();
            return Response { sent: now, received: now, result: Err(error) };
        }
        let (Some(slot), Some(Sending { call, sent, by, .. })) = (&self.slot, &mut self.sending)
        else {
            unreachable!("a request in flight has a slot");
        };
        let (call, by) = (call.get_mut().unwrap_or_else(PoisonError::into_inner), *by);
        let cancellation = Cancellation { wait, outstanding: self.outstanding.as_ref() };
        let response = slot.send(&self.context, *sent, call, |it| it.result.is_ok()).await;
        cancellation.disarm();
        self.sending = None;
        if !response.result.as_ref().is_err_and(|error| error.outcome() != Outcome::NotDone) {
            self.in_flight.count -= 1;
            self.slot = None;
        }
        let has_failed = response.result.as_ref().is_err_and(StoreError::is_transient);
        wait.deadline.end_request(has_failed.then(|| (self.context.timeouts(), by)));
        response
    }

    /// Returns `true` for a re-entry or a latch step, which other tasks may be waiting for.
    fn is_from_a_holder(&self) -> bool {
        let (names, mode) = (&self.request.names, &self.request.mode);
        self.context.owners.is_reentry(names, mode) || matches!(mode, Mode::CountDown { .. })
    }
}
