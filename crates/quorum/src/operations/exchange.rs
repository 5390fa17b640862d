//! Exchanges a lease's token, which creates a grant with a new fencing token.
//!
//! Each node issues a fencing token. Unless a majority agrees, the highest is raised by one.

use std::sync::Arc;

use fencelock_core::{
    Binding, ExchangeRequest, Exchanged, Fence, Grant, Moment, Novelty, Refusal, ReleaseRequest,
    StoreTime,
};
use fencelock_store::{Reply, StoreError, StoreResult};

use crate::{
    operations::{release::Sweeping, renew::reason},
    quorum::Quorum,
    requests::{
        in_flight::InFlight,
        round::{Late, NodeResult, Round},
        sweeper::After,
    },
    voting::{
        fence::{self, Disagreement},
        max_ttl,
        tally::{answers, count, failed, majority, no_quorum, outcome},
    },
};

/// Exchanges the token on a majority.
pub(crate) async fn exchange_token(
    quorum: &Arc<Quorum>,
    request: &ExchangeRequest,
    by: Moment,
) -> StoreResult<Exchanged> {
    max_ttl::verify(quorum, by).await?;
    let now = quorum.begin(by)?;
    quorum.check_ttl(request.ttl)?;
    if request.deadline.is_some() {
        return Err(StoreError::unsupported("deadlines are not supported on a quorum"));
    }
    if request.floor.is_some() && !quorum.can.fencing {
        return Err(StoreError::unsupported("not all nodes of the quorum have fencing tokens"));
    }

    // The old token is void from here on, so its lease must not be healed.
    let _back = quorum.in_flight.begin_release(request.from);
    let mut asked = request.clone();
    asked.binding = Binding::Unbound;
    asked.listener = None;

    let lost = Arc::new(Lost::new(quorum, request, quorum.node_by(now, by)));
    let late = Arc::clone(&lost) as Arc<dyn Late<Exchanged>>;
    let mut round =
        quorum.ask(asked, by, late, |store, request, by| store.exchange_token(request, by));

    let spare = quorum.spare();
    let count_refused = |results: &[_]| count(results, |answer| !is_granted(answer));
    let is_won = |results: &[_]| count(results, is_granted) >= quorum.needed;
    let cannot_win = |results: &[_]| count_refused(results) + failed(results) > spare;
    round.until(|results| is_won(results) || cannot_win(results)).await;

    if is_won(round.results()) {
        return match grant(quorum, request, &mut round, by).await {
            Ok(grant) => Ok(Reply::new(Exchanged::Granted(grant))),
            Err(why) => {
                lost.roll_back(quorum).await;
                match why {
                    Disagreement::Refused(why) => Ok(Reply::new(Exchanged::Refused(why))),
                    Disagreement::Failed(error) => Err(error),
                }
            }
        };
    }

    round.until(|results| count_refused(results) > spare).await;
    let results = round.results();
    if count_refused(results) <= spare {
        // A majority may have exchanged it. A retry with the same token finds out.
        let describe =
            |answer: &Exchanged| if is_granted(answer) { "exchanged" } else { "not held" };
        return Err(no_quorum(quorum, results, outcome(results), describe));
    }

    let answer = refusal(results);
    round.forward_results();
    lost.roll_back(quorum).await;
    Ok(Reply::new(answer))
}

/// Combines the grants of a majority into one, with a fencing token on which they agree.
async fn grant(
    quorum: &Arc<Quorum>,
    request: &ExchangeRequest,
    round: &mut Round<Exchanged>,
    by: Moment,
) -> Result<Grant, Disagreement> {
    let results = round.results();
    let durations = grants(results).map(|grant| grant.remaining).collect();
    let repeated = grants(results).filter(|grant| grant.novelty == Novelty::Repeated).count();
    let novelty = if repeated >= quorum.needed { Novelty::Repeated } else { Novelty::Fresh };

    let fence = round.follow_up(|results| fence_of(quorum, request, results, by)).await?;
    Ok(Grant::new(fence, majority(durations, quorum.needed), novelty))
}

/// Returns why the exchange failed, which is usually that the lease is not held.
fn refusal(results: &[Option<NodeResult<Exchanged>>]) -> Exchanged {
    let refused = answers(results).find_map(|(_, answer)| match answer {
        Exchanged::Refused(why) => Some(*why),
        _ => None,
    });
    if let Some(why) = refused
        && (why == Refusal::FenceAhead || outnumbers_not_held(why, results))
    {
        return Exchanged::Refused(why);
    }

    let not_held = answers(results).filter_map(|(_, answer)| match answer {
        Exchanged::NotHeld(why) => Some(why),
        _ => None,
    });
    Exchanged::NotHeld(reason(not_held))
}

/// Returns whether more nodes refused with `why` than replied `NotHeld`.
fn outnumbers_not_held(why: Refusal, results: &[Option<NodeResult<Exchanged>>]) -> bool {
    let not_held = count(results, |answer| matches!(answer, Exchanged::NotHeld(_)));
    count(results, |answer| *answer == Exchanged::Refused(why)) > not_held
}

async fn fence_of(
    quorum: &Arc<Quorum>,
    request: &ExchangeRequest,
    results: &[Option<NodeResult<Exchanged>>],
    by: Moment,
) -> Result<Fence, Disagreement> {
    if !quorum.can.fencing {
        return Ok(Fence::None);
    }

    let fences = grants(results).map(|grant| grant.fence);
    if let Some(agreed) = fence::agreed(quorum, fences.clone()) {
        return Ok(Fence::Token(agreed));
    }

    let highest = fences.filter_map(fence::number).max();
    let is_excluded = |node: usize| match &results[node] {
        Some(Ok(reply)) => !is_granted(&reply.answer),
        Some(Err(_)) => true,
        None => false,
    };
    let start = StoreTime::from_micros(1);
    let names = &request.names;
    let raised = fence::raise(quorum, names, request.to, highest, start, by, is_excluded).await?;
    Ok(Fence::Token(raised))
}

fn is_granted(answer: &Exchanged) -> bool {
    matches!(answer, Exchanged::Granted(_))
}

fn grants(results: &[Option<NodeResult<Exchanged>>]) -> impl Iterator<Item = &Grant> + Clone {
    answers(results).filter_map(|(_, answer)| match answer {
        Exchanged::Granted(grant) => Some(grant),
        _ => None,
    })
}

/// Cleans up after an exchange that reached no majority.
struct Lost {
    open: InFlight,
    sweeping: Sweeping,
}

impl Lost {
    fn new(quorum: &Arc<Quorum>, request: &ExchangeRequest, node_by: Moment) -> Self {
        let mut release = ReleaseRequest::new(request.names.clone(), request.to);
        release.retain = request.retain;
        let after = vec![After::Anything; quorum.nodes.len()];

        // An exchange never shortens a lease, so it may outlast the new TTL.
        let give_up = node_by.saturating_add(quorum.max_ttl.into());
        let sweeping = Sweeping::new(quorum, release, after, give_up);
        Self { open: quorum.in_flight.begin(request.to), sweeping }
    }

    async fn roll_back(&self, quorum: &Arc<Quorum>) {
        let request = self.sweeping.request().clone();
        let _back = quorum.in_flight.begin_release(request.token);
        let by = quorum.node_by(quorum.clock.now(), Moment::NEVER);
        let sweeping = Arc::new(self.sweeping.clone());

        quorum
            .ask(request, by, sweeping, |store, request, by| store.release(request, by))
            .send_off()
            .await;
    }
}

impl Late<Exchanged> for Lost {
    fn ended(&self, node: usize, result: &NodeResult<Exchanged>) {
        let was_refused = result.as_ref().is_ok_and(|reply| !is_granted(&reply.answer));
        if self.open.is_releasing() && !was_refused {
            self.sweeping.sweep(node, After::Anything);
        }
    }
}
