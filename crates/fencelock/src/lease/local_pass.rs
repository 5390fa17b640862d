//! Passes one lease from task to task within a process.
//!
//! ```text
//!   lease at the store   |==================== renewed ====================|
//!   range of fences      | 100 ........................ 163 | 164 ......    |
//!   holds                | A: 100 | B: 101 | C: 102 | ...
//! ```
//!
//! A pass needs no request: the next fencing token comes from the range reserved with the lease,
//! and the deadline is unchanged. One task's time as the holder is its *tenure*.
//!
//! # The length of a turn
//!
//! Each lease starts a new *turn*, which is limited so that other clients do not starve. Passing
//! stops after 32 passes or 20 ms if the store has reported another waiter, and always after half
//! the TTL. Without notifications, a client learns of other waiters only when it renews, so its
//! turn can last until then.
//!
//! # The range of fencing tokens
//!
//! A range has 64 to 4,096 tokens. When half are used, a renewal reserves a range twice as large.
//! If they run out, the local queue doubles the range of its next lease.
//!
//! Unused tokens push the sequence ahead of the clock, so the next lease's range is cut to twice
//! this lease's passes, rounded up to a power of two. An empty local queue forgets its range.
//!
//! See the tests `passes_need_no_requests_and_yield_to_other_clients_needs_extended`,
//! `range_of_tokens_doubles_to_its_limit_during_a_lease_needs_extended`,
//! `next_lease_gets_a_larger_range_after_the_tokens_ran_out_needs_extended` and
//! `unused_tokens_do_not_add_up_ahead_of_the_clock`.

use std::{sync::atomic::Ordering, time::Duration};

use fencelock_core::{AcquireRequest, FencingToken, Moment, Ttl};
use fencelock_store::rt::IgnorePoison;

use super::grant::Granted;
use crate::{
    telemetry::{Meter, MeterCell},
    types::sync::{AtomicBool, AtomicU64, Mutex, MutexGuard},
};

/// The maximum number of consecutive passes while others wait at the store.
const MOST_PASSES: u32 = 32;
/// How long a process keeps a lease for itself while others wait at the store.
const LONGEST_TURN: Duration = Duration::from_millis(20);
/// The initial and maximum number of fencing tokens reserved for local waiters.
pub(crate) const FIRST_RANGE: u32 = 64;
pub(crate) const LARGEST_RANGE: u32 = AcquireRequest::MAX_RESERVE;

/// One grant of a lease to one holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tenure {
    pub(crate) fencing_token: Option<FencingToken>,
    /// When the lease was requested or passed on.
    pub(crate) since: Moment,
    pub(crate) generation: u64,
}

/// The state shared by the successive holders of one lease.
pub(crate) struct LocalPass {
    generation: AtomicU64,
    contended: AtomicBool,
    revoked: AtomicBool,
    passing_ended: AtomicBool,
    /// The current holder's meter.
    pub(crate) meter: MeterCell,
    state: Mutex<State>,
}

struct State {
    tenure: Tenure,
    last_fence: Option<FencingToken>,
    passes: u32,
    /// When this process acquired the lease.
    turn_began: Moment,
    /// The size of the next reservation. `None` while one is in progress.
    next_range: Option<u32>,
    range: u32,
}

impl LocalPass {
    pub(crate) fn new(grant: &Granted) -> Self {
        let tenure =
            Tenure { fencing_token: grant.fencing_token, since: grant.since(), generation: 0 };
        let range = match (grant.fencing_token, grant.last_fence) {
            (Some(own), Some(last)) => last.as_u64().saturating_sub(own.as_u64()),
            _ => 0,
        };
        let range = u32::try_from(range).unwrap_or(LARGEST_RANGE);
        let next_range = range.saturating_mul(2).clamp(FIRST_RANGE, LARGEST_RANGE);

        let state = State {
            tenure,
            last_fence: grant.last_fence,
            passes: 0,
            turn_began: grant.answered,
            next_range: Some(next_range),
            range,
        };

        Self {
            generation: AtomicU64::new(0),
            contended: AtomicBool::new(grant.contended),
            revoked: AtomicBool::new(false),
            passing_ended: AtomicBool::new(false),
            meter: MeterCell::new(),
            state: Mutex::new(state),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    /// Holds the mutex, as another thread may at a fork.
    #[cfg(all(test, unix))]
    pub(crate) fn locked(&self) -> impl Sized {
        self.state()
    }

    pub(crate) fn tenure(&self) -> Tenure {
        self.state().tenure
    }

    /// Returns the current holder's meter and hold time.
    pub(crate) fn measured(&self, now: Moment) -> (Meter, Duration) {
        (self.meter.get(), now.saturating_since(self.tenure().since))
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Records that others wait at the store, which tightens the pass limits.
    pub(crate) fn set_contended(&self) {
        self.contended.store(true, Ordering::Release);
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.contended.load(Ordering::Acquire)
    }

    pub(crate) fn set_revoked(&self) {
        self.revoked.store(true, Ordering::Release);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Acquire)
    }

    /// Makes the current holder the last one.
    ///
    /// Call this before the lease token is exposed, and before a request is sent that changes the
    /// lease's mode, TTL or current tokens. The store may execute it although the call fails.
    pub(crate) fn end_passing(&self) {
        self.passing_ended.store(true, Ordering::Release);
    }

    pub(super) fn has_passing_ended(&self) -> bool {
        self.passing_ended.load(Ordering::Acquire) || self.is_revoked()
    }

    /// Counts the turn from `now`.
    pub(crate) fn begin_turn(&self, now: Moment) {
        self.state().turn_began = now;
    }

    /// Starts the next tenure if the turn and the range of fencing tokens allow it.
    pub(super) fn pass(&self, now: Moment, ttl: Ttl) -> Option<Tenure> {
        let mut state = self.state();

        let turn = now.saturating_since(state.turn_began);
        let half_ttl = ttl.as_duration() / 2;
        let has_turn_left = if self.is_contended() {
            state.passes < MOST_PASSES && turn < LONGEST_TURN.min(half_ttl)
        } else {
            turn < half_ttl
        };
        if !has_turn_left {
            return None;
        }

        let own = state.tenure.fencing_token?;
        let next = own.next()?;
        let last = state.last_fence?;
        if next > last {
            return None;
        }

        state.passes += 1;
        let generation = state.tenure.generation + 1;
        state.tenure = Tenure { fencing_token: Some(next), since: now, generation };
        self.generation.store(generation, Ordering::Release);
        Some(state.tenure)
    }

    pub(crate) fn passes(&self) -> u32 {
        self.state().passes
    }

    /// Whether no fencing token is left for another holder.
    pub(crate) fn is_used_up(&self) -> bool {
        let state = self.state();
        let Some(last_reserved) = state.last_fence else { return true };
        state.tenure.fencing_token.is_some_and(|own| own >= last_reserved)
    }

    /// Returns how many tokens to reserve if half are used and no reservation is in progress. The
    /// caller must then call [`LocalPass::range_reserved`].
    pub(crate) fn wants_range(&self) -> Option<u32> {
        let mut state = self.state();
        let own = state.tenure.fencing_token?;
        let last_reserved = state.last_fence.unwrap_or(own);
        let left = last_reserved.as_u64().saturating_sub(own.as_u64());
        if left > u64::from(state.range) / 2 {
            return None;
        }
        state.next_range.take()
    }

    /// Records the result of a reservation, successful or not.
    pub(crate) fn range_reserved(&self, requested: u32, last: Option<FencingToken>) {
        let mut state = self.state();
        if let Some(last) = last
            && state.last_fence.is_none_or(|known| last > known)
        {
            state.last_fence = Some(last);
            state.range = requested;
            state.next_range = Some(requested.saturating_mul(2).min(LARGEST_RANGE));
        } else {
            state.next_range = Some(requested);
        }
    }
}
