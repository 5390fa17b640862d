//! Chooses the fencing token of a re-entrant hold.
//!
//! Each hold wins its own ballot with its own [`Token`](fencelock_core::Token), so undoing a lost
//! ballot cannot affect another hold. A node that already has a hold of the owner replies with that
//! hold's fencing token. Any other node mints one above all that it has seen.
//!
//! If a majority replies with the same fencing token, the hold uses it. Otherwise the hold writes
//! the highest reply to a majority. The highest reply of any majority exceeds the tokens of earlier
//! owners, because it shares a node with each of their majorities. Concurrent holds that reach the
//! same nodes choose the same token.

use std::sync::Arc;

use fencelock_core::{
    AcquireRequest, Acquired, Fence, FencingToken, Moment, RaiseFenceRequest, Raised, Refusal,
};
use fencelock_store::Outcome;

use crate::{
    quorum::Quorum,
    requests::round::{Ignored, NodeResult, Round},
    voting::{
        fence::{self, Disagreement, RAISES_MAX},
        tally::{answers, count, grants, is_granted, no_quorum},
    },
};

type Votes = [Option<NodeResult<Acquired>>];

/// Returns the fencing token of a hold that won its ballot.
pub(crate) async fn agree(
    quorum: &Quorum,
    request: &AcquireRequest,
    round: &mut Round<Acquired>,
    by: Moment,
) -> Result<Fence, Disagreement> {
    if !quorum.can.fencing {
        return Ok(Fence::None);
    }

    let agreed = |votes: &Votes| fence::agreed(quorum, grants(votes).map(|grant| grant.fence));
    // An outstanding reply may carry the owner's token. Wait for it, unless that node is known to
    // be down, but keep most of the call's time and of the lease.
    let is_complete = |votes: &Votes| {
        quorum.nodes.iter().zip(votes).all(|(node, vote)| vote.is_some() || node.is_failing())
    };

    let now = quorum.clock.now();
    let available = by.saturating_since(now).min(request.ttl.into());
    let limit = now.saturating_add(available / 4);
    let more_votes = round.until(|votes| agreed(votes).is_some() || is_complete(votes));
    quorum.clock.timeout_at(limit, more_votes).await;

    let votes = round.results();
    if let Some(token) = agreed(votes) {
        return Ok(Fence::Token(token));
    }

    let mut tokens: Vec<_> = grants(votes).filter_map(|grant| grant.fence.token()).collect();
    tokens.sort_unstable();

    // The other nodes refuse a token from a node whose clock is far ahead. Fall back to the next
    // one, as long as that is still the highest of a majority.
    for &token in highest_of_majorities(&tokens, quorum.needed) {
        match write(quorum, request, votes, token, by).await {
            Err(Disagreement::Refused(Refusal::FenceAhead)) => {}
            result => return result.map(Fence::Token),
        }
    }

    Err(Disagreement::Refused(Refusal::FenceAhead))
}

/// Returns each token that is the highest among some `needed` of them, in descending order.
fn highest_of_majorities(
    ascending: &[FencingToken],
    needed: usize,
) -> impl Iterator<Item = &FencingToken> {
    let too_low = needed - 1;
    ascending.iter().skip(too_low).rev()
}

/// Writes `fence` to a majority, or a larger token if another hold has already written that.
async fn write(
    quorum: &Quorum,
    request: &AcquireRequest,
    votes: &Votes,
    mut fence: FencingToken,
    by: Moment,
) -> Result<FencingToken, Disagreement> {
    let granted = |node: usize| matches!(&votes[node], Some(Ok(vote)) if is_granted(&vote.answer));
    let mut tries = 0;

    loop {
        tries += 1;
        let raise = Arc::new(RaiseFenceRequest::new(request.names.clone(), request.token, fence));
        let mut round = quorum.ask_some(
            &raise,
            by,
            Arc::new(Ignored),
            |store, raise, by| store.raise_fence(raise, by),
            granted,
        );

        // `Behind` with the same token means that another hold of this owner wrote it first.
        let has_fence =
            |reply: &Raised| *reply == Raised::Raised || *reply == Raised::Behind(fence);
        round.until(|replies| count(replies, has_fence) >= quorum.needed).await;

        let replies = round.results();
        if count(replies, has_fence) >= quorum.needed {
            return Ok(fence);
        }
        if count(replies, |reply| *reply == Raised::Refused(Refusal::FenceAhead)) > 0 {
            return Err(Disagreement::Refused(Refusal::FenceAhead));
        }

        let larger = answers(replies).filter_map(|(_, reply)| match reply {
            Raised::Behind(current) if *current > fence => Some(*current),
            _ => None,
        });
        match larger.max() {
            Some(larger) if tries < RAISES_MAX => fence = larger,
            _ => {
                let error = no_quorum(quorum, replies, Outcome::NotDone, fence::describe);
                return Err(Disagreement::Failed(error));
            }
        }
    }
}
