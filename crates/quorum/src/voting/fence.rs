//! Agrees on one fencing token across the nodes, higher than all earlier ones.
//!
//! Each node keeps the highest token that it accepted for a name, and accepts only a higher one
//! from the current holder. A token is valid once a majority accepts it. Any two majorities share a
//! node, so tokens strictly increase without relying on clocks.
//!
//! The acquire request proposes the nodes' time as the token, which usually avoids a second round.

use std::sync::Arc;

use fencelock_core::{
    AcquireRequest, Fence, FencingToken, Moment, Names, RaiseFenceRequest, Raised, Refusal,
    StoreTime, Token,
};
use fencelock_store::{Clock, Outcome, StoreError, rt};

use crate::{
    node::Node,
    quorum::Quorum,
    requests::round::{Ignored, NodeResult},
    voting::tally::{answers, count, grants, is_granted, most_common, no_quorum},
};

/// The fencing token that a ballot proposes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposal {
    /// `None` if the nodes have no fencing tokens.
    pub(crate) token: Option<FencingToken>,
    /// The nodes' clocks were unknown, so the token may have to be raised to their time.
    is_guess: bool,
}

/// Why there is no fencing token.
pub(crate) enum Disagreement {
    /// The nodes refused it.
    Refused(Refusal),
    /// The requests to the nodes failed.
    Failed(StoreError),
}

/// The replies show how far to raise a token, so more attempts than this imply a competing client.
pub(crate) const RAISES_MAX: u32 = 3;

const PLACEHOLDER: StoreTime = StoreTime::from_micros(1);

/// Returns the token to propose, or `None` if the range of tokens is exhausted.
pub(crate) fn propose(quorum: &Quorum, request: &AcquireRequest, now: Moment) -> Option<Proposal> {
    if !quorum.can.fencing || !request.mode.is_exclusive() {
        return Some(Proposal { token: None, is_guess: false });
    }
    if request.proposed.is_some() {
        return Some(Proposal { token: request.proposed, is_guess: false });
    }

    let known_time = time_of_nodes(quorum, now, Node::latest_at);
    // Nodes refuse a token that is ahead of their clocks, and this machine's clock may be. If their
    // replies will carry their time, propose the smallest token and raise it afterwards.
    let time = match known_time {
        Some(time) => time,
        None if nodes_report_time(quorum) => PLACEHOLDER,
        None => rt::wall_now(),
    };

    let token = FencingToken::mint(None, request.floor, time)?;
    Some(Proposal { token: Some(token), is_guess: known_time.is_none() })
}

fn nodes_report_time(quorum: &Quorum) -> bool {
    quorum.nodes.iter().all(|node| node.store.capabilities().store_time)
}

/// Returns `true` for the token that a new client proposes, and raises before it uses the lock.
pub(crate) fn is_placeholder(quorum: &Quorum, token: FencingToken) -> bool {
    let knows_time = matches!(quorum.clock, Clock::Monotonic | Clock::Manual(_));
    token.as_u64() == PLACEHOLDER.as_micros() && !knows_time && nodes_report_time(quorum)
}

/// Returns the median of the nodes' clocks, if a majority is known, to outvote a wrong clock.
fn time_of_nodes(
    quorum: &Quorum,
    now: Moment,
    bound: fn(&Node, Moment) -> Option<StoreTime>,
) -> Option<StoreTime> {
    match &quorum.clock {
        // The nodes are on this machine and share its wall clock.
        Clock::Monotonic => Some(rt::wall_now()),
        // A manual clock is also the nodes' wall clock.
        Clock::Manual(clock) => Some(StoreTime::from_micros(clock.now().as_nanos() / 1_000)),
        _ => {
            let mut known: Vec<_> =
                quorum.nodes.iter().filter_map(|node| bound(node, now)).collect();
            if known.len() < quorum.needed {
                return None;
            }

            known.sort_unstable();
            let median = known[known.len() / 2];
            Some(median)
        }
    }
}

/// Determines the fencing token of a won ballot.
pub(crate) async fn agree(
    quorum: &Arc<Quorum>,
    request: &AcquireRequest,
    proposal: &Proposal,
    results: &[Option<NodeResult<fencelock_core::Acquired>>],
    by: Moment,
) -> Result<Fence, Disagreement> {
    if !quorum.can.fencing {
        return Ok(Fence::None);
    }

    let fences = grants(results).map(|grant| grant.fence);
    let highest = fences.clone().filter_map(number).max();
    let agreed = agreed(quorum, fences);
    if request.proposed.is_some() {
        // The caller proposed the token, so the caller must raise it.
        return Ok(match (agreed, highest) {
            (Some(agreed), _) => Fence::Token(agreed),
            (None, Some(highest)) => Fence::Behind(highest),
            (None, None) => Fence::None,
        });
    }

    let least = least_time(quorum, request, proposal);
    if let Some(agreed) = agreed
        && least.is_none_or(|time| agreed.as_u64() >= time.as_micros())
    {
        return Ok(Fence::Token(agreed));
    }

    let is_excluded = |node: usize| match &results[node] {
        Some(Ok(reply)) if !is_granted(&reply.answer) => true,
        Some(Err(_)) => true,
        _ => quorum.nodes[node].quarantined(quorum.clock.now()).is_some(),
    };

    // Raise it to at least the nodes' time: they may have forgotten a higher token.
    let time = least.unwrap_or(StoreTime::from_micros(1));
    let raised =
        raise(quorum, &request.names, request.token, highest, time, by, is_excluded).await?;
    Ok(Fence::Token(raised))
}

/// Returns the nodes' time if the token must reach it, because the proposal may be too low.
fn least_time(quorum: &Quorum, request: &AcquireRequest, proposal: &Proposal) -> Option<StoreTime> {
    // The lower bound is at least the time of the grant. After a slow connection, the upper one
    // would put the token ahead of the nodes' clocks.
    let time = time_of_nodes(quorum, quorum.clock.now(), Node::earliest_at)?;

    // While the request was in flight, the nodes may have granted a higher token and forgotten it,
    // unless their records outlast that delay.
    let proposed = proposal.token.map_or(0, FencingToken::as_u64);
    let delay = time.saturating_since(StoreTime::from_micros(proposed));
    let is_outdated = proposal.is_guess || delay > request.retain.as_duration();
    if is_outdated { Some(time) } else { None }
}

/// Returns the fencing token that a majority accepted, if any.
pub(crate) fn agreed(
    quorum: &Quorum,
    fences: impl Iterator<Item = Fence> + Clone,
) -> Option<FencingToken> {
    let tokens = fences.filter_map(Fence::token);
    let common = most_common(tokens.clone())?;
    let votes = tokens.filter(|token| *token == common).count();
    if votes >= quorum.needed { Some(common) } else { None }
}

/// Returns the fencing token in a reply, whether or not the proposal was accepted.
pub(crate) fn number(fence: Fence) -> Option<FencingToken> {
    match fence {
        Fence::Token(token) | Fence::Behind(token) => Some(token),
        _ => None,
    }
}

/// Describes a node's reply to a raise, for an error message.
pub(crate) fn describe(reply: &Raised) -> &'static str {
    match reply {
        Raised::Raised => "the fencing token was written",
        Raised::NotHeld(_) => "the lease ended before its fencing token was written",
        _ => "the fencing token was not written",
    }
}

/// Writes a fencing token above `highest` to the lease on a majority of nodes.
pub(crate) async fn raise(
    quorum: &Arc<Quorum>,
    names: &Names,
    token: Token,
    mut highest: Option<FencingToken>,
    time: StoreTime,
    by: Moment,
    is_excluded: impl Fn(usize) -> bool,
) -> Result<FencingToken, Disagreement> {
    let mut tries = 0;
    loop {
        tries += 1;
        quorum.begin(by).map_err(Disagreement::Failed)?;
        let Some(number) = FencingToken::mint(highest, None, time) else {
            return Err(Disagreement::Refused(Refusal::FenceAhead));
        };

        let request = Arc::new(RaiseFenceRequest::new(names.clone(), token, number));
        let mut round = quorum.ask_some(
            &request,
            by,
            Arc::new(Ignored),
            |store, request, by| store.raise_fence(request, by),
            |node| !is_excluded(node),
        );
        let is_raised = |answer: &Raised| *answer == Raised::Raised;
        round.until(|results| count(results, is_raised) >= quorum.needed).await;

        let results = round.results();
        if count(results, is_raised) >= quorum.needed {
            return Ok(number);
        }
        if count(results, |answer| *answer == Raised::Refused(Refusal::FenceAhead)) > 0 {
            return Err(Disagreement::Refused(Refusal::FenceAhead));
        }

        let behind = answers(results).filter_map(|(_, answer)| match answer {
            Raised::Behind(highest) => Some(*highest),
            _ => None,
        });
        let seen = behind.max();
        if seen.is_none() || tries == RAISES_MAX {
            let error = no_quorum(quorum, results, Outcome::NotDone, describe);
            return Err(Disagreement::Failed(error));
        }
        highest = highest.max(seen).max(Some(number));
    }
}
