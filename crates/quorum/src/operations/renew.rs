//! Renews leases. A lease continues if a majority still had it and extended it.
//!
//! A node that lost the lease is healed afterwards, and counts from the next renewal. Without a
//! majority the lease is lost. Its remaining copies are released only if they exclude no other
//! client, because the holder's work may still be running.

use std::sync::{Arc, OnceLock};

use fencelock_core::{Moment, NotHeld, ReleaseRequest, RenewRequest, Renewed};
use fencelock_store::{Reply, StoreError, StoreResult};

use crate::{
    operations::{heal, release::Sweeping},
    quorum::{Operation, Quorum},
    requests::{
        in_flight::InFlight,
        round::{Late, NodeResult},
        sweeper::After,
    },
    voting::{
        max_ttl,
        tally::{answered, answers, count, majority, most_common, no_quorum, outcome},
    },
};

/// A batch of renewals in flight.
struct Renewal {
    quorum: Arc<Quorum>,
    batch: Vec<RenewRequest>,
    /// One entry per lease, in batch order. Releasing a lease stops its healing.
    in_flight: Vec<Arc<InFlight>>,
    sent: Moment,
    /// Whether each lease is still held. Set when the result is decided.
    standing: OnceLock<Vec<bool>>,
}

/// Renews a batch, and returns one result per lease in order.
///
/// A request that exceeds the quorum's limit is not sent and does not affect the others. The call
/// fails if every request exceeds it.
pub(crate) async fn renew(
    quorum: &Arc<Quorum>,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    quorum.begin(by)?;
    max_ttl::verify(quorum, by).await?;
    if batch.len() > RenewRequest::MAX_BATCH {
        return Err(StoreError::unsupported("too many leases in one renewal batch"));
    }

    let is_allowed = |request: &RenewRequest| request.ttl <= quorum.max_ttl;
    let allowed: Vec<_> = batch.iter().filter(|request| is_allowed(request)).cloned().collect();
    // If every request exceeds the limit, fail with the first one's error.
    if allowed.is_empty()
        && let Some(refused) = batch.first()
    {
        quorum.check_ttl(refused.ttl)?;
    }

    let is_whole = allowed.len() == batch.len();
    let reply = ask(quorum, allowed, by).await?;
    if is_whole {
        return Ok(reply);
    }

    Ok(reply.map(|answers| {
        let mut answers = answers.into_iter();
        let mut results = Vec::with_capacity(batch.len());
        for request in batch {
            let answer = if is_allowed(request) { answers.next() } else { None };
            results.push(answer.unwrap_or(Renewed::Unknown));
        }
        results
    }))
}

async fn ask(
    quorum: &Arc<Quorum>,
    mut batch: Vec<RenewRequest>,
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    let sent = quorum.begin(by)?;
    for request in &mut batch {
        request.listener = None;
        request.reserve = 0;
    }

    let in_flight = batch.iter().map(|request| Arc::new(quorum.in_flight.begin(request.token)));
    let renewal = Arc::new(Renewal {
        quorum: Arc::clone(quorum),
        in_flight: in_flight.collect(),
        batch: batch.clone(),
        sent,
        standing: OnceLock::new(),
    });

    let late = Arc::clone(&renewal) as Arc<dyn Late<Vec<Renewed>>>;
    // The node timeout does not apply, because a late majority still extends the leases.
    let renew: Operation<Vec<_>, _> = |store, batch, by| store.renew(batch, by);
    let mut round = quorum.round(&Arc::new(batch), by, late, renew, |_| true);

    let has_majority = |results: &[_]| answered(results) >= quorum.needed;
    round.until(has_majority).await;
    quorum.measure(round.results(), sent);

    let leases = renewal.batch.len();
    let is_any_decided = |results: &[_]| leases == 0 || decided(quorum, results, leases) > 0;
    round.until(is_any_decided).await;

    // A lease that depends on a silent node must not hold up the results of the others.
    let limit = quorum.node_by(quorum.clock.now(), by);
    let are_all_decided = |results: &[_]| decided(quorum, results, leases) == leases;
    quorum.clock.timeout_at(limit, round.until(are_all_decided)).await;

    let results = round.results();
    if answered(results) < quorum.needed {
        let describe = |_: &Vec<Renewed>| "answered";
        return Err(no_quorum(quorum, results, outcome(results), describe));
    }

    let verdicts: Vec<_> = (0..leases).map(|lease| verdict(quorum, results, lease)).collect();
    // A late result does not prove that the lease is still held.
    let in_time = quorum.clock.now() < by;
    let stands = |verdict: &Renewed| in_time && matches!(verdict, Renewed::Extended { .. });
    let _first = renewal.standing.set(verdicts.iter().map(stands).collect());

    renewal.release_or_heal(&verdicts, results).await;
    Ok(Reply::new(verdicts))
}

/// Counts the leases of a batch for which the replies so far give a verdict.
fn decided(quorum: &Quorum, results: &[Option<NodeResult<Vec<Renewed>>>], leases: usize) -> usize {
    (0..leases).filter(|lease| verdict(quorum, results, *lease) != Renewed::Unknown).count()
}

fn verdict(quorum: &Quorum, results: &[Option<NodeResult<Vec<Renewed>>>], lease: usize) -> Renewed {
    let replies = || answers(results).filter_map(|(_, answers)| answers.get(lease));
    let durations: Vec<_> = replies().filter_map(Renewed::remaining).collect();
    if durations.len() >= quorum.needed {
        let remaining = majority(durations, quorum.needed);
        let mut extended = Renewed::extended(remaining);
        if let Renewed::Extended { revoked, .. } = &mut extended {
            *revoked =
                replies().any(|reply| matches!(reply, Renewed::Extended { revoked: true, .. }));
        }
        return extended;
    }

    let not_held = replies().filter_map(|reply| match reply {
        Renewed::NotHeld(why) => Some(why),
        _ => None,
    });
    if not_held.clone().count() > quorum.spare() {
        return Renewed::NotHeld(reason(not_held));
    }
    Renewed::Unknown
}

/// Returns the most common reason that the nodes gave for a lost lease.
pub(crate) fn reason<'a>(replies: impl Iterator<Item = &'a NotHeld> + Clone) -> NotHeld {
    most_common(replies).cloned().unwrap_or(NotHeld::Absent)
}

impl Renewal {
    /// Releases what is left of the lost leases, and heals the others on the nodes that lack them.
    async fn release_or_heal(
        &self,
        verdicts: &[Renewed],
        results: &[Option<NodeResult<Vec<Renewed>>>],
    ) {
        for (lease, verdict) in verdicts.iter().enumerate() {
            // A second release could overtake the holder's, which would then report a lost lease.
            if matches!(verdict, Renewed::NotHeld(_))
                && !self.in_flight[lease].is_releasing()
                && !self.remains_exclude(lease, results)
            {
                self.release_remains(lease, results).await;
            }
        }

        for (node, result) in results.iter().enumerate() {
            if let Some(result) = result {
                self.ended(node, result);
            }
        }
    }

    /// Returns `true` if the copies of a lost lease may still keep another client out: those of a
    /// set's other names, or those on half of an even number of nodes.
    fn remains_exclude(&self, lease: usize, results: &[Option<NodeResult<Vec<Renewed>>>]) -> bool {
        let missing =
            count(results, |answers| matches!(answers.get(lease), Some(Renewed::NotHeld(_))));
        let is_set = self.batch[lease].names.len() > 1;
        let is_gone_from_majority = missing >= self.quorum.needed;
        is_set || !is_gone_from_majority
    }

    /// Releases the remaining copies of a lost lease.
    async fn release_remains(&self, lease: usize, results: &[Option<NodeResult<Vec<Renewed>>>]) {
        let quorum = &self.quorum;
        let renewed = &self.batch[lease];
        let _back = quorum.in_flight.begin_release(renewed.token);
        let may_hold = |node: usize| match &results[node] {
            Some(Ok(reply)) => !matches!(reply.answer.get(lease), Some(Renewed::NotHeld(_))),
            Some(Err(_)) | None => true,
        };

        let mut request = ReleaseRequest::new(renewed.names.clone(), renewed.token);
        request.value.clone_from(&renewed.value);
        request.retain = renewed.retain;
        let give_up = self.sent.saturating_add(quorum.max_ttl.into());
        let after = vec![After::Anything; quorum.nodes.len()];
        let sweeping = Arc::new(Sweeping::new(quorum, request.clone(), after, give_up));

        let by = quorum.node_by(quorum.clock.now(), Moment::NEVER);
        let request = Arc::new(request);
        let round = quorum.ask_some(
            &request,
            by,
            sweeping,
            |store, request, by| store.release(request, by),
            may_hold,
        );
        round.send_off().await;
    }
}

impl Late<Vec<Renewed>> for Renewal {
    /// Heals the renewed leases that this node lacks.
    fn ended(&self, node: usize, result: &NodeResult<Vec<Renewed>>) {
        let Ok(reply) = result else { return };
        let Some(standing) = self.standing.get() else { return };

        for (lease, answer) in reply.answer.iter().enumerate() {
            let missing = matches!(answer, Renewed::NotHeld(why) if heal::is_missing(why));
            let is_still_held = standing.get(lease) == Some(&true);
            if missing && is_still_held {
                let open = Arc::clone(&self.in_flight[lease]);
                heal::begin(&self.quorum, node, &self.batch[lease], open, self.sent);
            }
        }
    }
}
