//! Compares the client's maximum ttl with the one that `fencelock init` recorded on the nodes.
//!
//! A restarted node must not vote until the longest lease of *any* client has expired. The node
//! may have lost its own record, so the highest record of all nodes applies to it.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fencelock_core::{AcquireRequest, Acquired, Moment};
use fencelock_store::{Outcome, RestartState, StoreError, StoreErrorKind};

use crate::{
    node::{self, Node},
    notice,
    quorum::Quorum,
    requests::round::{Ignored, NodeResult, Round},
    voting::tally::{answered, answers, is_granted, no_quorum},
};

/// The maximum ttl that applies if none is set or recorded.
pub(crate) const DEFAULT: Duration = Duration::from_secs(60);

/// Checks that the recorded maximum matches, if the client requires that. One success is final.
pub(crate) async fn verify(quorum: &Quorum, by: Moment) -> Result<(), StoreError> {
    if !quorum.policy.unverified.load(Ordering::Relaxed) {
        return Ok(());
    }

    let own = quorum.max_ttl.as_duration();
    let mut round = quorum.ask((), by, Arc::new(Ignored), |store, (), by| store.restart_state(by));
    let is_confirmed =
        |replies: &[_]| answered(replies) >= quorum.needed && highest(replies) == Some(own);
    round.until(is_confirmed).await;

    let replies = round.results();
    if answered(replies) < quorum.needed {
        return Err(no_quorum(quorum, replies, Outcome::NotDone, |_| "reached"));
    }

    let has_guard = answers(replies).any(|(_, state)| state.is_some());
    if !has_guard || highest(replies).unwrap_or(DEFAULT) == own {
        quorum.policy.unverified.store(false, Ordering::Relaxed);
        return Ok(());
    }

    let (recorded, advice) = match highest(replies) {
        Some(recorded) if recorded > own => (format!("{recorded:?}"), "use the recorded value"),
        Some(recorded) => (format!("{recorded:?}"), "raise it with `fencelock init --max-ttl`"),
        None => ("none".to_owned(), "record it with `fencelock init --max-ttl`"),
    };
    let message = format!(
        "the maximum ttl is set to {own:?}, but the servers have {recorded} recorded; {advice}"
    );
    Err(StoreError::new(StoreErrorKind::Config, Outcome::NotDone, message))
}

/// Returns the highest maximum ttl that any node has recorded.
fn highest(replies: &[Option<NodeResult<Option<RestartState>>>]) -> Option<Duration> {
    let states = answers(replies).filter_map(|(_, state)| state.as_ref());
    states.filter_map(|state| state.max_ttl).max()
}

/// Sends an acquire to one node. After a grant, the node's restart state is up to date.
pub(crate) async fn acquire(
    node: &Node,
    request: &AcquireRequest,
    by: Moment,
) -> NodeResult<Acquired> {
    let acquire = node.ask(node.store.acquire(request, by));
    // Both requests share a round trip. The acquire is polled first to keep its place in the order.
    let reply = alongside(acquire, node.refresh_restart_state(by)).await?;
    node.note_vote();

    // The reply may have revealed a restart, which outdates the state.
    if is_granted(&reply.answer)
        && let Err(error) = node.refresh_restart_state(by).await
    {
        return Err(StoreError::unknown(error.to_string()));
    }
    Ok(reply)
}

/// Polls `main` and then `side` until both are done, and returns the output of `main`.
async fn alongside<T>(main: impl Future<Output = T>, side: impl Future) -> T {
    let mut main = pin!(main);
    let mut side = pin!(side);
    let mut is_side_done = false;

    let output = poll_fn(|context| {
        let poll = main.as_mut().poll(context);
        if !is_side_done {
            is_side_done = side.as_mut().poll(context).is_ready();
        }
        poll
    })
    .await;

    if !is_side_done {
        side.await;
    }
    output
}

/// Discards the grants of nodes that restarted within the recorded maximum ttl, if that is longer
/// than the client's own. Returns whether any grant was discarded.
pub(crate) fn discard_early_votes(quorum: &Quorum, round: &mut Round<Acquired>) -> bool {
    let own = quorum.max_ttl.as_duration();
    let states = quorum.nodes.iter().filter_map(|node| node.restart_state());
    let recorded = states.filter_map(|state| state.max_ttl).max();
    let Some(recorded) = recorded else { return false };
    if recorded == own {
        return false;
    }

    notice::max_ttl_differs(quorum, own, recorded);
    if recorded < own {
        return false;
    }

    // The uptime may be a second too high.
    let quarantine = quorum.policy.drift.longest(recorded.saturating_add(Duration::from_secs(1)));
    let mut early = Vec::new();
    for (node, vote) in answers(round.results()) {
        if !is_granted(vote) {
            continue;
        }

        let Some(state) = quorum.nodes[node].restart_state() else { continue };
        let has_current_record = state.is_current && state.max_ttl == Some(recorded);
        if !has_current_record && state.uptime < quarantine {
            early.push((node, state));
        }
    }

    for (node, state) in &early {
        let message = node::restarted(state.uptime, quarantine - state.uptime);
        // With an unknown outcome, a lost ballot releases the grant.
        round.note(*node, StoreError::unknown(message).partial());
    }
    !early.is_empty()
}
