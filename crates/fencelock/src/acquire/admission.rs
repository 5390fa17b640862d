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
        match context.store.capabilities() {
            can if can.hints != Hints::None => Self::Hinted(can.hints),
            can if can.queue => Self::Queue,
            can if can.wakeups => Self::Ballots,
            _ => Self::Polling,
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
    let in_turn = |wait| through(wait, queues.get(plan.names(), class));
    let Mode::Owned(owner) = plan.mode() else { return in_turn(wait).await };
    // An owner's tasks skip that queue when it gets the lock, so limit their number first.
    let handle = enter(wait, queues.get(plan.names(), Class::Owner(owner.clone()))).await?;
    handle.keep_during(Box::pin(in_turn(wait))).await
}

async fn through(wait: &mut WaitState<'_>, queue: Arc<Gate<Queue>>) -> Result<Guard, Error> {
    let handle = enter(wait, queue).await?;
    let guard = handle.keep_during(wait_at_the_store(wait, Some(&handle))).await?;
    for followers in wait.followers().filter(|_| !wait.was_refused) {
        followers.failed(None);
        followers.add_slot();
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
                handle.attach(&**context, Baton::Withdrawal { _on_drop: entry.withdrawal() });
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
    Some(match mode {
        _ if wait.is_ordered() => Class::Ordered(mode.kind(), mode.limit()),
        Mode::Owned(_) => Class::AnyOwner,
        _ => Class::Unordered(mode.clone()),
    })
}

/// Waits for a slot of `queue`, whose other tasks then learn what this one sees.
async fn enter(
    wait: &mut WaitState<'_>,
    queue: Arc<Gate<Queue>>,
) -> Result<SlotHandle<Queue>, Error> {
    let waiter = Waiter::Among(Method::of(wait.context).slots(wait.options.order));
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
async fn wait_or_reenter(
    wait: &mut WaitState<'_>,
    handle: &SlotHandle<Queue>,
    waiter: &Waiter,
) -> Result<(), Error> {
    let (context, plan) = (wait.context, wait.plan);
    let is_own_queue = handle.gate().update(|queue, _| queue.is_of_one_owner());
    let (Mode::Owned(owner), false) = (plan.mode(), is_own_queue) else {
        return wait_locally(wait, handle, waiter).await;
    };
    let mailbox = Arc::<Mailbox>::default();
    let _registration = context.owners.register(plan.names(), plan.mode(), &mailbox);
    let reenters = async {
        if !is_held_by(context, plan.names(), owner).await {
            mailbox.notified().await;
        }
    };
    rt::first(wait_locally(wait, handle, waiter), reenters).await.unwrap_or_else(|| {
        handle.leave();
        Ok(())
    })
}

/// Waits for a slot until the wait limit, and reports what the tasks at the store have seen.
pub(super) async fn wait_locally(
    wait: &mut WaitState<'_>,
    handle: &SlotHandle<Queue>,
    waiter: &Waiter,
) -> Result<(), Error> {
    let (context, queue) = (&**wait.context, handle.gate());
    context.keeper.start()?;
    // Without a limit, waiting for another task of this client needs no timer.
    if wait.deadline.end != Moment::NEVER {
        wait.check_can_wait()?;
    }
    wait.trace.contended();
    wait.was_queued = true;
    if wait.options.on_busy.is_some()
        && let Some((view, at)) = queue.update(|queue, _| queue.holder())
    {
        wait.see(view, at);
    }
    let last_check = wait.deadline.last_check(Moment::START).min(wait.deadline.end);
    let mut is_admitted = handle.admitted(context, waiter, last_check).await;
    context.check_open()?;
    if !is_admitted && !wait.is_over() {
        let checker = queue.update(|queue, _| queue.take_checker(context.clock.now()));
        checker.inspect(|checker| checker.request_retry());
        is_admitted = handle.admitted(context, waiter, wait.deadline.end).await;
        context.check_open()?;
    }
    if (!is_admitted || wait.is_over())
        && let Some((view, at)) = queue.update(|queue, _| queue.holder())
    {
        wait.see(view, at);
    }
    wait.last_error = queue.update(|queue, _| queue.last_error.clone());
    wait.has_waited |= queue.update(|queue, _| queue.seen.is_some());
    wait.deadline.note_delay(&context.timeouts(), wait.deadline.end);
    if is_admitted { Ok(()) } else { Err(wait.expired()) }
}
