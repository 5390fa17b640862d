//! One attempt to acquire a lock. It is won if a majority of all nodes grants it in time.
//!
//! ```text
//!   send to all ---> enough granted ----> won: agree on one fencing token ---> granted
//!                \--> too many did not --> lost: release on each node that may have granted,
//!                                          until it replies ---> busy, refused or no quorum
//! ```
//! A lost ballot releases its partial grants here. After a dropped ballot that is the caller's job,
//! as with any store; the requests keep running so that its release follows them.
//!
//! If the caller subscribed (see `subscriptions`), its queue entries remain. They hold nothing and
//! only trigger notifications. The token is spent, because its release may still be in flight: the
//! next ballot uses a new one, and the caller removes the old entries with a release.
//!
//! A won ballot can leave an entry on a node where the lock was busy. It ends with the lease or
//! expires. Removing it sooner would need a release, which could arrive after the node is healed.

use std::{sync::Arc, time::Duration};

use fencelock_core::{
    AcquireRequest, Acquired, Binding, Fence, Grant, Moment, Novelty, Queued, Refusal,
    ReleaseRequest, StoreOffset, StoreTime,
};
use fencelock_store::{BoxFuture, Outcome, Reply, StoreError, StoreErrorKind, StoreResult};

use crate::{
    node::Node,
    operations::release::{Releasing, Sweeping},
    quorum::Quorum,
    requests::{
        in_flight::InFlight,
        round::{Late, NodeResult, Round},
        sweeper::After,
    },
    voting::{
        busy,
        fence::{self, Disagreement, Proposal},
        max_ttl, reentrant,
        tally::{answered, answers, count, failed, grants, is_granted, majority, no_quorum},
    },
};

/// Takes one or several names on a majority.
pub(crate) async fn acquire(
    quorum: &Arc<Quorum>,
    request: &AcquireRequest,
    by: Moment,
) -> StoreResult<Acquired> {
    match vote(quorum, request, by).await {
        // A new client needs several rounds. If only a later one failed, the client must not give
        // up as if it had never reached the quorum.
        Err(error) if error.is_transient() && quorum.was_reached() => Err(error.partial()),
        result => result,
    }
}

async fn vote(quorum: &Arc<Quorum>, request: &AcquireRequest, by: Moment) -> StoreResult<Acquired> {
    max_ttl::verify(quorum, by).await?;
    let now = quorum.begin(by)?;
    check(quorum, request)?;
    let Some(proposal) = fence::propose(quorum, request, now) else {
        return Ok(Reply::new(Acquired::Refused(Refusal::FenceAhead)));
    };

    // A reply that arrives after the lease has expired is useless.
    let node_by = quorum.ballot_by(now, by).min(now.saturating_add(request.ttl.into()));
    let mut asked = request.clone();
    asked.proposed = proposal.token;
    asked.binding = Binding::Unbound;
    asked.reserve = 0;
    // Renewals count every copy, even those of another process with a ticket, so only a ballot that
    // grants nothing may release one.
    asked.keep_unacknowledged = true;
    // A fair queue entry would be handed the lock on individual nodes.
    if !request.barging {
        asked.place = None;
    }

    let is_hurried = by < now.saturating_add(quorum.node_timeout.least);
    let ballot = Arc::new(Ballot::new(quorum, &asked, node_by, is_hurried));
    let mut round = ballot.ask(&asked, now, node_by);

    // Measure before the last votes, because a split vote waits for a silent minority.
    round.until(|results| ballot.is_explained(results) || ballot.is_lost(results)).await;
    quorum.measure_ballot(round.results(), now);

    loop {
        round.until(|results| ballot.is_won(results) || ballot.is_lost(results)).await;
        let discarded_any = max_ttl::discard_early_votes(quorum, &mut round);
        if !discarded_any {
            break;
        }
    }

    if !ballot.is_won(round.results()) {
        return ballot.lose(round).await.map(Reply::new);
    }
    if let Some(error) = quorum.duplicate_server() {
        ballot.roll_back(&mut round, QueueEntries::Removed).await;
        return Err(error);
    }

    match choose_fence(quorum, request, &proposal, &mut round, by).await {
        Ok(fence) => {
            let grant = ballot.grant(fence, round.results());
            Ok(Reply::new(Acquired::Granted(grant)))
        }
        Err(why) => {
            ballot.roll_back(&mut round, QueueEntries::Removed).await;
            match why {
                Disagreement::Refused(why) => Ok(Reply::new(Acquired::Refused(why))),
                Disagreement::Failed(error) => Err(error),
            }
        }
    }
}

/// Returns the fencing token of a ballot that was won.
async fn choose_fence(
    quorum: &Arc<Quorum>,
    request: &AcquireRequest,
    proposal: &Proposal,
    round: &mut Round<Acquired>,
    by: Moment,
) -> Result<Fence, Disagreement> {
    if !request.mode.is_exclusive() {
        return reentrant::agree(quorum, request, round, by).await;
    }

    match round.follow_up(|votes| fence::agree(quorum, request, proposal, votes, by)).await {
        // One of the first nodes to reply may have a clock that is far ahead. The rest outvote it.
        Err(Disagreement::Refused(Refusal::FenceAhead))
            if round.results().iter().any(Option::is_none) =>
        {
            // With a condition that never holds, this waits for every node.
            round.until(|_| false).await;
            round.follow_up(|votes| fence::agree(quorum, request, proposal, votes, by)).await
        }
        result => result,
    }
}

fn check(quorum: &Quorum, request: &AcquireRequest) -> Result<(), StoreError> {
    quorum.check_ttl(request.ttl)?;
    if request.deadline.is_some() {
        return Err(StoreError::unsupported("deadlines are not supported on a quorum"));
    }
    if !quorum.can.fencing && (request.floor.is_some() || request.proposed.is_some()) {
        return Err(StoreError::unsupported("not all nodes of the quorum have fencing tokens"));
    }
    if request.names.len() > quorum.can.max_names {
        let most = quorum.can.max_names;
        return Err(StoreError::unsupported(format!(
            "too many names: the nodes take at most {most} at once"
        )));
    }
    Ok(())
}

/// The request of one attempt, and the state needed to undo it.
struct Ballot {
    quorum: Arc<Quorum>,
    open: InFlight,
    sweeping: Sweeping,
    /// For each node, the time on its clock after which it refuses the request.
    deadlines: Vec<Option<StoreTime>>,
    /// For each node, whether it may still have had an earlier vote of this client.
    has_failed_release: Vec<bool>,
    ttl: Duration,
    node_by: Moment,
    /// Whether the caller allows less than the configured node timeout.
    is_hurried: bool,
    /// Whether the caller wants a notification when the lock may be free.
    waits: bool,
}

/// What happens to the queue entries of a finished ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QueueEntries {
    /// They remain, so that the caller is notified.
    Kept,
    Removed,
}

impl Ballot {
    fn new(
        quorum: &Arc<Quorum>,
        asked: &AcquireRequest,
        node_by: Moment,
        is_hurried: bool,
    ) -> Self {
        // The offset may be wrong by up to the threshold for a clock step.
        let latest = node_by.saturating_add(StoreOffset::STEP);
        let deadlines = quorum.nodes.iter().map(|node| {
            if node.store.capabilities().store_time { node.latest_at(latest) } else { None }
        });

        let has_failed_release =
            quorum.nodes.iter().map(|node| node.failed_releases.include(&asked.names));

        let mut release = ReleaseRequest::new(asked.names.clone(), asked.token);
        release.retain = asked.retain;
        let give_up = node_by.saturating_add(asked.ttl.into());
        let after = vec![After::Anything; quorum.nodes.len()];

        Self {
            quorum: Arc::clone(quorum),
            open: quorum.in_flight.begin(asked.token),
            sweeping: Sweeping::new(quorum, release, after, give_up),
            deadlines: deadlines.collect(),
            has_failed_release: has_failed_release.collect(),
            ttl: asked.ttl.into(),
            node_by,
            is_hurried,
            waits: asked.place.is_some(),
        }
    }

    fn ask(self: &Arc<Self>, asked: &AcquireRequest, now: Moment, by: Moment) -> Round<Acquired> {
        let nodes = &self.quorum.nodes;
        let quarantines: Vec<_> = nodes.iter().map(|node| node.quarantined(now)).collect();
        let calls = nodes.iter().enumerate().map(|(index, node)| {
            if quarantines[index].is_some() {
                return None;
            }
            let call = ask_one(Arc::clone(node), self.request_for(index, asked), by);
            Some(Box::pin(call) as BoxFuture<'static, NodeResult<Acquired>>)
        });

        let mut round = Round::new(calls, Arc::clone(self) as Arc<dyn Late<Acquired>>);
        for (index, why) in quarantines.into_iter().enumerate() {
            if let Some(why) = why {
                round.note(index, why);
            }
        }
        round
    }

    /// Returns the request with the deadline and the listener of one node.
    fn request_for(&self, index: usize, asked: &AcquireRequest) -> AcquireRequest {
        let mut asked = asked.clone();
        asked.deadline = self.deadlines[index];
        asked.listener = self.quorum.listeners.at(asked.listener, index);

        // An entry without a listener would block those that have one.
        if asked.listener.is_none() {
            asked.place = None;
        }
        asked
    }

    fn is_won(&self, results: &[Option<NodeResult<Acquired>>]) -> bool {
        count(results, is_granted) >= self.quorum.needed
    }

    fn is_lost(&self, results: &[Option<NodeResult<Acquired>>]) -> bool {
        count(results, |answer| !is_granted(answer)) + failed(results) > self.quorum.spare()
    }

    /// Returns whether the cause of the loss is known: a majority replied, or cannot reply.
    fn is_explained(&self, results: &[Option<NodeResult<Acquired>>]) -> bool {
        answered(results) >= self.quorum.needed || failed(results) > self.quorum.spare()
    }

    fn may_be_own(&self, results: &[Option<NodeResult<Acquired>>]) -> bool {
        busy::may_be_own(&self.quorum, results, &self.has_failed_release)
    }

    /// Releases the partial grants, and returns why the ballot was lost.
    async fn lose(&self, mut round: Round<Acquired>) -> Result<Acquired, StoreError> {
        let entries = if self.waits { QueueEntries::Kept } else { QueueEntries::Removed };
        self.roll_back(&mut round, entries).await;

        // Further replies may show that the holder is somebody else.
        round.until(|results| self.is_explained(results) && !self.may_be_own(results)).await;
        if !self.waits {
            // Only a ballot that won a node is repeated, and a grant can be slower than a refusal.
            round.until(|results| !busy::is_split_among_others(&self.quorum, results)).await;
            // A try waits for a lease that ends soon, and skips its job behind any other.
            round.until(|results| !busy::is_end_disputed(results)).await;
        }

        let explained = self.explain(round.results());
        let is_queued = matches!(explained, Ok(Acquired::Queued(_)));
        if !is_queued && best_position(round.results()).is_some() {
            self.roll_back(&mut round, QueueEntries::Removed).await;
        }
        explained
    }

    fn explain(&self, results: &[Option<NodeResult<Acquired>>]) -> Result<Acquired, StoreError> {
        let quorum = &self.quorum;
        if answered(results) < quorum.needed {
            // No grant will be counted, and any that exist are being released.
            return Err(no_quorum(quorum, results, Outcome::NotDone, describe));
        }

        let foreign = answers(results).find_map(|(_, answer)| match answer {
            Acquired::Foreign(foreign) => Some(Acquired::Foreign(foreign.clone())),
            _ => None,
        });
        let blocking = count(results, |answer| matches!(answer, Acquired::Foreign(_)));
        if blocking > quorum.spare()
            && let Some(foreign) = foreign
        {
            return Ok(foreign);
        }

        if let Some(mut busy) = busy::merge(quorum, results) {
            busy.may_be_own = self.may_be_own(results);
            busy.is_undecided |= busy.may_be_own;
            return Ok(match best_position(results) {
                Some(position) => Acquired::Queued(Queued::new(busy, position)),
                None => Acquired::Busy(busy),
            });
        }

        let refusals = [
            Refusal::TokenRetired,
            Refusal::FenceAhead,
            Refusal::DeadlinePassed,
            Refusal::QueueFull,
            Refusal::CrowdFull,
        ];
        for why in refusals {
            if answers(results).any(|(_, answer)| *answer == Acquired::Refused(why)) {
                return Ok(Acquired::Refused(why));
            }
        }

        foreign.ok_or_else(|| no_quorum(quorum, results, Outcome::NotDone, describe))
    }

    fn grant(&self, fence: Fence, results: &[Option<NodeResult<Acquired>>]) -> Grant {
        let mut grant = Grant::new(fence, self.remaining(results), self.novelty(results));
        grant.waiting = grants(results).map(|grant| grant.waiting).max().unwrap_or(0);
        grant
    }

    fn remaining(&self, results: &[Option<NodeResult<Acquired>>]) -> Duration {
        let durations = grants(results).map(|grant| grant.remaining).collect();
        majority(durations, self.quorum.needed).min(self.quorum.max_ttl.into())
    }

    fn novelty(&self, results: &[Option<NodeResult<Acquired>>]) -> Novelty {
        let repeated = grants(results).filter(|grant| grant.novelty == Novelty::Repeated).count();
        if repeated >= self.quorum.needed { Novelty::Repeated } else { Novelty::Fresh }
    }

    /// Sends a release to each node that has or may have the lease. Using the same runtime orders
    /// the release after the acquire.
    async fn roll_back(&self, round: &mut Round<Acquired>, entries: QueueEntries) {
        let quorum = &self.quorum;
        let open_release = quorum.in_flight.begin_release(self.sweeping.request().token);
        let suspects = suspects(round.results(), entries);

        // Pending replies go to `ended`.
        round.forward_results();

        let sweeping = self.sweeping_for(&suspects);
        let request = Arc::new(sweeping.request().clone());
        let by = quorum.node_by(quorum.clock.now(), Moment::NEVER);

        let is_suspect = |node: usize| suspects[node].is_some();
        let nodes = (0..suspects.len()).filter(|node| is_suspect(*node));
        let mut releasing = Releasing::new(quorum, sweeping, open_release, nodes);

        // After a failed request, the next ballot can use a new connection and overtake this release.
        // A request that a short wait has cut off shows no fault of its connection.
        let failed_after_vote = self.is_won(round.results());
        let was_cut_off = self.is_hurried && quorum.clock.now() >= self.node_by;
        for (node, suspicion) in suspects.iter().enumerate() {
            let has_failed = failed_after_vote || *suspicion == Some(Suspicion::Unknown);
            if has_failed && !was_cut_off {
                releasing.count_as_failed(node);
            }
        }

        quorum
            .ask_some(
                &request,
                by,
                Arc::new(releasing),
                |store, request, by| store.release(request, by),
                is_suspect,
            )
            .send_off()
            .await;
    }

    /// Prepares the retries of a roll-back, which must outlast any acquire that may still arrive.
    fn sweeping_for(&self, suspects: &[Option<Suspicion>]) -> Sweeping {
        let after = suspects.iter().enumerate().map(|(node, suspicion)| match suspicion {
            Some(Suspicion::Unknown) => After::Stray(self.deadlines[node]),
            _ => After::Anything,
        });
        let give_up = self.node_by.saturating_add(self.ttl);
        Sweeping::new(&self.quorum, self.sweeping.request().clone(), after.collect(), give_up)
    }
}

impl Late<Acquired> for Ballot {
    fn ended(&self, node: usize, result: &NodeResult<Acquired>) {
        if !self.open.is_releasing() {
            return;
        }

        // The release may have overtaken this acquire.
        match result {
            Ok(reply) if is_granted(&reply.answer) => {
                let must_release = self.open.was_granted(node, reply.once);
                if must_release {
                    self.sweeping.sweep(node, After::Anything);
                }
            }
            // The node has executed this request, so one more release is enough.
            Err(error) if error.is_grant_kept() => self.sweeping.sweep(node, After::Anything),
            Err(error) if error.outcome() == Outcome::Unknown => {
                self.sweeping.sweep(node, After::Stray(self.deadlines[node]));
            }
            _ => {}
        }
    }
}

async fn ask_one(node: Arc<Node>, asked: AcquireRequest, by: Moment) -> NodeResult<Acquired> {
    let result = max_ttl::acquire(&node, &asked, by).await;
    let granted = result.as_ref().is_ok_and(|reply| is_granted(&reply.answer));

    match node.quarantined(node.store.clock().now()) {
        // This reply revealed a restart, so its grant does not count.
        Some(why) if granted => {
            let kind = StoreErrorKind::Unavailable;
            Err(StoreError::new(kind, Outcome::Unknown, why.to_string()))
        }
        _ => result,
    }
}

/// Why a node may have the lease of a lost ballot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Suspicion {
    Granted,
    /// It has no lease, but an unwanted queue entry.
    Queued,
    /// The node has not replied yet.
    Pending,
    /// The request's outcome is unknown, for example after a timeout.
    Unknown,
}

/// Returns why each node needs a release, or `None` for a node that does not.
fn suspects(
    results: &[Option<NodeResult<Acquired>>],
    entries: QueueEntries,
) -> Vec<Option<Suspicion>> {
    // If no node granted it, the pending ones probably will not. Keep their queue entries, and
    // sweep any late grant.
    let leaves_pending = entries == QueueEntries::Kept && count(results, is_granted) == 0;

    let suspects = results.iter().map(|result| match suspicion(result, entries) {
        Some(Suspicion::Pending) if leaves_pending => None,
        found => found,
    });
    suspects.collect()
}

fn suspicion(result: &Option<NodeResult<Acquired>>, entries: QueueEntries) -> Option<Suspicion> {
    match result {
        None => Some(Suspicion::Pending),
        Some(Ok(reply)) => match &reply.answer {
            Acquired::Granted(_) => Some(Suspicion::Granted),
            Acquired::Queued(_) if entries == QueueEntries::Removed => Some(Suspicion::Queued),
            _ => None,
        },
        Some(Err(error)) if error.outcome() == Outcome::Unknown => Some(Suspicion::Unknown),
        Some(Err(_)) => None,
    }
}

/// Returns the best queue position on any node.
fn best_position(results: &[Option<NodeResult<Acquired>>]) -> Option<u32> {
    let positions = answers(results).filter_map(|(_, answer)| match answer {
        Acquired::Queued(queued) => Some(queued.position),
        _ => None,
    });
    positions.min()
}

fn describe(answer: &Acquired) -> &'static str {
    match answer {
        Acquired::Granted(_) => "granted and released",
        Acquired::Busy(_) | Acquired::Queued(_) => "busy",
        Acquired::Refused(_) => "refused",
        Acquired::Foreign(_) => "a foreign value",
        _ => "an unknown reply",
    }
}
