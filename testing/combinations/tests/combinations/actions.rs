//! Performs a holder's actions and its ending.

use std::{future::pending, rc::Rc, time::Duration};

use fencelock::{Error, Released};
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};

use crate::{
    choice::{Action, Ending},
    handle::Handle,
    hold::Hold,
    ledger::{Access, Check, Evidence as _, KeptUntil, OwnerTokens},
    limits::Limits,
    run::{ROUND_TRIPS, Time},
    scenario::{PERMITS, PROGRESS_WITHIN},
};

/// Most actions end within this many polls.
const ACTION_POLLS: u32 = 3;

impl Hold<'_> {
    pub(crate) async fn follow_recipe(mut self) -> Result<(), Error> {
        let call = self.call;
        if call.recipe.method.is_scoped() {
            self.retain_view();
        }
        self.check(Instant::now()).await;

        // A slow action comes last, because a limit may end the lease during it.
        let mut actions = call.run.shuffled(&call.recipe.actions);
        actions.sort_by_key(|action| action.is_slow());
        for action in actions {
            if self.handle().is_valid() {
                call.record(action);
            }
            self.attempt(action).await?;
            self.check(Instant::now()).await;
        }

        call.run.pause().await;
        self.end(call.recipe.ending).await
    }

    /// Performs an action. Under faults, a holder that still has its guard carries on after a
    /// failure or cancellation, which must leave that guard safe to use.
    async fn attempt(&mut self, action: Action) -> Result<(), Error> {
        let call = self.call;
        if call.run.time != Time::Faulty || action.consumes_guard() {
            return self.act(action).await;
        }

        if let Some(Err(error)) = call.run.maybe_cancel(ACTION_POLLS, self.act(action)).await {
            call.check_error(&error);
        }
        call.run.pause().await;
        Ok(())
    }

    async fn act(&mut self, action: Action) -> Result<(), Error> {
        let run = self.call.run;
        let ttl = self.call.ttl();
        let key = run.scenario.key(self.grants[0].name);

        match action {
            Action::Renew => self.renew(ttl).await?,
            Action::RenewLong => self.renew(ttl * 2).await?,
            Action::RenewLongThenShort => {
                self.renew(ttl * 2).await?;
                self.renew(ttl).await?;
            }
            Action::Shorten => self.handle().refresh(ttl / 2).await?,
            Action::AskStore => self.ask_store().await?,
            Action::RenewByToken => {
                self.limits.longest_ttl = ttl * 2;
                self.handle().share_with(run.any_client()).renew(ttl * 2).await?;
            }
            Action::Revoke => _ = run.any_client().revoke(key).await?,
            Action::SetLimit => {
                _ = run.any_client().semaphore(key, PERMITS).set_limit(PERMITS).await?;
            }
            Action::Downgrade => self.downgrade().await?,
            Action::Adopt => self.adopt().await?,
            Action::Retake => self.retake().await?,
            Action::Reenter => self.reenter().await?,
            Action::Outlast => self.outlast().await,
            Action::Stall => self.stall().await,
        }
        Ok(())
    }

    async fn renew(&mut self, ttl: Duration) -> Result<(), Error> {
        self.limits.longest_ttl = self.limits.longest_ttl.max(ttl);
        self.handle().renew(ttl).await
    }

    async fn ask_store(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        let is_owned = self.handle().is_owned().await?;
        if !is_owned && Instant::now() < deadline {
            self.call.violate(Check::Agreement, "a valid guard does not own its lease");
        }
        Ok(())
    }

    async fn downgrade(&mut self) -> Result<(), Error> {
        let (writer, _kept) = self.take_to_keep(Access::Read);
        let reader = writer.downgrade().await?;
        self.attach(reader);
        Ok(())
    }

    async fn adopt(&mut self) -> Result<(), Error> {
        let (guard, kept) = self.take_to_detach();
        let adopted = guard.move_to(self.call.run.any_client()).await?;

        drop(kept);
        *self = Hold::begin(self.call, adopted, self.limits.adopted());
        Ok(())
    }

    async fn retake(&mut self) -> Result<(), Error> {
        let (guard, kept) = self.take_to_detach();
        guard.leak_to(&self.call.caller.client).await?;

        // A take-over that fails may end the lease, as `Mutex::chosen_token` says.
        let can_fail = self.call.run.time == Time::Faulty;
        let kept = (!can_fail).then_some(kept);
        let retaken = self.call.build().lock().await;

        drop(kept);
        if retaken.is_err() {
            // A short wait can end before its request is sent, which leaves the leaked lease.
            self.call.run.allow_held_until(Instant::now() + self.limits.longest_ttl);
        }
        *self = Hold::begin(self.call, retaken?, Limits::of(self.call));
        Ok(())
    }

    /// Takes the guard for a method after which the lease can be left to expire.
    fn take_to_detach(&mut self) -> (Handle, Rc<KeptUntil>) {
        if matches!(self.call.recipe.ending, Ending::Leak | Ending::Cancel) {
            self.call.run.allow_held_until(Instant::now() + self.limits.longest_ttl);
        }
        self.take_to_keep(self.grants[0].access)
    }

    async fn reenter(&self) -> Result<(), Error> {
        let guard = self.call.build().lock().await?;
        let mut inner = Hold::begin(self.call, guard, Limits::of(self.call));

        let has_same_token = inner.grants[0].fencing_token == self.grants[0].fencing_token;
        let is_shared = self.call.run.ledger.borrow().owner_tokens() == OwnerTokens::Shared;
        if is_shared && self.handle().is_valid() && !has_same_token {
            self.call.violate(Check::Tokens, "re-entry changed the fencing token");
        }

        inner.check(Instant::now()).await;
        inner.take_to_release().release().await;
        Ok(())
    }

    async fn outlast(&self) {
        let end = Instant::now() + self.limits.longest_ttl;
        while Instant::now() <= end {
            self.handle().report_progress();
            sleep(PROGRESS_WITHIN / 2).await;
        }
    }

    async fn stall(&self) {
        // A leader that stalled in every term would be replaced, and stand again, for ever.
        if self.call.has_stalled.replace(true) {
            return;
        }

        let idle_since = Instant::now();
        sleep(self.limits.longest_ttl + PROGRESS_WITHIN).await;
        self.check(idle_since).await;
    }

    async fn end(mut self, ending: Ending) -> Result<(), Error> {
        let call = self.call;
        let deadline = self.deadline();

        let released = match ending {
            Ending::Cancel => pending().await,
            Ending::Release if call.recipe.method.is_scoped() => None,
            Ending::Drop => None,
            Ending::Release => Some(self.take_to_release().release().await),
            Ending::TryRelease => Some(self.take_to_release().try_release().await?),
            Ending::CancelRelease => self.take_to_release().release().now_or_never(),
            Ending::ReleaseNow => {
                // A lost lease has already been released, with its minimum.
                if self.handle().is_valid() {
                    self.limits.min_hold = Duration::ZERO;
                }
                Some(self.take_to_release().release_now().await)
            }
            Ending::Leak => {
                let (guard, kept) = self.take_to_detach();
                guard.leak_to(&call.caller.client).await?;
                call.run.ledger.borrow_mut().retain(kept);
                None
            }
            Ending::ReleaseByToken => {
                let (guard, kept) = self.take_to_detach();
                let lease = guard.leak_to(call.run.any_client()).await?;
                drop(kept);
                Some(lease.release().await?)
            }
        };

        let was_too_fast_to_cancel = ending == Ending::CancelRelease && released.is_some();
        if !was_too_fast_to_cancel {
            call.record(ending);
        }

        let is_in_time = call.run.time == Time::Paused && Instant::now() + ROUND_TRIPS < deadline;
        if is_in_time && released.is_some_and(|released| released != Released::Held) {
            call.violate(Check::Agreement, &format!("a valid guard was released as {released:?}"));
        }
        Ok(())
    }
}
