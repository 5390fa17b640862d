//! Starts the work that a tick found to be due.

use std::sync::Arc;

use fencelock_store::BoxFuture;

use super::{Job, leases::Due, renewals::Batch};
use crate::engine::context::Context;

pub(super) struct Work {
    pub(super) jobs: Vec<(u64, Job)>,
    pub(super) due: Vec<Due>,
    pub(super) checks_stalls: bool,
}

impl Work {
    /// Passes each renewal batch and release to `spawn`.
    pub(super) fn start(self, context: &Arc<Context>, spawn: impl Fn(BoxFuture<'static, ()>)) {
        if self.checks_stalls {
            let needs_another_check = context.stalls.check();
            if needs_another_check {
                context.keeper.schedule_stall_check(context.clock.now());
            }
        }

        // Renewals go first, so that they do not queue behind releases on the connection.
        for due in self.due {
            if let Some(batch) = Batch::new(context, due) {
                spawn(Box::pin(batch.run()));
            }
        }

        for (id, job) in self.jobs {
            spawn(Box::pin(job.run(id, Arc::clone(context))));
        }
    }
}
