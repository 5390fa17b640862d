//! Checks invariants after each step of random operation sequences.
//!
//! These are the protocol's single-store invariants. The tests compare the records before and after
//! each step, and track every lease that was granted or ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use proptest::{prelude::*, test_runner::TestCaseError};

use super::{
    operations::{NAMES, Operation, Reply, Step, cases, format_steps, steps},
    support::*,
};
use crate::{
    Exchanged, Fence, Forced, Healed, Novelty, Raised, Record, RecordState, Released, Renewed,
    Retain, Shortened,
};

type Checked = Result<(), TestCaseError>;

/// The records that the store has not forgotten.
fn visible(table: &LockTable, now: StoreNow) -> BTreeMap<LockName, Record> {
    NAMES
        .map(name)
        .into_iter()
        .filter_map(|at| {
            let record = table.record(&at).filter(|record| !record.is_forgotten(now))?;
            Some((at, record.clone()))
        })
        .collect()
}

fn live(records: &BTreeMap<LockName, Record>, at: &LockName, now: StoreNow) -> Option<Record> {
    records.get(at).filter(|record| record.is_live(now)).cloned()
}

/// Returns whether the reply implies that no state changed.
fn implies_no_change(reply: &Reply) -> bool {
    match reply {
        Reply::Acquired(Acquired::Granted(grant)) | Reply::Exchanged(Exchanged::Granted(grant)) => {
            grant.novelty == Novelty::Repeated
        }
        Reply::Renewed(Renewed::Extended { .. })
        | Reply::Shortened(Shortened::Shortened { .. })
        | Reply::Raised(Raised::Raised)
        | Reply::Healed(Healed::Healed)
        | Reply::Forced(Forced::Removed(_))
        | Reply::Released(_)
        | Reply::Tampered => false,
        _ => true,
    }
}

/// The history of a sequence.
#[derive(Default)]
struct Witness {
    /// Leases that expired, were released, or were removed.
    ended: BTreeSet<(LockName, Token)>,
    /// The highest usable fencing token returned for each name.
    highest: BTreeMap<LockName, FencingToken>,
    /// The lease that wrote each fencing token.
    writers: BTreeMap<(LockName, FencingToken), Token>,
}

impl Witness {
    fn handle_time(&mut self, records: &BTreeMap<LockName, Record>, now: StoreNow) {
        for (at, record) in records.iter().filter(|(_, record)| !record.is_live(now)) {
            if let Some(token) = record.token {
                self.ended.insert((at.clone(), token));
            }
        }
    }

    /// Marks leases that are no longer live after a step as permanently ended.
    fn handle_change(
        &mut self,
        before: &BTreeMap<LockName, Record>,
        after: &BTreeMap<LockName, Record>,
        now: StoreNow,
    ) {
        for at in NAMES.map(name) {
            let old = live(before, &at, now).and_then(|record| record.token);
            let new = live(after, &at, now).and_then(|record| record.token);
            if let Some(token) = old.filter(|_| old != new) {
                self.ended.insert((at.clone(), token));
            }
            if let Some(token) = new.filter(|_| old != new) {
                self.ended.remove(&(at, token));
            }
        }
    }

    fn check_fence(&mut self, step: &Step, reply: &Reply) -> Checked {
        let (number, token) = match (reply, &step.operation) {
            (Reply::Acquired(Acquired::Granted(grant)), _) => match (grant.fence, grant.novelty) {
                (Fence::Token(number), Novelty::Fresh) => (number, step.token),
                _ => return Ok(()),
            },
            (Reply::Exchanged(Exchanged::Granted(grant)), Operation::Exchange { to }) => {
                match (grant.fence, grant.novelty) {
                    (Fence::Token(number), Novelty::Fresh) => (number, *to),
                    _ => return Ok(()),
                }
            }
            _ => return Ok(()),
        };
        for at in &step.names {
            let highest = self.highest.get(at).copied();
            prop_assert!(Some(number) > highest, "{number} at {at} is not above {highest:?}");
            self.highest.insert(at.clone(), number);
            let writer = self.writers.insert((at.clone(), number), token);
            prop_assert!(writer.is_none(), "{number} at {at} was granted twice");
        }
        Ok(())
    }

    /// Checks that each fencing token has only one writer.
    fn check_writers(&mut self, records: &BTreeMap<LockName, Record>) -> Checked {
        for (at, record) in records.iter().filter(|(_, record)| record.fence_by_token) {
            let (Some(number), Some(token)) = (record.fencing_token, record.token) else {
                return Err(TestCaseError::fail(
                    "`fence_by_token` is set without a token or a fencing token",
                ));
            };
            let writer = *self.writers.entry((at.clone(), number)).or_insert(token);
            prop_assert_eq!(
                writer,
                token,
                "two leases wrote the fencing token {} at {}",
                number,
                at
            );
            let highest = self.highest.entry(at.clone()).or_insert(number);
            *highest = number.max(*highest);
        }
        Ok(())
    }
}

/// Runs a sequence, calling `check` after each step.
fn run(
    steps: &[Step],
    check: impl Fn(&mut Witness, &Step, &Reply, &Transition<'_>) -> Checked,
) -> Checked {
    let mut table = table();
    let mut witness = Witness::default();
    let mut micros = 1_000_000_000;
    for (index, step) in steps.iter().enumerate() {
        micros += u64::try_from(step.pause.as_micros()).expect("a pause of seconds");
        let now = at(micros);
        let before = visible(&table, now);
        witness.handle_time(&before, now);
        let reply = step.apply(&mut table, now);
        let after = visible(&table, now);
        let change = Transition { table: &table, before: &before, after: &after, now };
        check(&mut witness, step, &reply, &change).map_err(|error| {
            TestCaseError::fail(format!("{error}: {reply:?} after {}", format_steps(steps, index)))
        })?;
        witness.handle_change(&before, &after, now);
    }
    Ok(())
}

struct Transition<'a> {
    table: &'a LockTable,
    before: &'a BTreeMap<LockName, Record>,
    after: &'a BTreeMap<LockName, Record>,
    now: StoreNow,
}

fn refusals_change_nothing(step: &Step, reply: &Reply, change: &Transition<'_>) -> Checked {
    if implies_no_change(reply) {
        prop_assert_eq!(change.before, change.after, "a refused request changed the state");
    }
    for at in NAMES.map(name).iter().filter(|at| !step.touches(at)) {
        prop_assert_eq!(
            change.before.get(at),
            change.after.get(at),
            "{} changed but was not requested",
            at
        );
    }
    Ok(())
}

fn only_its_holder_changes_a_live_lease(step: &Step, change: &Transition<'_>) -> Checked {
    let by_operator =
        matches!(step.operation, Operation::Force | Operation::Plant | Operation::Delete);
    for at in NAMES.map(name) {
        let Some(lease) = live(change.before, &at, change.now) else { continue };
        if lease.token == Some(step.token) || by_operator {
            continue;
        }
        prop_assert_eq!(Some(&lease), change.after.get(&at), "{} is not the holder", step.token);
    }
    Ok(())
}

fn expiry_moves_only_as_requested(step: &Step, change: &Transition<'_>) -> Checked {
    for at in NAMES.map(name) {
        let Some(old) = live(change.before, &at, change.now) else { continue };
        let Some(new) = live(change.after, &at, change.now) else { continue };
        match step.operation {
            Operation::Renew | Operation::Exchange { .. } => prop_assert!(new.end >= old.end),
            Operation::Shorten => prop_assert!(new.end <= old.end),
            _ => prop_assert_eq!(new.end, old.end),
        }
    }
    Ok(())
}

fn success_means_all_names(step: &Step, reply: &Reply, change: &Transition<'_>) -> Checked {
    let holder = match (reply, &step.operation) {
        (Reply::Exchanged(Exchanged::Granted(_)), Operation::Exchange { to }) => *to,
        (Reply::Acquired(Acquired::Granted(_)), _)
        | (Reply::Renewed(Renewed::Extended { .. }), _)
        | (Reply::Shortened(Shortened::Shortened { .. }), _)
        | (Reply::Raised(Raised::Raised), _)
        | (Reply::Healed(Healed::Healed), _) => step.token,
        (Reply::Released(Released::Held), _) => {
            for at in &step.names {
                prop_assert!(live(change.after, at, change.now).is_none(), "{} is not free", at);
            }
            return Ok(());
        }
        _ => return Ok(()),
    };
    for at in &step.names {
        let lease = live(change.after, at, change.now);
        prop_assert_eq!(lease.and_then(|record| record.token), Some(holder), "at {}", at);
    }
    Ok(())
}

fn nothing_is_revived(
    witness: &Witness,
    step: &Step,
    reply: &Reply,
    change: &Transition<'_>,
) -> Checked {
    let ended = |at: &LockName| witness.ended.contains(&(at.clone(), step.token));
    match reply {
        Reply::Renewed(Renewed::Extended { .. })
        | Reply::Shortened(Shortened::Shortened { .. })
        | Reply::Raised(Raised::Raised)
        | Reply::Exchanged(Exchanged::Granted(Grant { novelty: Novelty::Fresh, .. })) => {
            for at in &step.names {
                prop_assert!(!ended(at), "{} had ended at {}", step.token, at);
            }
        }
        Reply::Acquired(Acquired::Granted(Grant { novelty: Novelty::Fresh, .. })) => {
            for at in &step.names {
                let remembered = change.before.get(at).and_then(|record| record.token);
                prop_assert_ne!(remembered, Some(step.token), "a retired token at {}", at);
            }
        }
        Reply::Healed(Healed::Healed) => {
            for at in &step.names {
                let released = change.before.get(at).is_some_and(|record| {
                    record.state == RecordState::Free && record.token == Some(step.token)
                });
                prop_assert!(!released, "a released token was healed at {}", at);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Checks that a request resent a moment later gets the same reply and has no effect.
fn resending_has_no_effect(step: &Step, reply: &Reply, change: &Transition<'_>) -> Checked {
    const MOMENT: Duration = Duration::from_micros(3);
    let later = StoreNow::same(change.now.lease.saturating_add(MOMENT));
    let mut table = change.table.clone();
    let before = visible(&table, later);
    if before.len() < change.after.len() {
        // A record was forgotten meanwhile, so only the request's deadline guards against a copy.
        return Ok(());
    }
    let again = step.apply(&mut table, later);
    match (reply, &again) {
        (Reply::Acquired(Acquired::Granted(first)), Reply::Acquired(Acquired::Granted(second)))
        | (
            Reply::Exchanged(Exchanged::Granted(first)),
            Reply::Exchanged(Exchanged::Granted(second)),
        ) => {
            prop_assert_eq!(first.fence, second.fence);
            prop_assert_eq!(second.novelty, Novelty::Repeated);
            prop_assert_eq!(first.remaining - second.remaining, MOMENT);
        }
        (
            Reply::Acquired(Acquired::Granted(first)) | Reply::Exchanged(Exchanged::Granted(first)),
            _,
        ) => {
            prop_assert!(first.remaining <= MOMENT, "a resent request got {:?}", again);
        }
        (Reply::Released(first), Reply::Released(second)) => prop_assert_eq!(first, second),
        (Reply::Healed(Healed::Healed), second) => {
            prop_assert_eq!(reply, second);
            return Ok(());
        }
        // A raise's fencing token follows the test clock, so the second request is not a copy.
        _ => return Ok(()),
    }
    prop_assert_eq!(before, visible(&table, later), "a resent request changed the state");
    Ok(())
}

/// Applies the protocol's rule for clients: once records may have been forgotten, a proposed
/// fencing token must not be below the clock.
fn proposals_follow_the_clock(mut steps: Vec<Step>) -> Vec<Step> {
    for step in &mut steps {
        match &mut step.operation {
            Operation::Acquire { proposed, .. } => *proposed = None,
            Operation::Raise(offset) => *offset = (*offset).max(0),
            Operation::Heal(offset) => *offset = None,
            _ => {}
        }
    }
    steps
}

fn records_are_kept(mut steps: Vec<Step>) -> Vec<Step> {
    for step in &mut steps {
        step.retain = Retain::MAX;
    }
    steps
}

proptest! {
    #![proptest_config(cases())]

    #[test]
    fn refusal_changes_nothing(steps in steps(true)) {
        run(&steps, |_, step, reply, change| refusals_change_nothing(step, reply, change))?;
    }

    #[test]
    fn only_the_holder_changes_a_live_lease(steps in steps(true)) {
        run(&steps, |_, step, _, change| {
            only_its_holder_changes_a_live_lease(step, change)?;
            expiry_moves_only_as_requested(step, change)
        })?;
    }

    #[test]
    fn success_applies_to_all_names(steps in steps(true)) {
        run(&steps, |_, step, reply, change| success_means_all_names(step, reply, change))?;
    }

    #[test]
    fn ended_lease_is_never_revived(steps in steps(true)) {
        run(&steps, check_nothing_is_revived)?;
    }

    #[test]
    fn resent_request_has_no_effect(steps in steps(true)) {
        run(&steps, |_, step, reply, change| resending_has_no_effect(step, reply, change))?;
    }

    #[test]
    fn fencing_tokens_increase_and_are_unique(steps in steps(false).prop_map(records_are_kept)) {
        run(&steps, |witness, step, reply, change| {
            witness.check_fence(step, reply)?;
            witness.check_writers(change.after)
        })?;
    }

    #[test]
    fn fencing_tokens_increase_after_records_are_deleted(
        steps in steps(false).prop_map(proposals_follow_the_clock)
    ) {
        run(&steps, |witness, step, reply, change| {
            witness.check_fence(step, reply)?;
            witness.check_writers(change.after)
        })?;
    }
}

fn check_nothing_is_revived(
    witness: &mut Witness,
    step: &Step,
    reply: &Reply,
    change: &Transition<'_>,
) -> Checked {
    nothing_is_revived(witness, step, reply, change)
}
