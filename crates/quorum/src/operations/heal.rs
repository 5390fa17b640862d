//! Restores a lease on a node that lost it, while a majority provably still has it.
//!
//! The owner, metadata and fencing token are read from an inspection, which must show this lease or
//! its owner. A healed node counts only from its next renewal. Healing stops once a release begins,
//! and a concurrent heal is released again.

use std::sync::Arc;

use fencelock_core::{
    FencingToken, HealRequest, Healed, InspectRequest, Inspection, Mode, Moment, NotHeld, Owner,
    Proof, RaiseFenceRequest, ReleaseRequest, Released, RenewRequest,
};
use fencelock_store::{Outcome, Reply, StoreError, StoreResult, rt};

use crate::{
    operations::{inspect, release::Sweeping},
    quorum::Quorum,
    requests::{
        in_flight::InFlight,
        round::{Late, NodeResult, Round},
        sweeper::After,
    },
    voting::tally::{answers, count, failed, no_quorum, outcome},
};

/// Heals one node, in a task of this runtime.
pub(crate) fn begin(
    quorum: &Arc<Quorum>,
    node: usize,
    renewed: &RenewRequest,
    open: Arc<InFlight>,
    sent: Moment,
) {
    let healing =
        Healing { quorum: Arc::clone(quorum), node, renewed: renewed.clone(), open, sent };
    rt::try_spawn(healing.run());
}

struct Healing {
    quorum: Arc<Quorum>,
    node: usize,
    renewed: RenewRequest,
    open: Arc<InFlight>,
    /// The send time of the renewal that confirmed the majority.
    sent: Moment,
}

impl Healing {
    async fn run(self) {
        let Self { quorum, renewed, .. } = &self;

        // Use half of the majority's lease. The rest allows for clock error and delays.
        let held_until = self.sent.saturating_add(renewed.ttl.as_duration() / 2);
        let by = quorum.node_by(quorum.clock.now(), held_until);
        let Some(mut request) = self.request(by).await else { return };

        let node = &quorum.nodes[self.node];
        if node.store.capabilities().store_time {
            request.deadline = node.latest_at(held_until);
        }
        if self.open.is_releasing() || quorum.is_closed() {
            return;
        }

        // Later holds of an owner inherit a hold's fencing token. A heal can arrive after another
        // holder has come and gone, so it must not carry one: a raise refuses an outdated token.
        let shared_token = request.fencing_token.take_if(|_| request.owner.is_some());

        let by = quorum.node_by(quorum.clock.now(), held_until);
        let healed = node.ask(node.store.heal(&request, by)).await;
        match &healed {
            Ok(reply) if reply.answer == Healed::Healed => {
                tracing::info!(
                    target: "fencelock_quorum::heal",
                    lock = %renewed.names,
                    node = %node.at,
                    "a node was healed"
                );
            }
            Ok(reply) => {
                tracing::debug!(node = %node.at, answer = ?reply.answer, "a node was not healed");
            }
            Err(error) => tracing::debug!(node = %node.at, %error, "a node was not healed"),
        }

        if self.open.is_releasing() {
            return self.roll_back(&healed);
        }

        let is_healed = healed.is_ok_and(|reply| is_healed(&reply.answer));
        if is_healed && let Some(fencing_token) = shared_token {
            self.restore_token(fencing_token, held_until).await;
        }
    }

    /// Gives a healed hold its owner's fencing token, unless the node has seen one as high. Without
    /// it, the node mints a new token for the owner's next hold.
    async fn restore_token(&self, fencing_token: FencingToken, held_until: Moment) {
        let Self { quorum, renewed, .. } = self;
        let node = &quorum.nodes[self.node];
        let request = RaiseFenceRequest::new(renewed.names.clone(), renewed.token, fencing_token);
        let by = quorum.node_by(quorum.clock.now(), held_until);

        if let Err(error) = node.ask(node.store.raise_fence(&request, by)).await {
            tracing::debug!(node = %node.at, %error, "a healed hold got no fencing token");
        }
    }

    /// Builds the request from the majority's view of the lease.
    async fn request(&self, by: Moment) -> Option<HealRequest> {
        let Self { quorum, renewed, .. } = self;
        let first = renewed.names.iter().next()?;
        let inspect_request = InspectRequest::new(first.clone());
        let seen = inspect::inspect(quorum, &inspect_request, by).await.ok()?;
        let Inspection::Held(holder) = seen.answer else { return None };

        let (owner, others) = match holder.sharing {
            Some(sharing) => (sharing.owner, sharing.others),
            None => (None, Vec::new()),
        };
        let proof = Some(Proof::from(renewed.token));
        let own_hold = others.into_iter().find(|hold| hold.proof == proof);

        // If a node is silent, the inspection can show a rival's vote as the holder. It does not
        // list every hold of an owner, but the renewal proved this one.
        let shows_token = holder.proof == proof || own_hold.is_some();
        if !shows_token && !self.is_own(owner.as_ref()?, by).await {
            return None;
        }

        let mut request = HealRequest::new(renewed.names.clone(), renewed.token, renewed.ttl);
        request.retain = renewed.retain;
        request.metadata = own_hold.map_or(holder.metadata, |hold| hold.metadata);

        if quorum.can.fencing {
            request.fencing_token = match owner {
                // Later holds of an owner inherit this token, so it must be the one they share.
                Some(_) => holder.fencing_token,
                None => holder.last_fence.max(holder.fencing_token),
            };
        }
        request.owner = owner;
        Some(request)
    }

    /// Returns `true` if the renewed lease is a hold of `owner`.
    async fn is_own(&self, owner: &Owner, by: Moment) -> bool {
        if let Some(mode) = &self.renewed.mode {
            return matches!(mode, Mode::Owned(own) if own == owner);
        }

        // The caller has only the token. A majority that shows one owner shares a node with the
        // majority that renewed the lease, and a node has the holds of only one owner.
        let mut request = InspectRequest::new(self.renewed.names.first().clone());
        request.confirm = true;
        let Ok(seen) = inspect::inspect(&self.quorum, &request, by).await else { return false };
        let Inspection::Held(holder) = seen.answer else { return false };

        holder.sharing.is_some_and(|sharing| sharing.owner.as_ref() == Some(owner))
    }

    fn roll_back(&self, healed: &NodeResult<Healed>) {
        let after = match healed {
            Ok(reply) if reply.answer == Healed::Healed => After::Anything,
            Err(error) if error.outcome() == Outcome::Unknown => After::Stray(None),
            _ => return,
        };

        let Self { quorum, renewed, .. } = self;
        let mut request = ReleaseRequest::new(renewed.names.clone(), renewed.token);
        request.value.clone_from(&renewed.value);
        request.retain = renewed.retain;

        let give_up = quorum.clock.now().saturating_add(renewed.ttl.into());
        let each = vec![after; quorum.nodes.len()];
        Sweeping::new(quorum, request, each, give_up).sweep(self.node, after);
    }
}

/// Heals the lease on all nodes. If that gives no majority, the restored copies are released.
pub(crate) async fn heal(
    quorum: &Arc<Quorum>,
    request: &HealRequest,
    by: Moment,
) -> StoreResult<Healed> {
    let now = quorum.begin(by)?;
    check(quorum, request)?;

    let mut release = ReleaseRequest::new(request.names.clone(), request.token);
    release.retain = request.retain;
    let give_up = quorum.node_by(now, by).saturating_add(request.ttl.into());
    let after = vec![After::Anything; quorum.nodes.len()];
    let sweeping = Sweeping::new(quorum, release, after, give_up);
    let open = quorum.in_flight.begin(request.token);
    let late = Arc::new(Lost { open, sweeping: sweeping.clone() });

    let mut round =
        quorum.ask(request.clone(), by, late, |store, request, by| store.heal(request, by));
    let is_won = |results: &[_]| count(results, is_healed) >= quorum.needed;
    let is_lost = |results: &[_]| count(results, |answer| !is_healed(answer)) > quorum.spare();
    round.until(|results| is_won(results) || is_lost(results)).await;

    let results = round.results();
    if is_won(results) {
        return Ok(Reply::new(Healed::Healed));
    }
    if !is_lost(results) {
        debug_assert!(failed(results) > 0, "every call has completed");
        return Err(no_quorum(quorum, results, outcome(results), |_| "answered"));
    }

    let refusal = answers(results).find_map(|(_, answer)| match answer {
        Healed::Healed => None,
        other => Some(other.clone()),
    });

    let _back = quorum.in_flight.begin_release(request.token);
    round.forward_results();
    release_everywhere(quorum, sweeping).send_off().await;

    match refusal {
        Some(refusal) => Ok(Reply::new(refusal)),
        None => Err(StoreError::unknown("the nodes refused to restore the lease")),
    }
}

/// Rejects a request that the quorum does not support.
fn check(quorum: &Quorum, request: &HealRequest) -> Result<(), StoreError> {
    quorum.check_ttl(request.ttl)?;
    if request.deadline.is_some() {
        return Err(StoreError::unsupported("deadlines are not supported on a quorum"));
    }
    if request.fencing_token.is_some() && !quorum.can.fencing {
        return Err(StoreError::unsupported("not all nodes of the quorum have fencing tokens"));
    }
    Ok(())
}

fn is_healed(answer: &Healed) -> bool {
    *answer == Healed::Healed
}

/// Returns the round that removes a refused lease from the nodes that restored it.
fn release_everywhere(quorum: &Quorum, sweeping: Sweeping) -> Round<Released> {
    let request = sweeping.request().clone();
    let by = quorum.node_by(quorum.clock.now(), Moment::NEVER);
    quorum.ask(request, by, Arc::new(sweeping), |store, request, by| store.release(request, by))
}

/// Cleans up after a heal that reached no majority.
struct Lost {
    open: InFlight,
    sweeping: Sweeping,
}

impl Late<Healed> for Lost {
    fn ended(&self, node: usize, result: &NodeResult<Healed>) {
        let was_refused = result.as_ref().is_ok_and(|reply| reply.answer != Healed::Healed);
        if self.open.is_releasing() && !was_refused {
            self.sweeping.sweep(node, After::Anything);
        }
    }
}

/// Returns whether a heal could restore a lease that is not held for this reason.
pub(crate) fn is_missing(why: &NotHeld) -> bool {
    matches!(why, NotHeld::Absent | NotHeld::Expired | NotHeld::Taken)
}
