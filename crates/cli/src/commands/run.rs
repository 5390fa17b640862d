//! `run`: runs a command while holding a lock.

mod missing_separator;
mod report;

use std::time::Instant;

use self::report::{Progress, Report};
use crate::args::Run;
use crate::base::failure::Failure;
use crate::base::names;
use crate::child::CommandCount;
use crate::locking::context::Context;
use crate::locking::guard;
use crate::runner::{self, Job};

/// Returns the command's exit code. Fails if it did not start, was stopped or lost the lock.
pub(super) fn execute(arguments: &Run) -> Result<u8, Failure> {
    let report = Report::prepare(arguments)?;
    let mut progress = Progress::default();
    let end = run(arguments, &mut progress);
    if let Some(report) = report {
        report.write(&progress, &end);
    }
    end
}

fn run(arguments: &Run, progress: &mut Progress) -> Result<u8, Failure> {
    let context = Context::load(arguments)?;
    let encoding = arguments.name.encoding();
    let names = names::parse_all(&arguments.names, encoding)?;
    missing_separator::warn(&context.console, &arguments.names, &arguments.command);
    let mode = guard::mode_of(&context.settings, &names)?;
    let floor = arguments.floor.parse(mode)?;

    let has_chosen_token = arguments.identity.has_chosen_token();
    if let Some(min_hold) = &context.settings.min_hold
        && !min_hold.value.is_zero()
        && has_chosen_token
    {
        context.console.warning(&format!(
            "{} does not stop a call with the same --chosen-token, which takes the lock over; \
             omit the token if the job must run only once",
            min_hold.origin
        ));
    }

    let job = Job {
        names: &names,
        encoding,
        mode,
        has_chosen_token,
        floor,
        health: None,
        command: &arguments.command,
    };
    runner::with_runner(&context, job, CommandCount::One, async |runner, watchdog, signals| {
        let mutex = arguments.identity.apply(runner.client.mutexes(&names))?;
        let began = Instant::now();
        let (left_behind, end) = match runner.run(mutex, watchdog, signals).await {
            Ok(ended) => (ended.outcome.left_behind, runner.conclude(&ended)),
            Err(failure) => (0, Err(failure)),
        };
        *progress = Progress::new(began, runner.grant.get(), left_behind, &end);
        end
    })
}
