//! Records the messages of each scenario, and then runs a trial for each message and fault.

use std::{
    thread,
    time::{Duration, Instant},
};

use fencelock_testkit::{
    process::raise_file_limit,
    proxy::{Fault, Message},
};

use crate::{
    report::Report,
    scenario::Scenario,
    selection::Selection,
    slots::Slot,
    store::Store,
    trial::{Outcome, REQUEST_TIMEOUT, Trial},
};

/// Outlasts a request, the clean-up after it and a retry.
const OUTAGE: Duration = REQUEST_TIMEOUT.saturating_mul(5);

pub(crate) const FAULTS: [(&str, Fault); 5] = [
    ("late", Fault::Late),
    ("outage", Fault::Outage(OUTAGE)),
    ("reset", Fault::Reset),
    ("silent", Fault::Silent),
    ("refused", Fault::Refused(OUTAGE)),
];

/// A trial that has yet to run.
#[derive(Debug)]
struct Plan<'a> {
    name: String,
    store: &'a Store,
    scenario: &'a Scenario,
    fault: Option<(Message, Fault)>,
}

/// Runs the selected trials of these scenarios. `test` is a filter that selects the calling test.
pub(crate) fn sweep(test: &str, stores: &[Store], scenarios: &[Scenario]) {
    raise_file_limit();
    let start = Instant::now();
    let selection = Selection::from_env();
    let mut report = Report::new(test);

    let mut recordings = Vec::new();
    for store in stores {
        for scenario in scenarios {
            if (scenario.suits)(store) && selection.includes(&[&store.name, scenario.name]) {
                let name = format!("{}/{}", store.name, scenario.name);
                recordings.push(Plan { name, store, scenario, fault: None });
            }
        }
    }

    // The first calls create the table and load the scripts, with messages that no later call sends.
    for (plan, outcome) in recordings.iter().zip(perform(&recordings)) {
        report.add_recording(&plan.name, &outcome);
    }

    let mut trials = Vec::new();
    for (plan, outcome) in recordings.iter().zip(perform(&recordings)) {
        report.add_recording(&plan.name, &outcome);
        trials.extend(plan_faults(plan, &outcome.messages, &selection));
    }

    for (plan, outcome) in trials.iter().zip(perform(&trials)) {
        report.add_trial(&plan.store.name, &plan.name, &outcome);
    }
    if selection.is_sample() {
        report.require_trials_on(stores);
    }
    report.conclude(start.elapsed());
}

fn plan_faults<'a>(
    recording: &Plan<'a>,
    messages: &[Message],
    selection: &Selection,
) -> Vec<Plan<'a>> {
    let Plan { store, scenario, .. } = *recording;
    let mut plans = Vec::new();

    for (position, message) in messages.iter().enumerate() {
        // One fault for each minor message halves the number of trials.
        let (own_fault, _) = FAULTS[position % FAULTS.len()];
        let is_minor = store.is_minor(message);

        for (fault_name, fault) in FAULTS {
            let parts = [&store.name, scenario.name, fault_name, &message.to_string()];
            let is_selected = if is_minor && fault_name != own_fault {
                selection.names_message(&parts)
            } else {
                selection.includes(&parts)
            };

            if is_selected {
                let fault = Some((message.clone(), fault));
                plans.push(Plan { name: parts.join("/"), store, scenario, fault });
            }
        }
    }
    plans
}

/// Runs each trial on its own thread, and returns the outcomes in the same order.
fn perform(plans: &[Plan<'_>]) -> Vec<Outcome> {
    let mut outcomes: Vec<Outcome> = plans.iter().map(|_| Outcome::default()).collect();

    thread::scope(|scope| {
        for (plan, outcome) in plans.iter().zip(&mut outcomes) {
            let slot = Slot::take();
            // A dropped handle frees the thread's stack when it ends. The scope still waits for it.
            scope.spawn(move || {
                *outcome = Trial::new(plan.store, plan.fault.clone()).perform(plan.scenario, slot);

                // The report comes at the end, which a run that exceeds its time limit never reaches.
                if !outcome.violations.is_empty() {
                    println!("{} has failed: {:?}", plan.name, outcome.violations);
                }
            });
        }
    });
    outcomes
}
