//! Shortens a lease or raises its fencing token. Each succeeds when a majority applies it.

use std::sync::Arc;

use fencelock_core::{
    Moment, NotHeld, RaiseFenceRequest, Raised, Refusal, ShortenRequest, Shortened,
};
use fencelock_store::{Outcome, Reply, StoreError, StoreResult};

use crate::{
    operations::renew::reason,
    quorum::Quorum,
    requests::round::Ignored,
    voting::tally::{answers, count, majority, no_quorum, outcome},
};

/// Shortens the lease on a majority. Waits for every node, because the caller must know whether a
/// delayed request could still undo a later renewal.
pub(crate) async fn shorten(
    quorum: &Arc<Quorum>,
    request: &ShortenRequest,
    by: Moment,
) -> StoreResult<Shortened> {
    quorum.begin(by)?;

    let late = Arc::new(Ignored);
    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.shorten(request, by));
    let done = |answer: &Shortened| matches!(answer, Shortened::Shortened { .. });
    round.until(|results| count(results, |answer| !done(answer)) > quorum.spare()).await;

    let results = round.results();
    if count(results, done) >= quorum.needed {
        let durations = answers(results).filter_map(|(_, answer)| match answer {
            Shortened::Shortened { remaining } => Some(*remaining),
            _ => None,
        });
        let remaining = majority(durations.collect(), quorum.needed);
        let once = results.iter().all(|node| match node {
            Some(Ok(reply)) => reply.once,
            Some(Err(error)) => error.outcome() == Outcome::NotDone,
            None => false,
        });
        return Ok(Reply::new(Shortened::Shortened { remaining }).once(once));
    }

    let why = answers(results).filter_map(|(_, answer)| match answer {
        Shortened::NotHeld(why) => Some(why),
        _ => None,
    });
    if why.clone().count() > quorum.spare() {
        return Ok(Reply::new(Shortened::NotHeld(reason(why))));
    }

    let describe = |answer: &Shortened| if done(answer) { "shortened" } else { "not held" };
    Err(no_quorum(quorum, results, outcome(results), describe))
}

/// Writes a larger fencing token to a majority.
pub(crate) async fn raise_fence(
    quorum: &Arc<Quorum>,
    request: &RaiseFenceRequest,
    by: Moment,
) -> StoreResult<Raised> {
    quorum.begin(by)?;
    if !quorum.can.fencing {
        return Err(StoreError::unsupported("not all nodes of the quorum have fencing tokens"));
    }

    let late = Arc::new(Ignored);
    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.raise_fence(request, by));

    let raised = |answer: &Raised| *answer == Raised::Raised;
    let is_won = |results: &[_]| count(results, raised) >= quorum.needed;
    let is_lost = |results: &[_]| count(results, |answer| !raised(answer)) > quorum.spare();
    round.until(|results| is_won(results) || is_lost(results)).await;

    let results = round.results();
    if is_won(results) {
        return Ok(Reply::new(Raised::Raised));
    }
    if !is_lost(results) {
        let describe = |answer: &Raised| if raised(answer) { "written" } else { "not written" };
        return Err(no_quorum(quorum, results, outcome(results), describe));
    }

    let why = answers(results).filter_map(|(_, answer)| match answer {
        Raised::NotHeld(why) => Some(why),
        _ => None,
    });
    if why.clone().count() > quorum.spare() {
        return Ok(Reply::new(Raised::NotHeld(reason(why))));
    }

    let behind = answers(results).filter_map(|(_, answer)| match answer {
        Raised::Behind(highest) => Some(*highest),
        _ => None,
    });
    let answer = if let Some(highest) = behind.max() {
        Raised::Behind(highest)
    } else if count(results, |answer| matches!(answer, Raised::Refused(_))) > 0 {
        Raised::Refused(Refusal::FenceAhead)
    } else {
        Raised::NotHeld(NotHeld::Absent)
    };
    Ok(Reply::new(answer))
}
