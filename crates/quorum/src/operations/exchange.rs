//! Exchanges a lease's token, which creates a grant with a new fencing token.
//!
//! Each node issues a fencing token. Unless a majority agrees, the highest is raised by one.

use std::sync::Arc;

use fencelock_core::{
    Binding, ExchangeRequest, Exchanged, Fence, Grant, Moment, NotHeld, Novelty, Refusal,
    ReleaseRequest, StoreTime,
};
use fencelock_store::{Reply, StoreError, StoreResult};

use crate::{
    operations::{release::Sweeping, renew::reason},
    quorum::Quorum,
    requests::{
        in_flight::InFlight,
        round::{Late, NodeResult},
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
    (asked.binding, asked.listener) = (Binding::Unbound, None);
    let lost = Arc::new(Lost::new(quorum, request, quorum.node_by(now, by)));
    let late = Arc::clone(&lost) as Arc<dyn Late<Exchanged>>;
    let mut round =
        quorum.ask(asked, by, late, |store, request, by| store.exchange_token(request, by));
    let spare = quorum.spare();
    let refused = |results: &[_]| count(results, |answer| !is_granted(answer));
    round
        .until(|results| {
            count(results, is_granted) >= quorum.needed
                || refused(results) + failed(results) > spare
        })
        .await;
    if count(round.results(), is_granted) >= quorum.needed {
        let results = round.results();
        let durations = grants(results).map(|grant| grant.remaining).collect();
        let repeated = grants(results).filter(|grant| grant.novelty == Novelty::Repeated).count();
        let novelty = if repeated >= quorum.needed { Novelty::Repeated } else { Novelty::Fresh };
        let fence = round.follow_up(|results| fence_of(quorum, request, results, by)).await;
        return match fence {
            Ok(fence) => {
                let grant = Grant::new(fence, majority(durations, quorum.needed), novelty);
                Ok(Reply::new(Exchanged::Granted(grant)))
            }
            Err(why) => {
                lost.roll_back(quorum).await;
                match why {
                    Disagreement::Refused(why) => Ok(Reply::new(Exchanged::Refused(why))),
                    Disagreement::Failed(error) => Err(error),
                }
            }
        };
    }
    round.until(|results| refused(results) > spare).await;
    let results = round.results();
    if refused(results) <= spare {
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

/// Returns why the exchange failed, which is usually that the lease is not held.
fn refusal(results: &[Option<NodeResult<Exchanged>>]) -> Exchanged {
    let why = answers(results).filter_map(|(_, answer)| match answer {
        Exchanged::NotHeld(why) => Some(why),
        _ => None,
    });
    let refused = answers(results).find_map(|(_, answer)| match answer {
        Exchanged::Refused(why) => Some(*why),
        _ => None,
    });
    match refused {
        Some(why) if why == Refusal::FenceAhead || reason_count(why, results) => {
            Exchanged::Refused(why)
        }
        _ if why.clone().count() > 0 => Exchanged::NotHeld(reason(why)),
        Some(why) => Exchanged::Refused(why),
        None => Exchanged::NotHeld(NotHeld::Absent),
    }
}

/// Returns whether more nodes refused with `why` than replied `NotHeld`.
fn reason_count(why: Refusal, results: &[Option<NodeResult<Exchanged>>]) -> bool {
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
    let out = |node: usize| {
        let granted = |result: &NodeResult<Exchanged>| {
            result.as_ref().is_ok_and(|reply| is_granted(&reply.answer))
        };
        results[node].as_ref().is_some_and(|result| !granted(result))
    };
    let start = StoreTime::from_micros(1);
    let names = &request.names;
    fence::raise(quorum, names, request.to, highest, start, by, out).await.map(Fence::Token)
}

fn is_granted(answer: &Exchanged) -> bool {
    matches!(answer, Exchanged::Granted(_))
}

fn grants(results: &[Option<NodeResult<Exchanged>>]) -> impl Iterator<Item = &Grant> + Clone {
    let each = results.iter().flatten().filter_map(|result| result.as_ref().ok());
    each.filter_map(|reply| match &reply.answer {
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
        let certain = result.as_ref().is_ok_and(|reply| !is_granted(&reply.answer));
        if self.open.is_releasing() && !certain {
            self.sweeping.sweep(node, After::Anything);
        }
    }
}
