//! Keeps the ledger informed about one holder, even if its call is cancelled.

use std::{rc::Rc, time::Duration};

use tokio::time::Instant;

use crate::{
    agreement,
    call::Call,
    choice::{Ending, Setting},
    handle::Handle,
    ledger::{Access, Check, Evidence as _, Grant, KeptUntil},
    limits::Limits,
    run::Time,
};

/// The library's default.
const HOLD_AFTER_CANCEL: Duration = Duration::from_secs(1);

pub(crate) struct Hold<'a> {
    pub(crate) call: &'a Call<'a>,
    pub(crate) grants: Vec<Grant>,
    pub(crate) limits: Limits,
    /// `None` once a method has consumed the guard.
    handle: Option<Rc<Handle>>,
}

impl<'a> Hold<'a> {
    /// Checks a new grant against the ledger, and enters it there.
    pub(crate) fn begin(call: &'a Call<'a>, handle: Handle, limits: Limits) -> Self {
        let run = call.run;
        let mut grants = Vec::new();
        for &(name, access) in &call.targets {
            let fencing_token = handle.fencing_token(&run.scenario.key(name));
            grants.push(Grant { call: call.id, name, access, fencing_token });
        }
        run.trace(format_args!("{grants:?}"));

        if handle.is_valid() {
            for &grant in &grants {
                for (check, what) in run.ledger.borrow_mut().admit(grant) {
                    call.violate(check, &what);
                }
            }
        }

        let mut hold = Self { call, grants, limits, handle: None };
        hold.attach(handle);
        hold
    }

    pub(crate) fn attach(&mut self, handle: Handle) {
        let handle = Rc::new(handle);
        self.call.run.ledger.borrow_mut().track(&self.grants, &handle);
        if let Some(link) = &self.call.run.faulty_link {
            link.watch(self.call.run, &self.grants, &handle);
        }
        self.handle = Some(handle);
    }

    /// Lets a scoped view outlive its work. It must be invalid before the next holder is granted.
    pub(crate) fn retain_view(&self) {
        let view = self.handle.clone().expect("nothing consumes a view");
        self.call.run.ledger.borrow_mut().retain(view);
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.handle.as_ref().expect("the guard was not consumed")
    }

    /// Returns the end of validity. A delay between the two readings can only make it earlier.
    pub(crate) fn deadline(&self) -> Instant {
        let now = Instant::now();
        now + self.handle().validity_left()
    }

    /// Checks the holder against its limits and the store.
    pub(crate) async fn check(&self, idle_since: Instant) {
        let call = self.call;
        let deadline = self.deadline();

        if self.handle().is_valid() {
            let latest = self.limits.latest_deadline(idle_since, call.run.time);
            let excess = deadline.saturating_duration_since(latest);
            if !excess.is_zero() {
                call.violate(Check::Limits, &format!("valid for {excess:?} too long"));
            }
            agreement::check_held(self).await;
        } else if self.must_have_been_stopped() {
            call.violate(Check::Stopped, "the work continued after a loss");
        } else if call.run.time == Time::Paused && !self.limits.may_have_ended(call) {
            call.violate(Check::Limits, &format!("lost without a cause: {:?}", self.handle()));
        }
    }

    /// Returns `true` if this holder cannot be running while it is invalid.
    fn must_have_been_stopped(&self) -> bool {
        // In real time, a lease can expire in the middle of a poll.
        self.handle().is_view() && self.call.run.time != Time::Real
    }

    /// Takes the guard in order to release it.
    pub(crate) fn take_to_release(&mut self) -> Handle {
        self.expect_min_hold();
        self.take()
    }

    /// Takes the guard for a method that keeps the lock, with `access`. The ledger counts the lock
    /// as held until the second value is dropped, or until the lease may have expired.
    pub(crate) fn take_to_keep(&mut self, access: Access) -> (Handle, Rc<KeptUntil>) {
        for grant in &mut self.grants {
            grant.access = access;
        }

        // The method may restart the lease with its current TTL, which `Shorten` halves.
        let restarted = Instant::now() + self.call.ttl() / 3;
        let kept = Rc::new(KeptUntil(self.deadline().min(restarted)));
        self.call.run.ledger.borrow_mut().track(&self.grants, &kept);
        (self.take(), kept)
    }

    fn take(&mut self) -> Handle {
        self.handle.take().and_then(Rc::into_inner).expect("only the hold owns a guard")
    }

    /// Returns `true` if dropping this hold can cancel work that the lock knows of.
    fn may_be_cancelled(&self) -> bool {
        let Some(handle) = &self.handle else { return false };
        let Call { recipe, run, .. } = self.call;

        // A loss cancels the work too, which keeps the other parts of a composite lock.
        let may_be_unfinished =
            recipe.ending == Ending::Cancel || run.faulty_link.is_some() || !handle.is_valid();
        handle.is_view() && may_be_unfinished && !recipe.has(Setting::ReleaseOnCancel)
    }

    fn expect_min_hold(&self) {
        if self.limits.min_hold.is_zero() {
            return;
        }

        let kept = Rc::new(KeptUntil(self.limits.kept_until(self.call, self.deadline())));
        let mut ledger = self.call.run.ledger.borrow_mut();
        ledger.track(&self.grants, &kept);
        ledger.retain(kept);
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        if self.handle.is_some() {
            self.expect_min_hold();
        }
        if self.may_be_cancelled() {
            self.call.run.allow_held_until(Instant::now() + HOLD_AFTER_CANCEL);
        }
        self.call.run.allow_held_until(self.limits.granted + self.limits.min_hold);
    }
}
