//! Remembers what has shown a waiting call that its lock is busy.

use std::time::Duration;

use fencelock_core::Moment;

use crate::{
    engine::Context,
    types::{BusyView, HolderView, Obstacle},
};

#[derive(Default)]
pub(crate) struct Contention {
    /// The last known holder, and when the store reported it.
    seen: Option<(BusyView, Moment)>,
    was_refused: bool,
    /// Whether the caller waited in a queue, which shows that the lock is busy.
    was_queued: bool,
}

impl Contention {
    /// Returns `true` if the store has replied to this caller that the lock is busy.
    pub(crate) const fn was_refused(&self) -> bool {
        self.was_refused
    }

    pub(super) const fn is_known_busy(&self) -> bool {
        self.seen.is_some() || self.was_queued
    }

    /// Returns when the store last reported a holder.
    pub(super) fn seen_at(&self) -> Option<Moment> {
        self.seen.as_ref().map(|(_, at)| *at)
    }

    /// Returns `true` if `view` shows another holder or position than the last one.
    pub(super) fn is_news(&self, view: &BusyView) -> bool {
        match &self.seen {
            Some((last, _)) => !is_same_holder(last, view),
            None => true,
        }
    }

    pub(crate) fn note_queued(&mut self) {
        self.was_queued = true;
    }

    pub(super) fn note_refused(&mut self) {
        self.was_refused = true;
    }

    pub(super) fn restart(&mut self) {
        self.was_refused = false;
    }

    pub(super) fn see(&mut self, view: BusyView, at: Moment) {
        self.seen = Some((view, at));
    }

    /// Returns `true` if the last known holder may be a grant that this client has abandoned.
    pub(super) fn may_be_own(&self) -> bool {
        self.seen.as_ref().is_some_and(|(view, _)| view.may_be_own)
    }

    pub(super) fn see_if_newer(&mut self, view: BusyView, at: Moment) {
        if self.seen_at().is_none_or(|seen_at| at > seen_at) {
            self.see(view, at);
        }
    }

    /// Returns what kept the lock from a wait that ends at `now`.
    pub(super) fn take_obstacle(&mut self, context: &Context, now: Moment) -> Obstacle {
        match self.seen.take() {
            Some((view, at)) => Obstacle::Seen {
                age: now.saturating_since(at),
                own_hold: own_hold(context, &view),
                view: Box::new(view),
            },
            None if self.was_queued => Obstacle::EarlierTasks,
            None => Obstacle::Unknown,
        }
    }
}

/// Returns how long this client has held the busy name. The store's view prevails over a local lease
/// that it may have ended.
fn own_hold(context: &Context, view: &BusyView) -> Option<Duration> {
    let is_other_process = view.holder.pid.is_some_and(|pid| pid != context.process);
    if is_other_process || view.holder.sharing.is_some() {
        return None;
    }

    for cell in &context.keeper.leases() {
        if cell.is_valid() && cell.info.names.iter().any(|name| *name == view.name) {
            return Some(cell.age());
        }
    }
    None
}

/// Compares holder and queue position, ignoring the remaining time.
fn is_same_holder(old: &BusyView, new: &BusyView) -> bool {
    old.name == new.name && old.position == new.position && is_same_hold(&old.holder, &new.holder)
}

fn is_same_hold(old: &HolderView, new: &HolderView) -> bool {
    let same_process = old.host == new.host && old.pid == new.pid && old.label == new.label;
    let old_shares = old.sharing.as_ref().map(|sharing| (sharing.holders, sharing.used));
    let new_shares = new.sharing.as_ref().map(|sharing| (sharing.holders, sharing.used));

    same_process && old.fencing_token == new.fencing_token && old_shares == new_shares
}
