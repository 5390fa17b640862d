//! Limits how many of a client's tasks wait at the store for one name. The rest wait locally.
//!
//! A few waiters per client keep the store's queue short, so clients take turns and a burst costs
//! each task a fixed number of requests.

use std::sync::Arc;

use fencelock_core::{Mode, Moment};
use fencelock_store::{BoxFuture, Hints, rt};

use super::{
    ballots, hinted, polling,
    queue_entry::QueueEntry,
    queues::{Baton, Class, LocalQueues, Queue, Waiter},
    wait_state::WaitState,
};
use crate::{
    engine::{Context, Gate, SlotHandle, is_held_by},
    guard::Guard,
    lease::Mailbox,
    types::{Error, Order},
};

/// How many tasks wait at the store.
const AT_THE_STORE: usize = 16;
/// The same for a mutex with `strict_fifo`, whose callers want the order of arrival across clients.
const AT_THE_STORE_STRICT: usize = 1_024;
/// The same on a quorum, where waiters keep no position and each of their ballots must be undone.
const AT_A_QUORUM: usize = 4;

/// How a task waits at the store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Queue,
    Hinted(Hints),
    Ballots,
    Polling,
}

impl Method {
    pub(super) fn of(context: &Context) -> Self {
        let can = context.store.capabilities();
        if can.hints != Hints::None {
            Self::Hinted(can.hints)
        } else if can.queue {
            Self::Queue
        } else if can.wakeups {
            Self::Ballots
        } else {
            Self::Polling
        }
    }

    /// Returns how many tasks may wait at the store.
    const fn slots(self, order: Order) -> usize {
        match (self, order) {
            // Redisson's fair lock keeps its order without hand-offs.
            (Self::Queue | Self::Hinted(Hints::All), Order::Strict) => AT_THE_STORE_STRICT,
            (Self::Ballots, _) => AT_A_QUORUM,
            _ => AT_THE_STORE,
        }
    }
}

/// Waits at the store once few enough of this client's tasks do.
pub(super) async fn lock(wait: &mut WaitState<'_>, queues: &LocalQueues) -> Result<Guard, Error> {
    let plan = wait.plan;
    let Some(class) = class(wait) else { return wait_at_the_store(wait, None).await };
    let Mode::Owned(owner) = plan.mode() else {
        return lock_through(wait, queues.get(plan.names(), class)).await;
    };

    // An owner's tasks skip the common queue when it gets the lock, so limit their number first.
    let owner_queue = queues.get(plan.names(), Class::Owner(owner.clone()));
    let handle = enter(wait, owner_queue).await?;

    let common_queue = queues.get(plan.names(), class);
    handle.keep_during(Box::pin(lock_through(wait, common_queue))).await
}

/// Waits for a slot of `queue`, and keeps it while waiting at the store.
async fn lock_through(wait: &mut WaitState<'_>, queue: Arc<Gate<Queue>>) -> Result<Guard, Error> {
    let handle = enter(wait, queue).await?;
    let guard = handle.keep_during(wait_at_the_store(wait, Some(&handle))).await?;

    if !wait.contention.was_refused() {
        for followers in wait.followers() {
            followers.failed(None);
            followers.add_slot();
        }
    }
    Ok(guard)
}

/// Starts the strategy that suits the store. It is boxed so that a task that still waits locally
/// stays small.
fn wait_at_the_store<'a>(
    wait: &'a mut WaitState<'_>,
    handle: Option<&SlotHandle<Queue>>,
) -> BoxFuture<'a, Result<Guard, Error>> {
    let WaitState { context, plan, .. } = *wait;
    match Method::of(context) {
        Method::Hinted(hints) => Box::pin(hinted::lock(wait, hints)),
        Method::Ballots => Box::pin(ballots::lock(wait)),
        Method::Polling => Box::pin(polling::lock(wait, &context.settings.retry)),
        Method::Queue => {
            let mut entry = QueueEntry::new(context, plan);
            if let Some(handle) = handle {
                let baton = Baton::Withdrawal { _on_drop: entry.withdrawal() };
                handle.attach(&**context, baton);
            }
            Box::pin(async move { entry.granted(wait).await })
        }
    }
}

/// Returns the class of the waiter's queue, or `None` if it must go to the store at once.
fn class(wait: &WaitState<'_>) -> Option<Class> {
    let mode = wait.plan.mode();
    // A latch or barrier must see every waiter, and a chosen token may re-take the lock.
    if !mode.kind().is_held() || wait.plan.chosen_token().is_some() {
        return None;
    }

    if wait.is_ordered() {
        return Some(Class::Ordered(mode.kind(), mode.limit()));
    }
    match mode {
        Mode::Owned(_) => Some(Class::AnyOwner),
        _ => Some(Class::Unordered(mode.clone())),
    }
}

/// Waits for a slot of `queue`, whose other tasks then learn what this one sees.
async fn enter(
    wait: &mut WaitState<'_>,
    queue: Arc<Gate<Queue>>,
) -> Result<SlotHandle<Queue>, Error> {
    let slots = Method::of(wait.context).slots(wait.options.order);
    let waiter = Waiter::Among(slots);
    let handle = match queue.try_enter(&waiter) {
        Ok(handle) => handle,
        Err(handle) => {
            Box::pin(wait_or_reenter(wait, &handle, &waiter)).await?;
            handle
        }
    };

    wait.share_with(Arc::clone(handle.gate()));
    Ok(handle)
}

/// Waits for a slot. A re-entrant waiter needs none while its owner holds the lock, because the
/// tasks ahead of it are waiting for that owner.
///
/// A dropped guard is released in the background. An owner that locks again at once can therefore
/// still appear to hold the lock, and pass the tasks that wait for a slot.
async fn wait_or_reenter(
    wait: &mut WaitState<'_>,
    handle: &SlotHandle<Queue>,
    waiter: &Waiter,
) -> Result<(), Error> {
    let WaitState { context, plan, .. } = *wait;
    let is_own_queue = handle.gate().update(|queue, _| queue.is_of_one_owner());
    let owner = match plan.mode() {
        Mode::Owned(owner) if !is_own_queue => owner,
        _ => return wait_locally(wait, handle, waiter).await,
    };

    let mailbox = Arc::<Mailbox>::default();
    let _registration = context.owners.register(plan.names(), plan.mode(), &mailbox);
    let reenters = async {
        if !is_held_by(context, plan.names(), owner).await {
            mailbox.notified().await;
        }
    };

    match rt::first(wait_locally(wait, handle, waiter), reenters).await {
        Some(result) => result,
        // The owner holds the lock, so this task skips the queue.
        None => {
            handle.leave();
            Ok(())
        }
    }
}

/// Waits for a slot until the wait limit, and reports what the tasks at the store have seen.
pub(super) async fn wait_locally(
    wait: &mut WaitState<'_>,
    handle: &SlotHandle<Queue>,
    waiter: &Waiter,
) -> Result<(), Error> {
    let context: &Context = wait.context;
    let queue = handle.gate();
    context.keeper.start()?;
    // Without a limit, waiting for another task of this client needs no timer.
    if wait.deadline.has_limit() {
        wait.check_can_wait()?;
    }

    wait.trace.contended();
    wait.contention.note_queued();
    if wait.options.on_busy.is_some() {
        see_holder(wait, queue);
    }

    let mut check = wait.check_after(Moment::START);
    let is_admitted = loop {
        let is_admitted = handle.admitted(context, waiter, wait.deadline.cap(check)).await;
        context.check_open()?;
        if is_admitted || check == Moment::NEVER || wait.is_over() {
            break is_admitted;
        }

        request_check(context, queue);
        check = wait.check_after(check);
    };

    if !is_admitted || wait.is_over() {
        see_holder(wait, queue);
    }
    inherit_failure(wait, queue);
    wait.deadline.note_delay_past_limit(&context.timeouts());

    if is_admitted { Ok(()) } else { Err(wait.expired()) }
}

/// Shows a call the holder that its queue last saw.
fn see_holder(wait: &mut WaitState<'_>, queue: &Gate<Queue>) {
    if let Some((view, at)) = queue.update(|queue, _| queue.holder()) {
        wait.see(view, at);
    }
}

/// Makes a task that waits at the store repeat its request, unless one did so recently.
fn request_check(context: &Context, queue: &Gate<Queue>) {
    let checker = queue.update(|queue, _| queue.take_checker(context.clock.now()));
    if let Some(checker) = checker {
        checker.request_retry();
    }
}

/// Tells a call whether the tasks ahead of it have failed.
fn inherit_failure(wait: &mut WaitState<'_>, queue: &Gate<Queue>) {
    let last_error = queue.update(|queue, _| queue.last_error.clone());
    wait.failures.inherit(last_error);
}
