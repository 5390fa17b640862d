//! Conditional revocation and forced release. Each node checks the holder atomically.

use std::sync::Arc;

use fencelock_core::Moment;
use fencelock_store::{Conditional, ConditionalRequest, Outcome, Reply, StoreError, StoreResult};

use crate::{
    quorum::Quorum,
    requests::round::Ignored,
    voting::tally::{answered, count, failed, no_quorum, outcome},
};

pub(crate) async fn if_held(
    quorum: &Quorum,
    request: &ConditionalRequest,
    by: Moment,
) -> StoreResult<Conditional> {
    quorum.begin(by)?;
    if !quorum.can.conditional {
        return Err(StoreError::unsupported("some nodes do not support conditional actions"));
    }

    let late = Arc::new(Ignored);
    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.if_held(request, by));
    round.until(|replies| failed(replies) > quorum.spare()).await;

    let replies = round.results();
    let nodes_with = |result| count(replies, |reply| *reply == result);
    let applied = nodes_with(Conditional::Applied);
    if answered(replies) < quorum.needed {
        let outcome = if applied > 0 { Outcome::Unknown } else { outcome(replies) };
        return Err(no_quorum(quorum, replies, outcome, |_| "replied"));
    }

    let answer = if nodes_with(Conditional::HolderChanged) > quorum.spare() {
        Conditional::HolderChanged
    } else if nodes_with(Conditional::Unattended) > applied {
        Conditional::Unattended
    } else {
        Conditional::Applied
    };
    Ok(Reply::new(answer))
}
