//! Combines the busy replies of a lost ballot, and judges what they prove about the holder.

use std::time::Duration;

use fencelock_core::{Acquired, Busy, Owner};
use fencelock_store::StoreError;

use crate::{
    quorum::Quorum,
    requests::round::NodeResult,
    voting::{
        fence,
        tally::{answers, count, errors, failed, is_granted, most_common, until_expired},
    },
};

type Votes = [Option<NodeResult<Acquired>>];

/// The copies of a lease can end this far apart merely because their nodes are far from each other.
const USUAL_SPREAD: Duration = Duration::from_secs(1);

/// By default, a try waits for an unrenewed lease that ends within this time.
const AWAITED: Duration = Duration::from_secs(1);

/// Returns the holder that most nodes report, and when enough nodes may be free.
pub(crate) fn merge(quorum: &Quorum, votes: &Votes) -> Option<Busy> {
    let identity = |busy: &Busy| (busy.name.clone(), busy.holder.fencing_token);
    let common = most_common(replies(votes).map(identity))?;
    let mut shown = replies(votes).find(|busy| identity(busy) == common)?.clone();

    let agreeing = replies(votes)
        .filter(|busy| identity(busy) == common && busy.holder.metadata == shown.holder.metadata)
        .count();
    // A failed node may have that holder too.
    let possibly_agreeing = agreeing + failed(votes);
    shown.is_split = possibly_agreeing < quorum.needed;
    // After a split vote, the rivals that won a node are enough for one to win. More would collide.
    shown.is_undecided = has_won_a_node(votes) && !shows_majority(quorum, votes);

    let remaining = replies(votes).map(|busy| busy.holder.remaining).collect();
    let missing = quorum.needed.saturating_sub(count(votes, is_granted));
    shown.holder.remaining = until_expired(remaining, missing);

    // A node that was healed, or has missed a request, does not know that the renewals have ended.
    let mut copies = replies(votes).filter(|busy| is_same_holder(quorum, &shown, busy));
    shown.holder.unattended = copies.any(|busy| busy.holder.unattended);

    shown.holder.waiting = 0;
    shown.holder.reserved = false;
    Some(shown)
}

/// Returns `true` if this client's own abandoned votes could explain the busy replies.
///
/// `has_failed_release` tells for each node whether it may still have such a vote. A node that does
/// not reply is irrelevant, however many releases await it.
pub(crate) fn may_be_own(quorum: &Quorum, votes: &Votes, has_failed_release: &[bool]) -> bool {
    let mut doubtful = 0;
    let mut reliable = 0;
    for (node, answer) in answers(votes) {
        match as_busy(answer) {
            Some(_) if has_failed_release[node] => doubtful += 1,
            Some(_) => reliable += 1,
            None => {}
        }
    }

    doubtful > 0 && reliable < quorum.needed
}

/// Returns `true` if a majority of the nodes has refused this ballot for different holders, and none
/// has granted it so far.
pub(crate) fn is_split_among_others(quorum: &Quorum, votes: &Votes) -> bool {
    let is_refused = replies(votes).count() >= quorum.needed;
    is_refused && !has_won_a_node(votes) && !shows_majority(quorum, votes)
}

/// Returns `true` if the replies differ on the end of a lease that is no longer renewed.
///
/// A node may have missed its shortening or its last renewal, and only further replies show which.
pub(crate) fn is_end_disputed(votes: &Votes) -> bool {
    let remaining = || replies(votes).filter_map(|busy| busy.holder.remaining);
    let (Some(shortest), Some(longest)) = (remaining().min(), remaining().max()) else {
        return false;
    };

    let is_unattended = replies(votes).any(|busy| busy.holder.unattended);
    let are_far_apart = longest - shortest > USUAL_SPREAD;
    let is_wait_disputed = shortest <= AWAITED && longest > AWAITED;
    is_unattended && (are_far_apart || is_wait_disputed)
}

/// Returns `true` if a node has granted this ballot. An unacknowledged grant blocks rivals too.
fn has_won_a_node(votes: &Votes) -> bool {
    count(votes, is_granted) > 0 || errors(votes).any(StoreError::is_grant_kept)
}

/// Returns `true` if a majority of the nodes reports one holder.
fn shows_majority(quorum: &Quorum, votes: &Votes) -> bool {
    let has_own_vote = has_won_a_node(votes);

    replies(votes).any(|busy| {
        // Two anonymous rivals look like one holder. After a split vote, each rival that got a node
        // doubts this, which is enough for one of them to win.
        if has_own_vote && is_anonymous(quorum, busy) {
            return false;
        }

        let agreeing = replies(votes).filter(|other| is_same_holder(quorum, busy, other)).count();
        agreeing >= quorum.needed
    })
}

/// Returns `true` if the holder has no owner, digest or fencing token of its own, like a Java
/// `RedissonRedLock`, or the first ballot of a new client.
fn is_anonymous(quorum: &Quorum, busy: &Busy) -> bool {
    let token = busy.holder.fencing_token;
    let is_placeholder = token.is_some_and(|token| fence::is_placeholder(quorum, token));
    let has_own_token = quorum.can.fencing && !is_placeholder && !busy.holder.fence_inherited;

    !has_own_token && owner(busy).is_none() && busy.digest.is_none()
}

fn is_same_holder(quorum: &Quorum, one: &Busy, other: &Busy) -> bool {
    if one.name != other.name || owner(one) != owner(other) || one.digest != other.digest {
        return false;
    }
    // Each node may describe another of the owner's holds, or lack the metadata of a released lease.
    if owner(one).is_some() || one.digest.is_some() {
        return true;
    }

    // Unless the quorum agrees on fencing tokens, each node has a counter of its own.
    let has_other_token =
        quorum.can.fencing && one.holder.fencing_token != other.holder.fencing_token;
    !has_other_token && one.holder.metadata == other.holder.metadata
}

fn owner(busy: &Busy) -> Option<&Owner> {
    busy.holder.sharing.as_ref()?.owner.as_ref()
}

/// Returns the replies that found the lock busy, whether or not they queued the request.
fn replies(votes: &Votes) -> impl Iterator<Item = &Busy> {
    answers(votes).filter_map(|(_, answer)| as_busy(answer))
}

const fn as_busy(answer: &Acquired) -> Option<&Busy> {
    match answer {
        Acquired::Busy(busy) => Some(busy),
        Acquired::Queued(queued) => Some(&queued.busy),
        _ => None,
    }
}
