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
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use fencelock_store::rt;

use super::{Campaigns, Election, Leading};
use crate::{
    guard::{Guard, scope},
    types::Error,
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
