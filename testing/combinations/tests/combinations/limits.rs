//! What the documentation promises about the length of a hold.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    call::Call,
    choice::{Action, Setting},
    run::{ROUND_TRIPS, Time},
    scenario::{MAX_HOLD, PROGRESS_WITHIN},
};

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// When the caller received the lock.
    pub(crate) granted: Instant,
    pub(crate) min_hold: Duration,
    /// The longest TTL that the holder has asked for.
    pub(crate) longest_ttl: Duration,
    has_max_hold: bool,
    needs_progress: bool,
    is_renewed: bool,
}

impl Limits {
    /// Returns the limits of a lock that `call` has just acquired.
    pub(crate) fn of(call: &Call<'_>) -> Self {
        Self {
            granted: Instant::now(),
            min_hold: call.recipe.min_hold(),
            longest_ttl: call.ttl(),
            has_max_hold: call.recipe.has(Setting::MaxHold),
            needs_progress: call.recipe.has(Setting::ProgressWithin),
            is_renewed: call.recipe.is_renewed(),
        }
    }

    /// Returns the limits after an adoption, which keeps only the TTL.
    pub(crate) fn adopted(self) -> Self {
        Self {
            min_hold: Duration::ZERO,
            has_max_hold: false,
            needs_progress: false,
            is_renewed: true,
            ..self
        }
    }

    /// Returns the latest end of validity for a holder that has done nothing since `idle_since`.
    pub(crate) fn latest_deadline(&self, idle_since: Instant, time: Time) -> Instant {
        let last_renewal = if !self.is_renewed {
            idle_since
        } else if self.needs_progress && time == Time::Paused {
            // In real time, a renewal can be sent long after the keeper has checked for progress.
            idle_since + PROGRESS_WITHIN
        } else {
            Instant::now()
        };

        let expiry = last_renewal + self.longest_ttl;
        if self.has_max_hold { expiry.min(self.granted + MAX_HOLD) } else { expiry }
    }

    /// Returns `true` if a limit can explain a loss by now.
    pub(crate) fn may_have_ended(&self, call: &Call<'_>) -> bool {
        let recipe = call.recipe;
        let age = call.started.elapsed() + ROUND_TRIPS;
        let shortest_ttl =
            if recipe.actions.contains(&Action::Shorten) { call.ttl() / 2 } else { call.ttl() };

        // Nothing reports progress for one part while the next is awaited.
        let misses_reports = recipe.has_parts() || recipe.actions.contains(&Action::Stall);
        let can_expire = !self.is_renewed || (self.needs_progress && misses_reports);

        (self.has_max_hold && age >= MAX_HOLD) || (can_expire && age >= shortest_ttl)
    }

    /// Returns until when `min_hold` must keep a lock that is released now, valid until `deadline`.
    pub(crate) fn kept_until(&self, call: &Call<'_>, deadline: Instant) -> Instant {
        let is_released_in_time =
            call.run.time == Time::Paused && Instant::now() + ROUND_TRIPS < deadline;
        if is_released_in_time {
            let end = self.granted + self.min_hold.min(call.run.max_ttl) - ROUND_TRIPS;
            // A part's minimum ends with its `max_hold`, which counts from its own earlier grant.
            if self.has_max_hold && call.recipe.has_parts() { end.min(deadline) } else { end }
        } else {
            // The grant may have come long before its task ran, and the release may come too late.
            deadline.min(call.started + self.min_hold - ROUND_TRIPS)
        }
    }
}
