//! Combines the nodes' views of one lock.
//!
//! A lock is free only if enough nodes are free to grant it. If the busy nodes disagree on the
//! holder, the lock is reported as held by an unidentified holder. That is the normal state of a
//! `RedissonRedLock`, which writes a different owner to each server.
//!
//! An exclusive holder's fencing token is reported only if a majority has it. Until then the holder
//! has just a `last_fence`. The token counts as inherited unless a majority accepted it from this
//! holder.

use std::{cmp::Reverse, time::Duration};

use fencelock_core::{Fence, FencingToken, ForeignKind, Holder, Inspection, Owner, Proof};

use crate::{
    quorum::Quorum,
    requests::round::NodeResult,
    voting::{
        fence,
        tally::{answered, answers, failed, most_common, until_expired},
    },
};

type Views = [Option<NodeResult<Inspection>>];

/// Returns whether the outstanding replies can no longer change the result.
pub(crate) fn is_decided(quorum: &Quorum, views: &Views) -> bool {
    let leading = leading(views);
    let state = |holder: &Holder| (holds(holder), token(quorum, holder), holder.fence_inherited);
    for holder in &leading {
        let agreeing = leading.iter().filter(|other| state(other) == state(holder)).count();
        if agreeing >= quorum.needed {
            return true;
        }
    }

    free(quorum, views) >= quorum.needed
        || foreign(views).count() > quorum.spare()
        || failed(views) > quorum.spare()
}

/// Returns the state of the lock on the quorum as a whole.
pub(crate) fn merge(quorum: &Quorum, views: &Views) -> Inspection {
    if free(quorum, views) >= quorum.needed {
        return merge_free(views);
    }

    let leading = leading(views);
    if let Some(kind) = foreign(views).next()
        && (leading.is_empty() || foreign(views).count() > quorum.spare())
    {
        return Inspection::Foreign(kind.clone());
    }
    if leading.is_empty() {
        return merge_free(views);
    }

    let silent = quorum.nodes.len() - answered(views);
    let may_have_majority = leading.len() + silent >= quorum.needed;
    let holder =
        if may_have_majority { identified(quorum, leading) } else { unidentified(quorum, views) };
    Inspection::Held(holder)
}

/// Describes a free lock, with the highest fencing token that any node has.
fn merge_free(views: &Views) -> Inspection {
    let fences = answers(views).filter_map(|(_, view)| match view {
        Inspection::Free { fencing_token } => *fencing_token,
        Inspection::Held(holder) => holder.last_fence.max(holder.fencing_token),
        _ => None,
    });
    Inspection::Free { fencing_token: fences.max() }
}

/// Works like [`merge`], but identifies a holder only if a majority reported it. A silent node may
/// have a successor instead.
pub(crate) fn merge_confirmed(quorum: &Quorum, views: &Views) -> Inspection {
    match merge(quorum, views) {
        Inspection::Held(_) if leading(views).len() < quorum.needed => {
            Inspection::Held(unidentified(quorum, views))
        }
        state => state,
    }
}

/// Counts the nodes that could grant the lock.
fn free(quorum: &Quorum, views: &Views) -> usize {
    let now = quorum.clock.now();
    answers(views)
        .filter(|(_, view)| matches!(view, Inspection::Free { .. }))
        .filter(|(node, _)| quorum.nodes[*node].quarantined(now).is_none())
        .count()
}

fn holders(views: &Views) -> impl Iterator<Item = &Holder> {
    answers(views).filter_map(|(_, view)| match view {
        Inspection::Held(holder) => Some(holder),
        _ => None,
    })
}

fn foreign(views: &Views) -> impl Iterator<Item = &ForeignKind> {
    answers(views).filter_map(|(_, view)| match view {
        Inspection::Foreign(kind) => Some(kind),
        _ => None,
    })
}

/// Identifies a holder across nodes. The proof of a re-entrant lock is that of one of its holds,
/// which may differ between nodes, so the owner is used instead.
fn identity(holder: &Holder) -> (Option<&Owner>, Option<&Proof>) {
    let owner = holder.sharing.as_ref().and_then(|sharing| sharing.owner.as_ref());
    match owner {
        Some(owner) => (Some(owner), None),
        None => (None, holder.proof.as_ref()),
    }
}

fn holds(holder: &Holder) -> u32 {
    holder.sharing.as_ref().map_or(1, |sharing| sharing.holders)
}

/// Returns an exclusive holder's fencing token on one node, unless it is a placeholder.
fn token(quorum: &Quorum, holder: &Holder) -> Option<FencingToken> {
    if holder.sharing.is_some() {
        return None;
    }
    holder.fencing_token.filter(|&token| !fence::is_placeholder(quorum, token))
}

/// Returns the fencing token that a majority of the nodes show.
fn majority_token(quorum: &Quorum, views: &[&Holder]) -> Option<FencingToken> {
    let tokens = views.iter().filter_map(|view| token(quorum, view));
    fence::agreed(quorum, tokens.map(Fence::Token))
}

/// Returns every view of the holder that has the most nodes.
fn leading(views: &Views) -> Vec<&Holder> {
    let leader = most_common(holders(views).map(identity));
    holders(views).filter(|holder| Some(identity(holder)) == leader).collect()
}

/// Combines one or more views of the same holder into the hold count and ttl that a majority has.
fn identified(quorum: &Quorum, mut views: Vec<&Holder>) -> Holder {
    // In descending order, this position has the highest value that a majority reaches.
    let last_needed = quorum.needed.min(views.len()) - 1;
    views.sort_by_key(|view| Reverse(holds(view)));
    let mut holder = views[last_needed].clone();

    views.sort_by_key(|view| Reverse(view.remaining.unwrap_or(Duration::MAX)));
    holder.remaining = views[last_needed].remaining;

    if holder.sharing.is_none() && quorum.can.fencing {
        let accepted: Vec<_> = views.iter().copied().filter(|view| !view.fence_inherited).collect();
        holder.fencing_token = majority_token(quorum, &views);
        holder.fence_inherited = holder.fencing_token != majority_token(quorum, &accepted);
    } else {
        // On a tie, prefer the larger token: the other node has yet to apply a raise.
        views.sort_by_key(|view| Reverse(view.fencing_token));
        holder.fencing_token = most_common(views.iter().map(|view| view.fencing_token)).flatten();
    }

    // A healed node must get the highest token that any node has.
    holder.last_fence =
        views.iter().filter_map(|view| view.last_fence.max(view.fencing_token)).max();

    // A node that has yet to accept the holder's fencing token cannot tell it from a waiter.
    holder.reserved = false;
    holder.waiting = 0;
    holder.revoked = views.iter().any(|view| view.revoked);
    holder.unattended = views.iter().all(|view| view.unattended);
    holder
}

/// Returns a holder without an identity that lasts until enough nodes are free.
fn unidentified(quorum: &Quorum, views: &Views) -> Holder {
    let remaining = holders(views).map(|holder| holder.remaining).collect();
    let missing = quorum.needed.saturating_sub(free(quorum, views));
    Holder::new(until_expired(remaining, missing))
}
