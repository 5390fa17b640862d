//! The lease state shared by a guard and the keeper.
//!
//! The deadline and state are mirrored in atomics next to the locked [`Lease`], so `is_valid` needs
//! only two loads and a clock read, and never blocks on any thread. After a fork, the child's copy
//! is invalid because the parent owns the lease.

use std::{
    fmt,
    panic::{self, AssertUnwindSafe},
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use fencelock_core::{
    Drift, FencingToken, Holder, Lease, LeaseState, LossReason, Mode, Moment, ReleaseRequest, Ttl,
};
use fencelock_store::{
    Clock,
    rt::{self, IgnorePoison},
};

use super::{
    grant::{Granted, LeaseInfo, Source},
    local_pass::{LocalPass, Tenure},
    policy::{HoldLimits, Kept},
    router::RouteGuard,
    shortening::Shortenings,
    state::encode,
    turn::Turn,
    work::Work,
};
use crate::{
    telemetry::{Candidate, Meter},
    types::{
        Error, Ticket,
        sync::{AtomicU8, AtomicU64, Mutex, MutexGuard},
    },
};

pub(crate) struct LeaseCell {
    pub(crate) info: LeaseInfo,
    pub(crate) limits: HoldLimits,
    pub(super) clock: Clock,
    pub(super) drift: Drift,
    /// The duration of the original grant.
    granted: Duration,
    pub(crate) work: Work,
    /// Whether a write lock has become a read lock.
    pub(crate) downgraded: AtomicBool,
    /// Whether the store may have replaced the fencing token with that of a cross-slot set.
    pub(crate) raised: AtomicBool,
    /// The published deadline. A reader that finds it in the past resets it to [`Moment::START`],
    /// after which no renewal can move it.
    pub(super) deadline: AtomicU64,
    pub(super) state: AtomicU8,
    lease: Mutex<Tracked>,
    /// The index in the keeper's slab plus one, or zero if unregistered.
    pub(crate) slot: AtomicUsize,
    pub(super) changed: rt::sync::Notify,
    pub(crate) local: LocalPass,
    /// Routes wakeups to this lease.
    pub(crate) route: OnceLock<RouteGuard>,
    /// The head position in the local queue. The lease owns it so that a loss advances the queue
    /// even if the guard is kept.
    pub(super) turn: Mutex<Option<Turn>>,
}

pub(super) struct Tracked {
    pub(super) lease: Lease,
    /// When the last renewal was sent, if one was since the last success.
    pub(super) last_try: Option<Moment>,
    /// The number of renewals since the last success.
    pub(super) tries: u32,
    /// Why the last renewal failed, if none has succeeded since.
    pub(super) renewal_error: Option<Error>,
    /// Whether automatic renewal has stopped, because the lease is becoming a ticket.
    pub(super) is_detaching: bool,
    /// The latest possible expiry in the store, including unanswered renewals.
    pub(super) store_end: Moment,
    /// The latest possible expiry in the store, according to its replies alone.
    pub(super) confirmed_end: Moment,
    /// The number of renewals that the store may have applied, but has not confirmed.
    pub(super) unconfirmed_renewals: u64,
    /// The longest TTL that the acquire or any renewal has asked for.
    pub(super) longest_ttl: Ttl,
    /// The total of clock steps since the grant, and when the request that revealed the last one
    /// was sent.
    pub(super) stepped: Option<(Duration, Moment)>,
    pub(super) shortenings: Shortenings,
    /// Counts an election's term. The lease owns it so that a loss ends the count even if the guard
    /// is kept.
    leader: Option<Box<Candidate>>,
}

impl Tracked {
    pub(super) fn count_confirmation(&mut self) {
        self.unconfirmed_renewals = self.unconfirmed_renewals.saturating_sub(1);
    }

    /// Adds a clock step to the total. Returns `false` if the total already includes it.
    fn record_step(&mut self, by: Duration, seen: Moment) -> bool {
        let mut total = by;
        if let Some((earlier, last_seen)) = self.stepped {
            if last_seen >= seen {
                return false;
            }
            total = total.saturating_add(earlier);
        }

        self.stepped = Some((total, seen));
        true
    }
}

/// The state of a lease when its release began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    WasHeld,
    /// The deadline had passed, but the loss had not been reported.
    Expired(LossReason),
    WasLost(LossReason),
    WasReleased,
}

impl LeaseCell {
    pub(crate) fn new(info: LeaseInfo, grant: Granted, drift: Drift, clock: Clock) -> Self {
        let Granted { ttl, left, sent, answered, .. } = grant;
        let whole = ttl.as_duration();
        let lease = match grant.source {
            Source::Reply => Lease::granted(ttl, left.min(whole), drift, sent),
            Source::WholeClaimFound => {
                Lease::handed_off(ttl, whole, left.min(whole), drift, sent, answered)
            }
            Source::Wakeup { claim } => Lease::handed_off(ttl, claim, left, drift, sent, answered),
        };

        let limits = HoldLimits::new(info.policy, grant.since(), answered);
        let lease = lease.limited(limits.max_hold_end());
        let granted = match grant.source {
            Source::Reply | Source::WholeClaimFound => left,
            Source::Wakeup { claim } => claim,
        };
        let store_end = store_end(drift, granted, answered);

        Self {
            info,
            limits,
            clock,
            drift,
            granted,
            work: Work::new(),
            downgraded: AtomicBool::new(false),
            raised: AtomicBool::new(false),
            deadline: AtomicU64::new(lease.deadline().as_nanos()),
            state: AtomicU8::new(encode(lease.state())),
            lease: Mutex::new(Tracked {
                lease,
                last_try: None,
                tries: 0,
                renewal_error: None,
                is_detaching: false,
                store_end,
                confirmed_end: store_end,
                unconfirmed_renewals: 0,
                longest_ttl: ttl,
                stepped: None,
                shortenings: Shortenings::default(),
                leader: None,
            }),
            slot: AtomicUsize::new(0),
            changed: rt::sync::Notify::new(),
            local: LocalPass::new(&grant),
            route: OnceLock::new(),
            turn: Mutex::new(None),
        }
    }

    /// Counts this lease as a term of leadership until it is lost or released.
    pub(crate) fn count_as_leader(&self) {
        let leader = Box::new(Candidate::leader(self.info.names.first()));

        let mut tracked = self.tracked();
        if !tracked.lease.state().is_final() {
            tracked.leader = Some(leader);
        }
    }

    /// Records a revocation and wakes its waiters. The lease stays valid.
    pub(crate) fn set_revoked(&self) {
        self.local.set_revoked();
        self.wake_waiters();
    }

    fn wake_waiters(&self) {
        // Wakers are user code. A panic in one must not stop the caller from unregistering,
        // reporting and releasing the lease.
        let wake = AssertUnwindSafe(|| self.changed.notify_waiters());
        let _panicked = panic::catch_unwind(wake);
    }

    /// Returns the duration of the original grant.
    pub(crate) const fn remaining_at_grant(&self) -> Duration {
        self.granted
    }

    /// Describes the lease as an inspection would.
    pub(crate) fn as_holder(&self) -> Holder {
        let mut holder = Holder::new(Some(self.validity_left()));
        holder.metadata = self.info.metadata.clone();
        holder.fencing_token = self.fencing_token();
        holder
    }

    pub(super) fn tracked(&self) -> MutexGuard<'_, Tracked> {
        self.lease.lock().ignore_poison()
    }

    /// Applies `change`, publishes the result to the atomics and wakes waiters.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Tracked) -> T) -> T {
        let mut tracked = self.tracked();
        let state = tracked.lease.state();
        let deadline = tracked.lease.deadline();
        let result = change(&mut tracked);

        let changed = state != tracked.lease.state() || deadline != tracked.lease.deadline();
        if changed {
            debug_assert!(!state.is_final(), "a final state must not change");
            // This has no effect if a reader reset the deadline, or a renewal already moved it.
            self.move_deadline(deadline, tracked.lease.deadline());
            self.state.store(encode(tracked.lease.state()), Ordering::Release);
        }
        let over = changed && tracked.lease.state().is_final();
        let leader = if over { tracked.leader.take() } else { None };
        drop(tracked);

        // This calls the user's recorder, so the lease must be unlocked.
        drop(leader);
        if over && self.info.mode.kind().is_held() {
            Meter::held(|| self.local.measured(self.clock.now()));
        }
        if changed {
            self.wake_waiters();
        }
        result
    }

    /// Marks the lease as lost. Returns `true` for the one caller that must report it.
    pub(crate) fn lose(&self, reason: LossReason) -> bool {
        self.change(|tracked| {
            let was_live = !tracked.lease.state().is_final();
            tracked.lease.handle_lost(reason);
            was_live
        })
    }

    /// Ends validity before a release is sent, and returns the previous state.
    pub(crate) fn releasing(&self) -> Ending {
        self.change(|tracked| match tracked.lease.state() {
            LeaseState::Lost(reason) => Ending::WasLost(reason),
            LeaseState::Released => Ending::WasReleased,
            // Read the clock under the lock, so that an expiry that a reader has seen stands.
            _ => match tracked.lease.handle_releasing(self.clock.now()) {
                LeaseState::Lost(reason) => Ending::Expired(reason),
                _ => Ending::WasHeld,
            },
        })
    }

    /// Applies a forward step of the store's clock, shortening a lease last confirmed before
    /// `seen`. Returns `true` if no validity remains.
    pub(crate) fn clock_stepped(&self, by: Duration, seen: Moment) -> bool {
        let now = self.clock.now();
        self.change(|tracked| {
            let is_new = tracked.record_step(by, seen);
            if !is_new {
                return false;
            }

            let lease = &mut tracked.lease;
            if lease.state().is_final() || lease.last_success() >= seen {
                return false;
            }

            let left = lease.deadline().saturating_since(now).saturating_sub(by);
            if left < Ttl::MIN.as_duration() {
                return true;
            }
            let Ok(rest) = Ttl::new(left) else {
                // More than the longest TTL remains.
                return false;
            };
            if self.drift.validity(rest.as_duration()).is_zero() {
                return true;
            }

            // Later renewals still ask for the whole TTL.
            let ttl = lease.ttl();
            lease.handle_shortening(rest, now);
            lease.set_ttl(ttl);
            false
        })
    }

    pub(crate) fn ticket(&self, ttl: Ttl) -> Ticket {
        let info = &self.info;
        let mut ticket = Ticket::new(info.names.clone(), info.token, ttl, self.fencing_token());
        if info.chosen_token.is_some() {
            ticket.value.clone_from(&info.value);
        }
        ticket
    }

    pub(crate) fn release_request(&self) -> ReleaseRequest {
        let mut request = ReleaseRequest::new(self.info.names.clone(), self.info.token);
        request.retain = self.info.retain;
        request.value.clone_from(&self.info.value);
        request.mode = Some(self.mode());
        request
    }

    /// Returns how the store holds the lease now.
    pub(super) fn mode(&self) -> Mode {
        if self.downgraded.load(Ordering::Relaxed) { Mode::Shared } else { self.info.mode.clone() }
    }

    pub(crate) fn ttl(&self) -> Ttl {
        self.tracked().lease.ttl()
    }

    /// Returns the latest possible expiry in the store, after which no clean-up is needed.
    pub(crate) fn store_end(&self) -> Moment {
        self.tracked().store_end
    }

    /// Works like [`Self::store_end`], but leaves out the renewals that have no reply.
    pub(crate) fn confirmed_end(&self) -> Moment {
        self.tracked().confirmed_end
    }

    /// Returns how long a release leaves this lease in the store.
    pub(crate) fn kept(&self) -> Kept {
        let until = self.limits.kept_until();
        if until == Moment::START {
            return Kept::NOT;
        }

        // An unconfirmed renewal may have extended some copies, so only `store_end` is safe then.
        // It assumes that each renewal arrived at its timeout, so it overestimates a confirmed end.
        let tracked = self.tracked();
        let is_confirmed = tracked.unconfirmed_renewals == 0;
        let end = if is_confirmed { tracked.confirmed_end } else { tracked.store_end };

        // Both ends allow for drift, which must not make a hold of one TTL look shorter.
        let allowance = drift_allowance(self.drift, tracked.lease.ttl().as_duration());
        let may_last_longer = end > until.saturating_add(allowance);
        Kept { until, may_last_longer }
    }

    /// Returns when the last request that confirmed the lease was sent.
    pub(crate) fn confirmed_at(&self) -> Moment {
        self.tracked().lease.last_success()
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.info.process != rt::process_id()
    }

    /// Returns how long the current holder has had the lease.
    pub(crate) fn age(&self) -> Duration {
        self.clock.now().saturating_since(self.local.tenure().since)
    }

    /// Returns the current holder's fencing token.
    pub(crate) fn fencing_token(&self) -> Option<FencingToken> {
        self.local.tenure().fencing_token
    }

    /// Returns `false` once `hold` has been passed on.
    pub(crate) fn is_current(&self, hold: &Tenure) -> bool {
        self.local.generation() == hold.generation
    }
}

/// Returns the latest expiry of a lease with `left` to run at `answered`, assuming the slowest
/// store clock that the drift allows.
pub(super) fn store_end(drift: Drift, left: Duration, answered: Moment) -> Moment {
    answered.saturating_add(left).saturating_add(drift_allowance(drift, left))
}

fn drift_allowance(drift: Drift, left: Duration) -> Duration {
    left.saturating_sub(drift.validity(left))
}

impl fmt::Debug for LeaseCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("names", &self.info.names)
            .field("fencing_token", &self.fencing_token())
            .field("state", &self.state())
            .field("validity_left", &self.validity_left())
            .finish()
    }
}
