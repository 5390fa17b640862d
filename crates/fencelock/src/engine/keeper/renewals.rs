//! Renews a batch of leases in one request and applies each result.

use std::sync::Arc;

use fencelock_core::{LossReason, Moment, RenewRequest, RenewalSchedule, Renewed};
use fencelock_store::{StoreError, rt};

use super::{in_flight::InFlight, leases::Due, slab::LeaseRef, timers::Timer};
use crate::{
    engine::context::{Context, Response, loss_reason},
    lease::{LeaseCell, Patience, Renewal, Step, Timing},
    types::{Error, rounded},
};

/// Leases that are renewed in one call.
pub(super) struct Batch {
    leases: Vec<LeaseRef>,
    /// In the order of the leases.
    requests: Vec<RenewRequest>,
    patience: Patience,
    completion: Completion,
    _in_flight: InFlight,
}

/// Reports the end of a batch to the keeper on drop.
struct Completion {
    context: Arc<Context>,
    batch_class: Option<u32>,
    timings: Vec<(Timer, Timing)>,
}

impl Batch {
    /// Ends expired leases and builds a batch of those that need renewal, if any.
    pub(super) fn new(context: &Arc<Context>, due: Due) -> Option<Self> {
        let schedule = context.schedule();
        let now = context.clock.now();
        let timings = Vec::new();
        let mut completion =
            Completion { context: Arc::clone(context), batch_class: due.batch_class, timings };

        // This precedes the steps, so that a release either finds the batch or keeps its lease out.
        let tokens = due.leases.iter().map(|kept| kept.cell.info.token).collect();
        let in_flight = context.keeper.renewals_in_flight.add(tokens);

        let mut leases = Vec::with_capacity(due.leases.len());
        let mut requests = Vec::with_capacity(due.leases.len());
        let expected = context.timeouts().expected_reply();
        let mut patience = None;
        for kept in due.leases {
            match kept.cell.step(schedule, expected, now) {
                Step::Renew(request, own_patience) => {
                    // The lease that ends soonest comes first.
                    patience.get_or_insert(own_patience);
                    requests.push(request);
                    leases.push(kept);
                }
                Step::Wait(timing) => completion.timings.push((kept.timer, timing)),
                Step::Expired => context.lose(&kept.cell, LossReason::Expired),
                // The thread that ended the lease removes it.
                Step::Over => {}
            }
        }

        // There is no batch unless a lease needs a renewal.
        let patience = patience?;
        Some(Self { leases, requests, patience, completion, _in_flight: in_flight })
    }

    pub(super) async fn run(mut self) {
        let context = Arc::clone(&self.completion.context);
        let schedule = context.schedule();
        let sent = context.clock.now();
        context.keeper.count_renewals(self.requests.len());

        let Patience { overdue, by } = self.patience;
        let overdue = if overdue < by { overdue } else { Moment::NEVER };
        let mut was_overdue = false;
        let response = {
            let call = context.call_at(sent, context.store.renew(&self.requests, by));
            rt::pin!(call);

            if let Some(response) = context.clock.timeout_at(overdue, call.as_mut()).await {
                response
            } else {
                was_overdue = true;
                self.report_overdue(sent, overdue);
                // Let other batches and this one's retries start meanwhile.
                let batch_class = self.completion.batch_class.take();
                context.keeper.finished(batch_class, &[], overdue);
                call.await
            }
        };

        self.apply(response, schedule, was_overdue);
    }

    /// Applies each result of the batch to its lease.
    fn apply(
        &mut self,
        response: Response<Vec<Renewed>>,
        schedule: RenewalSchedule,
        was_overdue: bool,
    ) {
        let context = &self.completion.context;
        let sent = response.sent;
        let (answers, failure) = match response.result {
            Ok(reply) => (reply.answer, None),
            Err(error) => {
                tracing::debug!(store = %context.display, %error, "a renewal failed");
                (Vec::new(), Some(Error::from_store(error)))
            }
        };
        let is_failure_reported = was_overdue && failure.is_some();

        // A missing result leaves that lease unchanged.
        let answers = answers.into_iter().chain(std::iter::repeat(Renewed::Unknown));
        for ((kept, request), answer) in self.leases.iter().zip(&self.requests).zip(answers) {
            let cell = &kept.cell;
            match answer {
                Renewed::Extended { remaining, waiting, revoked, .. } => {
                    cell.learn(waiting, revoked);
                    match cell.renewed(request.ttl, remaining, sent, context.clock.now()) {
                        Renewal::Done => {
                            self.completion.timings.push((kept.timer, cell.timing(schedule)));
                        }
                        // A loss is final, so the extended lease is released.
                        Renewal::Late => lose(context, cell, LossReason::Expired),
                        Renewal::Over => {}
                    }
                }
                Renewed::NotHeld(why) => lose(context, cell, loss_reason(&why)),
                // The retry timer was set when the batch started.
                _ if is_failure_reported => {}
                _ => {
                    let error = failure.clone().unwrap_or_else(Error::unconfirmed_renewal);
                    cell.renewal_failed(error, sent, context.clock.now());
                }
            }
        }
    }

    /// Records a failed renewal for each lease, although the reply may still come.
    fn report_overdue(&self, sent: Moment, overdue: Moment) {
        let waited = rounded(overdue.saturating_since(sent));
        let error = StoreError::unknown(format!("no reply to the renewal within {waited}"));
        let error = Error::from_store(error);

        for kept in &self.leases {
            kept.cell.renewal_failed(error.clone(), sent, overdue);
        }
    }
}

/// Ends a lease unless it is being detached. A token exchange invalidates the old token, which is
/// not a loss.
fn lose(context: &Arc<Context>, cell: &Arc<LeaseCell>, reason: LossReason) {
    if !cell.is_detaching() {
        context.lose(cell, reason);
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        // A forked child inherits this task only from a paused runtime. The keeper is the parent's.
        if self.context.is_forked() {
            return;
        }

        let now = self.context.clock.now();
        self.context.keeper.finished(self.batch_class, &self.timings, now);
    }
}
