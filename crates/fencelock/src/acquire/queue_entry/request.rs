//! Builds the requests of a queue entry, and applies their replies.

use std::sync::Arc;

use fencelock_core::{AcquireRequest, Busy, Queued};
use fencelock_store::rt;

use super::{
    QueueEntry, barging,
    claim::{self, Claim},
    reservations,
};
use crate::{
    acquire::{
        attempt::PendingAcquire, result::AttemptResult, retake, retry::back_off,
        wait_state::WaitState,
    },
    guard::Guard,
    lease::Mailbox,
    types::Error,
};

/// What a request asked for, as far as it affects the handling of its reply.
#[derive(Clone, Copy)]
struct Asked {
    for_wakeups: bool,
    to_queue: bool,
    to_keep_reservations: bool,
    to_barge: bool,
    for_spare_tokens: bool,
    to_skip_confirmation: bool,
}

impl Asked {
    fn of(request: &AcquireRequest) -> Self {
        Self {
            for_wakeups: request.listener.is_some(),
            to_queue: request.place.is_some(),
            to_keep_reservations: request.place.is_some_and(|entry| entry.keeps_reservations),
            to_barge: request.barging,
            for_spare_tokens: request.reserve > 0,
            to_skip_confirmation: request.renews_repeat,
        }
    }
}

impl QueueEntry {
    /// Sends a request, or resumes the one in flight.
    pub(super) async fn send(&mut self, wait: &mut WaitState<'_>) -> Result<Option<Guard>, Error> {
        let context = wait.context;
        context.keeper.start()?;
        let tried_at = context.clock.now();

        let is_heartbeat = self.schedule.is_heartbeat();
        let (pending, mailbox) = self.attempt();
        let is_resumed = pending.try_resume(wait);
        if !is_resumed {
            // A wakeup or a subscription may arrive during the wait for room.
            let admitted = rt::select! {
                biased;
                admitted = pending.admit(wait, is_heartbeat) => admitted,
                () = mailbox.notified(), if is_heartbeat => return Ok(None),
            };
            if let Err(error) = admitted {
                let error = pending.failed(error)?;
                back_off(wait, error, tried_at).await?;
                return Ok(None);
            }
            self.prepare(wait);
        }

        self.tried_at = tried_at;
        let (pending, mailbox) = self.attempt();
        wait.count_queue_request();
        wait.listen_at(mailbox);
        let result = pending.ask(wait).await?;

        let asked = Asked::of(pending.request());
        match result {
            AttemptResult::Granted(guard) => {
                let is_whole = pending.is_whole();
                let found_claim = pending.found_claim();
                self.on_granted(wait, &guard, asked);

                // A call that found the lock free must not fail, or report it as busy, because an
                // extension came too late.
                let was_ever_queued = self.last_request.is_some();
                if is_whole && !was_ever_queued {
                    return Ok(Some(guard));
                }

                let claim = if is_whole {
                    Claim::new(guard, self.plan.ttl().as_duration())
                } else if asked.to_skip_confirmation {
                    Claim::found(guard, found_claim).unconfirmed()
                } else {
                    Claim::found(guard, found_claim)
                };
                self.claim = Some(claim);
                self.extend_claim(wait).await
            }
            AttemptResult::Queued(queued, times) => {
                self.last_request = times;
                self.on_queued(wait, &queued, asked);
                retake::if_carried(wait, &queued.busy).await
            }
            AttemptResult::Busy(busy) => {
                self.on_busy(wait, &busy, asked);
                retake::if_carried(wait, &busy).await
            }
            AttemptResult::Failed(error) => {
                back_off(wait, error, tried_at).await?;
                Ok(None)
            }
            AttemptResult::UsedUp(error) => {
                self.finish();
                back_off(wait, error, tried_at).await?;
                Ok(None)
            }
        }
    }

    /// Returns the current attempt, or starts one with a fresh token.
    fn attempt(&mut self) -> (&mut PendingAcquire, &Arc<Mailbox>) {
        let pending = self.pending.get_or_insert_with(|| {
            let mut pending = PendingAcquire::new(&self.context, &self.plan);
            if let Some(offer) = &self.offer {
                pending.offer(offer, &self.mailbox);
            }
            pending
        });
        (pending, &self.mailbox)
    }

    /// Fills in what the next request asks for.
    fn prepare(&mut self, wait: &WaitState<'_>) {
        let (pending, mailbox) = self.attempt();
        let is_subscribed = pending.listen(wait.context.subscriptions.live(), mailbox);

        let waiter = self.waiter(wait, is_subscribed);
        let now = wait.context.clock.now();
        let mut entry = self.schedule.on_sending(&waiter, now);
        let is_set = self.plan.names().len() > 1;
        entry.keeps_reservations = if is_set { self.reservations.on_sending(now) } else { false };

        let tokens_wanted = wait.tokens_wanted();
        let should_barge = self.should_barge();
        let is_poll = !is_subscribed && self.is_queued();
        let renews_repeat = is_poll && claim::is_always_extended(wait, entry.claim.into());
        let (pending, _) = self.attempt();

        let has_time_to_wait = !entry.live.is_zero();
        let has_asked_to_queue = pending.request().place.is_some();
        if has_time_to_wait || has_asked_to_queue {
            pending.request_enqueue(entry, tokens_wanted.unwrap_or(0));
        }
        pending.set_barging(should_barge);
        pending.set_renews_repeat(renews_repeat);
        if tokens_wanted.is_none() {
            pending.keep_order();
        }
    }

    fn on_granted(&mut self, wait: &WaitState<'_>, guard: &Guard, asked: Asked) {
        if wait.plan.is_barging() {
            let others_wait = guard.cell().local.is_contended() || asked.for_spare_tokens;
            barging::note_grant(wait.context, wait.plan, asked.to_barge, others_wait);
        }
        self.finish();
    }

    fn on_busy(&mut self, wait: &mut WaitState<'_>, busy: &Busy, asked: Asked) {
        wait.busy(busy);
        let waiter = self.waiter(wait, asked.for_wakeups);
        self.schedule.on_busy(&waiter, asked.to_queue, wait.context.clock.now());
    }

    fn on_queued(&mut self, wait: &mut WaitState<'_>, queued: &Queued, asked: Asked) {
        wait.queued(queued);
        let waiter = self.waiter(wait, asked.for_wakeups);
        let names = self.plan.names();
        let now = self.context.clock.now();
        self.schedule.on_queued(&waiter, queued, now, rt::jitter);

        if asked.to_keep_reservations {
            self.reservations.on_kept(names, &queued.busy, now, waiter.keep_for);
        } else if names.len() > 1 {
            self.reservations.on_given_up(&queued.busy);
            if reservations::must_move_back(names, &queued.busy, waiter.is_subscribed) {
                self.schedule.resend_now();
            }
        }
        self.schedule.resend_by(self.reservations.until());
        self.should_subscribe = !waiter.is_subscribed;

        if wait.plan.is_barging() {
            self.adapt_barging(queued, asked.to_barge);
        }
    }

    fn should_barge(&self) -> bool {
        self.plan.is_barging()
            && (self.can_overtake || !barging::wants_hand_off(&self.context, &self.plan))
    }

    /// Resends a queued request at once if it should start or stop barging.
    fn adapt_barging(&mut self, queued: &Queued, barged: bool) {
        let lost_race = std::mem::take(&mut self.is_racing);
        if lost_race || !barged {
            barging::note_contention(&self.context, &self.plan);
        }

        self.can_overtake = barging::can_overtake(self.plan.mode(), &queued.busy);
        if self.should_barge() != barged {
            self.schedule.resend_now();
        }
    }
}
