//! Operations that need no token: inspect, list, force-release and revoke.

use std::{collections::BTreeMap, sync::Arc};

use fencelock_core::{
    Cursor, ForceReleaseRequest, Forced, InspectRequest, Inspection, ListRequest, LockName, Moment,
    Page, RevokeRequest, Revoked,
};
use fencelock_store::{Reply, StoreError, StoreResult};
use futures_util::future::join_all;

use crate::{
    quorum::Quorum,
    requests::round::{Ignored, NodeResult},
    voting::{
        merge::{is_decided, merge, merge_confirmed},
        tally::{answered, answers, count, failed, no_quorum, outcome},
    },
};

const CONCURRENT_INSPECTIONS: usize = 64;

/// Inspects one name on all nodes.
pub(crate) async fn inspect(
    quorum: &Arc<Quorum>,
    request: &InspectRequest,
    by: Moment,
) -> StoreResult<Inspection> {
    quorum.begin(by)?;

    let late = Arc::new(Ignored);
    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.inspect(request, by));
    round.until(|results| is_decided(quorum, results)).await;

    let results = round.results();
    if answered(results) < quorum.needed {
        let describe = |answer: &Inspection| match answer {
            Inspection::Held(_) => "held",
            Inspection::Free { .. } => "free",
            _ => "a foreign value",
        };
        return Err(no_quorum(quorum, results, fencelock_store::Outcome::NotDone, describe));
    }

    let state =
        if request.confirm { merge_confirmed(quorum, results) } else { merge(quorum, results) };
    Ok(Reply::new(state))
}

/// Lists the locks that are not free. Scans one node after another and inspects each name on all
/// nodes, so a name may appear once per scanned node.
pub(crate) async fn list(
    quorum: &Arc<Quorum>,
    request: &ListRequest,
    by: Moment,
) -> StoreResult<Page> {
    quorum.begin(by)?;
    let mut at = ListCursor::read(request.cursor.as_ref())?;
    let Some(node) = quorum.nodes.get(at.node) else { return Ok(Reply::new(Page::default())) };

    let mut asked = request.clone();
    asked.cursor = at.cursor.take();
    let node_by = quorum.node_by(quorum.clock.now(), by);
    let page = match node.ask(node.store.list(&asked, node_by)).await {
        Ok(reply) => reply.answer,
        // A held lock is on more nodes than may be skipped.
        Err(error) if at.missing >= quorum.spare() => {
            return Err(too_few(quorum, request, error, by).await);
        }
        Err(_) => {
            at.missing += 1;
            Page::default()
        }
    };

    let locks = inspect_page(quorum, &page, by).await?;

    let nodes_visited = at.node + 1;
    let nodes_listed = nodes_visited.saturating_sub(at.missing);
    let next = match page.next {
        Some(cursor) => Some(ListCursor { cursor: Some(cursor), ..at }),
        // A lock that none of `needed` nodes listed is free.
        None if nodes_listed >= quorum.needed => None,
        None => Some(ListCursor { node: at.node + 1, missing: at.missing, cursor: None }),
    };
    let cursor = next.map(|next| next.write());
    Ok(Reply::new(Page::new(locks, cursor)))
}

/// Inspects the names of one node's page on all nodes, and returns those that are not free.
async fn inspect_page(
    quorum: &Arc<Quorum>,
    page: &Page,
    by: Moment,
) -> Result<Vec<(LockName, Inspection)>, StoreError> {
    let mut locks = BTreeMap::new();

    // One round trip per name would not fit a full page into the deadline.
    for batch in page.locks.chunks(CONCURRENT_INSPECTIONS) {
        let requests: Vec<_> =
            batch.iter().map(|(name, _)| InspectRequest::new(name.clone())).collect();
        let replies = join_all(requests.iter().map(|request| inspect(quorum, request, by))).await;

        for (request, reply) in requests.into_iter().zip(replies) {
            let state = reply?.answer;
            if !matches!(state, Inspection::Free { .. }) {
                locks.insert(request.name, state);
            }
        }
    }

    Ok(locks.into_iter().collect())
}

/// Builds the error for a failed listing, with each node's result if there is no quorum.
async fn too_few(
    quorum: &Arc<Quorum>,
    request: &ListRequest,
    last_error: StoreError,
    by: Moment,
) -> StoreError {
    let mut asked = request.clone();
    asked.cursor = None;
    let late = Arc::new(Ignored);
    let mut round = quorum.ask(asked, by, late, |store, request, by| store.list(request, by));
    round.until(|_| false).await;

    let results = round.results();
    if answered(results) >= quorum.needed {
        return last_error;
    }
    no_quorum(quorum, results, fencelock_store::Outcome::NotDone, |_: &Page| "listed")
}

/// The position of a listing: the node, its cursor and the number of nodes skipped.
#[derive(Default)]
struct ListCursor {
    node: usize,
    missing: usize,
    cursor: Option<Cursor>,
}

impl ListCursor {
    /// The byte that precedes the node's own cursor, which may be empty.
    const HAS_CURSOR: u8 = 1;

    fn write(&self) -> Cursor {
        let small = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
        let mut bytes = vec![small(self.node), small(self.missing)];
        if let Some(cursor) = &self.cursor {
            bytes.push(Self::HAS_CURSOR);
            bytes.extend_from_slice(cursor.as_bytes());
        }
        Cursor::new(bytes)
    }

    fn read(cursor: Option<&Cursor>) -> Result<Self, StoreError> {
        let Some(cursor) = cursor else { return Ok(Self::default()) };
        match cursor.as_bytes() {
            [node, missing] => {
                Ok(Self { node: (*node).into(), missing: (*missing).into(), cursor: None })
            }
            [node, missing, Self::HAS_CURSOR, rest @ ..] => Ok(Self {
                node: (*node).into(),
                missing: (*missing).into(),
                cursor: Some(Cursor::new(rest)),
            }),
            _ => Err(StoreError::unsupported("the cursor belongs to another store")),
        }
    }
}

/// Frees a name on all nodes, and succeeds if a majority does so.
pub(crate) async fn force_release(
    quorum: &Arc<Quorum>,
    request: &ForceReleaseRequest,
    by: Moment,
) -> StoreResult<Forced> {
    quorum.begin(by)?;

    let late = Arc::new(Ignored);
    let mut round = quorum
        .ask(request.clone(), by, late, |store, request, by| store.force_release(request, by));
    // Wait for every node, because a lease left on a minority delays the next holder.
    round.until(|results| failed(results) > quorum.spare()).await;

    let results = round.results();
    if answered(results) < quorum.needed {
        return Err(no_quorum(quorum, results, outcome(results), |_| "done"));
    }

    let merged = merge_as(quorum, results, |answer| match answer {
        Forced::Removed(holder) => Inspection::Held(holder.clone()),
        Forced::Foreign(kind) => Inspection::Foreign(kind.clone()),
        _ => Inspection::Free { fencing_token: None },
    });

    let answer = match merged {
        Inspection::Held(holder) => Forced::Removed(holder),
        Inspection::Foreign(kind) => Forced::Foreign(kind),
        Inspection::Free { .. } | _ => Forced::WasFree,
    };
    Ok(Reply::new(answer))
}

/// Merges the replies to another operation, each converted to an inspection by `view`.
fn merge_as<A>(
    quorum: &Quorum,
    replies: &[Option<NodeResult<A>>],
    view: impl Fn(&A) -> Inspection,
) -> Inspection {
    let mut views: Vec<_> = replies.iter().map(|_| None).collect();
    for (node, answer) in answers(replies) {
        views[node] = Some(Ok(Reply::new(view(answer))));
    }
    merge(quorum, &views)
}

/// Revokes on all nodes, so that the holder learns of it from any node where it renews.
pub(crate) async fn revoke(
    quorum: &Arc<Quorum>,
    request: &RevokeRequest,
    by: Moment,
) -> StoreResult<Revoked> {
    quorum.begin(by)?;
    if !quorum.can.revoke {
        return Err(StoreError::unsupported("some nodes of the quorum do not support revoking"));
    }

    let late = Arc::new(Ignored);
    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.revoke(request, by));
    let is_requested = |reply: &Revoked| matches!(reply, Revoked::Requested(_));
    let is_won = |results: &[_]| count(results, is_requested) >= quorum.needed;
    round.until(|results| is_won(results) || failed(results) > quorum.spare()).await;

    let results = round.results();
    if answered(results) < quorum.needed {
        return Err(no_quorum(quorum, results, outcome(results), |_| "answered"));
    }

    let requested = count(results, is_requested);
    let unattended = count(results, |reply| matches!(reply, Revoked::Unattended(_)));
    let merged = merge_as(quorum, results, |answer| match answer {
        Revoked::Requested(holder) | Revoked::Unattended(holder) => {
            Inspection::Held(holder.clone())
        }
        Revoked::Foreign(kind) => Inspection::Foreign(kind.clone()),
        _ => Inspection::Free { fencing_token: None },
    });

    let answer = match merged {
        Inspection::Held(holder) if unattended > requested => Revoked::Unattended(holder),
        Inspection::Held(holder) => Revoked::Requested(holder),
        Inspection::Foreign(kind) => Revoked::Foreign(kind),
        Inspection::Free { .. } | _ => Revoked::WasFree,
    };
    Ok(Reply::new(answer))
}
