//! A candidate's loop: campaign, work, resign, repeat.
//!
//! ```text
//!   campaign --granted--> work --Continue--> resign --> campaign ...
//!      |  ^                |  +---Break-----> resign --> return
//!      |  +---- lost: drop the work, then release any remaining lease
//!      +--- transient error: back off and retry; other error: return
//! ```
//!
//! A shutdown cancels a campaign. During a term it acts as a revocation, and ends the loop.
//!
//! Each term uses [`scope::run`], so the work finishes or is dropped before the lock is released.

use std::{
    future::Future,
    ops::ControlFlow,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock_core::{LeaseState, LossReason, RetryStrategy};
use fencelock_store::rt;

use super::{Election, Leading};
use crate::{
    engine::Context,
    guard::{Guard, scope},
    lease::LeaseCell,
    primitives::Mutex,
    types::{Contact, Error, ErrorKind, RetryAdvice},
};

pub(super) async fn lead<F, Fut, T>(
    election: &Election,
    info: String,
    mut work: F,
) -> Result<T, Error>
where
    F: FnMut(Leading) -> Fut,
    Fut: Future<Output = ControlFlow<T>>,
{
    let info: Arc<str> = Arc::from(info);
    let mut campaigns = Campaigns::new(election, &info);

    loop {
        let guard = campaigns.won().await?;
        let ended = term(guard, &info, &mut work).await;
        if let Some(result) = ended.result() {
            return result;
        }
    }
}

pub(super) async fn lead_until<T>(
    election: &Election,
    shutdown: impl Future,
    info: String,
    mut work: impl AsyncFnMut(Leading) -> ControlFlow<T>,
) -> Result<Option<T>, Error> {
    let info: Arc<str> = Arc::from(info);
    let mut campaigns = Campaigns::new(election, &info);
    let mut shutdown = pin!(async { drop(shutdown.await) });

    loop {
        let Some(guard) = campaigns.won_before(shutdown.as_mut()).await? else {
            return Ok(None);
        };

        let cell = Arc::clone(guard.cell());
        let work = &mut work;
        let mut running = pin!(term(guard, &info, |leading| async move { work(leading).await }));
        rt::select! {
            biased;
            () = &mut shutdown => {}
            ended = &mut running => match ended.result() {
                Some(result) => return result.map(Some),
                None => continue,
            },
        }

        cell.set_revoked();
        return running.await.last_result();
    }
}

/// Runs the work of one term and resigns.
async fn term<Fut, T>(guard: Guard, info: &Arc<str>, work: impl FnOnce(Leading) -> Fut) -> Term<T>
where
    Fut: Future<Output = ControlFlow<T>>,
{
    let broke = AtomicBool::new(false);
    let running = scope::run(guard, |held| {
        let working = work(Leading::new(held, Arc::clone(info)));
        async {
            let flow = working.await;
            broke.store(flow.is_break(), Ordering::Relaxed);
            flow
        }
    });

    let flow = running.await;
    Term { flow, broke: broke.into_inner() }
}

/// The outcome of one term.
pub(crate) struct Term<T> {
    pub(crate) flow: Result<ControlFlow<T>, Error>,
    /// Whether the work returned `Break`, even if leadership was then found to be lost.
    pub(crate) broke: bool,
}

impl<T> Term<T> {
    /// Returns the result of the loop, or `None` if the candidate should campaign again.
    pub(crate) fn result(self) -> Option<Result<T, Error>> {
        match self.flow {
            Ok(ControlFlow::Break(output)) => Some(Ok(output)),
            Ok(ControlFlow::Continue(())) => None,
            // The finished work may have overlapped another leader, so let the caller decide.
            Err(error) if self.broke => Some(Err(error)),
            Err(lost) => {
                tracing::debug!(%lost, "campaigning again");
                None
            }
        }
    }

    /// Returns the result of the loop after a shutdown.
    pub(crate) fn last_result(self) -> Result<Option<T>, Error> {
        self.flow.map(ControlFlow::break_value)
    }
}

/// The campaigns of one candidate, one after the other.
pub(crate) struct Campaigns {
    mutex: Mutex,
    /// The lease that the previous campaign won.
    previous: Option<Arc<LeaseCell>>,
}

impl Campaigns {
    pub(crate) fn new(election: &Election, info: &str) -> Self {
        Self { mutex: election.mutex(info), previous: None }
    }

    /// Works like [`Campaigns::won`], but returns `None` once `shutdown` has completed.
    pub(crate) async fn won_before(
        &mut self,
        mut shutdown: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<Option<Guard>, Error> {
        let won = rt::select! {
            biased;
            () = &mut shutdown => return Ok(None),
            won = self.won() => won,
        };

        // The shutdown may have arrived during the poll that ended the campaign.
        if rt::once(shutdown).await.is_some() {
            return Ok(None);
        }
        won.map(Some)
    }

    /// Waits until this candidate is elected, retrying transient errors.
    pub(crate) async fn won(&mut self) -> Result<Guard, Error> {
        let context = self.mutex.context();
        if let Some(previous) = self.previous.take() {
            pause_if_refused(context, &previous).await;
        }

        let pauses = RetryStrategy::exponential(FIRST_PAUSE, LONGEST_PAUSE);
        let mut pace = pauses.start();

        loop {
            match self.mutex.lock().await {
                Ok(guard) => {
                    self.previous = Some(Arc::clone(guard.cell()));
                    return Ok(guard);
                }
                Err(error) if is_transient(&error) && !is_misconfigured(context, &error) => {
                    // This may be permanent, and nothing else reports it.
                    if error.is_unrecognised_refusal() {
                        tracing::warn!(%error, "campaigning again");
                    }

                    let pause = pace.next_delay(rt::chance()).unwrap_or(LONGEST_PAUSE);
                    context.clock.sleep_until(context.clock.now().saturating_add(pause)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Lets a rival win if `lease` expired because its renewals were refused.
///
/// On Redis, renewals have their own connection. After a password or certificate is withdrawn, an
/// older connection stays logged in, so the candidate could keep winning terms that it cannot renew.
///
/// The command line's `runner/refusal.rs` has the same rule. It also allows for a grace period, but
/// here a term lasts until its lease has expired.
async fn pause_if_refused(context: &Context, lease: &LeaseCell) {
    let Some(error) = lease.renewal_error() else { return };
    // An untrusted server and a missing database are `Config` errors.
    let was_refused = matches!(error.kind(), ErrorKind::Denied | ErrorKind::Config);
    let has_expired = lease.state() == LeaseState::Lost(LossReason::Expired);
    if !was_refused || !has_expired {
        return;
    }

    // The release may be refused too, and the store's lease outlasts its validity by the drift.
    let ttl = lease.ttl().as_duration();
    let drift = ttl.saturating_sub(context.settings.drift.validity(ttl));
    let pause = drift.saturating_add(VACANCY);

    let error = error.with_lock(&lease.info.names, &context.display);
    tracing::warn!(%error, ?pause, "campaigning again after a pause");
    context.clock.sleep_until(context.clock.now().saturating_add(pause)).await;
}

/// Returns `true` if the store probably has the wrong address: it has never replied, or it refuses a
/// client that it has never served.
fn is_misconfigured(context: &Context, error: &Error) -> bool {
    let contact = context.contact.get();
    contact < Contact::Reached || (error.is_refusal() && contact < Contact::Served)
}

/// Returns `true` if another campaign may succeed.
fn is_transient(error: &Error) -> bool {
    if error.is_unrecognised_refusal() {
        return true;
    }

    error.retry() == RetryAdvice::Later && !error.is_wait_expired()
}

/// How long a candidate that cannot renew leaves the lock free. By default, a rival without a
/// queue polls at least eight times meanwhile.
const VACANCY: Duration = Duration::from_secs(2);
/// Outlasts a brief network interruption.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Notices a recovered store soon, while limiting the load during an outage.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
