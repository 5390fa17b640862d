//! The FIFO queue of a client's exclusive waiters for one name. Only its head waits at the store.
//!
//! ```text
//!   head (waiting at the store) --granted--> holder (its position is stored in the lease)
//!     | on timeout or cancellation: the next waiter becomes the head and inherits the store entry
//!     | on release: the next waiter gets the lease, with the next fencing token
//!     | on loss, at the pass limit, or after a second: the next waiter becomes the head
//!     v
//!   waiters [ next | .. | last ]
//! ```

use std::sync::Arc;

use fencelock_store::rt;

use super::{
    admission,
    queue_entry::QueueEntry,
    queues::{Baton, Class, LocalQueues, Queue, Waiter},
    wait_state::WaitState,
};
use crate::{
    engine::{Context, Gate, SlotHandle, reserve_more, subscriptions},
    guard::Guard,
    lease::{FIRST_RANGE, LARGEST_RANGE, LeaseCell, LocalQueue, Tenure},
    telemetry::Meter,
    types::Error,
};

/// Waits behind this client's other tasks, then at the store.
pub(super) async fn lock(wait: &mut WaitState<'_>, queues: &LocalQueues) -> Result<Guard, Error> {
    let WaitState { context, plan, .. } = *wait;
    let mut place = Place::enter(context, queues.get(plan.names(), Class::Passing));
    if !place.entered_as_head
        && let Some(guard) = place.follow(wait).await?
    {
        return Ok(place.hold(guard));
    }

    let handle = place.handle.as_ref().expect("only `hold` takes the handle");
    wait.share_with(Arc::clone(handle.gate()));

    let entry = place.entry.get_or_insert_with(|| Box::new(QueueEntry::new(context, plan)));
    let guard = {
        let granted = entry.granted(wait);
        rt::pin!(granted);
        handle.keep_during(granted).await?
    };

    // Only a lease with local waiters comes with spare tokens. It can be passed on without any
    // request, so nothing else would tell it of another client's waiter before its renewal.
    let local = &guard.cell().local;
    if !local.is_used_up() && !local.is_contended() {
        subscriptions::listen(context, guard.cell());
    }

    handle.gate().update(|queue, _| queue.held_by(guard.cell()));
    Ok(place.hold(guard))
}

/// A waiter's position. Dropping it passes any lease or store entry to the next waiter.
struct Place {
    context: Arc<Context>,
    /// `None` once the position is stored in the lease.
    handle: Option<SlotHandle<Queue>>,
    entry: Option<Box<QueueEntry>>,
    entered_as_head: bool,
}

impl Place {
    fn enter(context: &Arc<Context>, queue: Arc<Gate<Queue>>) -> Self {
        let entered = queue.try_enter(&Waiter::Among(1));
        let entered_as_head = entered.is_ok();
        let (Ok(handle) | Err(handle)) = entered;

        Self { context: Arc::clone(context), handle: Some(handle), entry: None, entered_as_head }
    }

    /// Waits to inherit the lease, or else to become the head.
    async fn follow(&mut self, wait: &mut WaitState<'_>) -> Result<Option<Guard>, Error> {
        let Some(handle) = &self.handle else { return Ok(None) };

        // Reserving tokens also renews the lease, so do it only if this waiter can inherit it.
        if let Some(cell) = handle.gate().update(|queue, _| queue.cell.upgrade())
            && cell.is_valid()
            && wait.plan.fits(&cell)
        {
            reserve_more(&self.context, &cell);
        }

        let follower = Waiter::Follower(Arc::new(wait.plan.clone()));
        admission::wait_locally(wait, handle, &follower).await?;

        match handle.take_baton() {
            // The lease may have been lost before this task woke up.
            Some(Baton::Guard(guard)) if guard.is_valid() => return Ok(Some(*guard)),
            Some(Baton::Entry(mut entry)) => {
                entry.taken_over();
                self.entry = Some(entry);
            }
            _ => {}
        }
        Ok(None)
    }

    /// Stores the position in the lease, so that a release or a loss advances the queue.
    fn hold(&mut self, guard: Guard) -> Guard {
        if let Some(handle) = self.handle.take() {
            let holder = Holder { context: Arc::clone(&self.context), handle };
            guard.cell().set_turn(Box::new(holder));
        }
        guard
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Some(handle) = &self.handle else { return };
        if self.context.is_forked() {
            return;
        }

        let mut entry = match handle.take_baton() {
            Some(Baton::Guard(guard)) => {
                // Releasing the lease advances the queue.
                drop(self.hold(*guard));
                return;
            }
            Some(Baton::Entry(entry)) => Some(entry),
            _ => self.entry.take().filter(|entry| entry.is_active()),
        };

        handle.pass(|_, next| match next {
            Waiter::Follower(plan) => {
                let inherited = entry.take_if(|entry| entry.fits(plan))?;
                Some(Baton::Entry(inherited))
            }
            Waiter::Among(_) => None,
        });
    }
}

/// The position of the task that holds the lease.
struct Holder {
    context: Arc<Context>,
    handle: SlotHandle<Queue>,
}

impl LocalQueue for Holder {
    fn pass_on(&self, cell: &Arc<LeaseCell>, tenure: &Tenure) -> bool {
        let context = &self.context;
        // The next holder replaces the meter.
        let meter = cell.local.meter.get();

        let is_passed = self.handle.pass(|queue, next| {
            let fits = matches!(next, Waiter::Follower(plan) if plan.fits(cell));
            if fits && let Some(next_tenure) = cell.pass() {
                let guard = Guard::passed(Arc::clone(context), Arc::clone(cell), next_tenure);
                return Some(Baton::Guard(Box::new(guard)));
            }

            queue.range = next_range(queue.range, cell, fits);
            None
        });

        if is_passed {
            Meter::held(|| (meter, context.clock.now().saturating_since(tenure.since)));
            reserve_more(context, cell);
        }
        is_passed
    }
}

/// Returns how many fencing tokens to reserve after a lease that could not be passed on.
fn next_range(mut range: u32, cell: &LeaseCell, fits: bool) -> u32 {
    let ran_out = fits && cell.local.is_used_up();
    if ran_out {
        let doubled = range.max(FIRST_RANGE).saturating_mul(2);
        range = doubled.min(LARGEST_RANGE);
    }

    // Unused tokens put the name ahead of the store's clock, so limit the next range to about twice
    // what this lease needed.
    let passes = cell.local.passes().min(LARGEST_RANGE);
    let needed = passes.saturating_mul(2).next_power_of_two();
    range.min(needed.max(FIRST_RANGE))
}
