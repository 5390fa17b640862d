//! A wait queue entry that survives cancelled waits.

use std::fmt;

use super::Mutex;
use crate::{
    acquire::{AcquireTrace, Plan, QueueEntry, WaitState, deliver},
    engine::Context,
    guard::{Guard, scope},
    types::{Error, ErrorKind, Position},
};

/// An entry in the store's wait queue, created by [`Mutex::enqueue`].
///
/// Unlike a `lock()` future recreated in a `select!` loop, it keeps its position between waits.
/// Dropping it leaves the queue and releases any grant, despite [`Mutex::min_hold`].
///
/// Await [`Queued::granted`] at least every 15 s to keep the entry alive: every second when barging,
/// and every 500 ms while subscribing fails. A grant passes to the next waiter unless that
/// call accepts it within the [claim](Mutex::claim).
#[must_use = "dropping this leaves the wait queue"]
pub struct Queued<G = Guard> {
    mutex: Mutex,
    plan: Plan,
    entry: QueueEntry,
    /// Set if the lock was free when `enqueue` was called.
    granted: Option<Guard>,
    wrap: Wrap<G>,
    /// Covers the time from joining the queue to the grant.
    trace: AcquireTrace,
}

/// Converts the guard for another primitive.
type Wrap<G> = Box<dyn Fn(Guard) -> G + Send + Sync>;

impl<G> Queued<G> {
    /// Joins the store's queue, if it has one.
    pub(crate) async fn begin(
        mutex: &Mutex,
        wrap: impl Fn(Guard) -> G + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let context = mutex.context();
        let plan = mutex.plan()?;
        scope::check_waiting(context, plan.names(), plan.mode())?;
        check_can_enqueue(context, &plan)
            .map_err(|error| error.with_lock(plan.names(), &context.display))?;

        let mut trace = AcquireTrace::begin(context, &plan, &mutex.options);
        let span = trace.span();
        let mut entry = QueueEntry::new(context, &plan);
        let mut wait = WaitState::new(context, &mutex.options, &plan, &mut trace);
        let result = span.within(entry.take(&mut wait)).await;
        drop(wait);

        // A request that is still queued has no outcome, and its trace continues.
        let mut granted = None;
        if let Some(outcome) = result.transpose() {
            let accepted = outcome.and_then(|guard| plan.accept(guard));
            let guard = trace.waited(accepted)?;
            granted = Some(guard);
        }

        Ok(Self { mutex: mutex.clone(), plan, entry, granted, wrap: Box::new(wrap), trace })
    }

    /// Waits until the lock is granted. The wait limit applies to each call separately. With a
    /// limit of zero, a call checks for a grant and sends any request that is due, which can take
    /// the request timeout. If the client must also subscribe to notifications, it can take up to
    /// four request timeouts.
    ///
    /// # Errors
    ///
    /// Same as [`Mutex::lock`], or `Lost` if `enqueue` acquired the lock and it has ended since.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The entry keeps its position, and a grant that has arrived stays
    /// available for the claim period.
    pub async fn granted(&mut self) -> Result<G, Error> {
        let guard = self.wait_for_grant().await?;
        let guard = deliver(guard, &self.mutex.options);
        Ok((self.wrap)(guard))
    }

    async fn wait_for_grant(&mut self) -> Result<Guard, Error> {
        if let Some(guard) = self.granted.take() {
            guard.context().check_open()?;
            guard.check_live()?;
            return Ok(guard);
        }

        let span = self.trace.span();
        let mutex = &self.mutex;
        let mut wait = WaitState::new(mutex.context(), &mutex.options, &self.plan, &mut self.trace);
        let guard = span.within(self.entry.granted(&mut wait)).await?;
        drop(wait);

        // An expired wait keeps its entry, so only a grant ends the trace.
        let granted = self.plan.accept(guard);
        self.trace.waited(granted)
    }

    /// Returns the last known queue position, or `None` once the lock is granted.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.entry.position()
    }
}

fn check_can_enqueue(context: &Context, plan: &Plan) -> Result<(), Error> {
    if !context.store.capabilities().queue {
        return Err(Error::new(ErrorKind::Unsupported, "this store or dialect has no wait queue"));
    }
    if plan.chosen_token().is_some() {
        let what = "`enqueue` does not support a chosen token; use `lock`";
        return Err(Error::new(ErrorKind::Unsupported, what));
    }
    Ok(())
}

impl<G> fmt::Debug for Queued<G> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queued")
            .field("names", self.plan.names())
            .field("position", &self.position())
            .finish_non_exhaustive()
    }
}
