//! Checks each node, and that the nodes are distinct and may vote.

use fencelock_core::{AcquireRequest, Acquired, Moment, ReleaseRequest, Retain};
use fencelock_store::{
    StoreError,
    doctor::{Check, DiagnoseRequest, Diagnosis, Status},
    rt,
};
use futures_util::future::join_all;

use crate::{node::Node, quorum::Quorum};

pub(crate) async fn diagnose(quorum: &Quorum, request: &DiagnoseRequest, by: Moment) -> Diagnosis {
    let mut request = request.clone();
    request.in_quorum = true;

    let nodes = &quorum.nodes;
    let votes = join_all(nodes.iter().map(|node| vote(quorum, node, &request, by))).await;
    let diagnoses = join_all(nodes.iter().map(|node| node.store.diagnose(&request, by))).await;

    let mut checks = Vec::new();
    for (diagnosis, vote) in diagnoses.into_iter().zip(&votes) {
        for check in diagnosis.checks {
            checks.push(weigh(check, vote.is_ok()));
        }
    }

    let mut persistence = checks.iter().filter(|check| check.name == "persistence");
    let is_durable = persistence.all(|check| check.status == Status::Ok);
    checks.extend([distinct(quorum), majority(quorum, &votes)]);
    checks.extend(max_ttl(quorum));

    let data_loss = if is_durable { "is flushed" } else { "restarts, is flushed" };
    let condition = format!(
        "and available while {} of {} nodes are up, unless a node {data_loss} or its clock jumps",
        quorum.needed,
        quorum.nodes.len()
    );
    Diagnosis::new(checks, condition)
}

/// Lowers the failures of a node that cannot vote to warnings, because [`majority`] judges its
/// absence. Settings that can lose a lock remain failures, because the node may vote again.
fn weigh(check: Check, can_vote: bool) -> Check {
    let is_absent = !can_vote || check.name == Check::CONNECTION;
    let concerns_safety = matches!(check.name, "eviction" | "persistence");
    if is_absent && !concerns_safety { check.tolerated() } else { check }
}

/// Acquires and releases the scratch name on one node.
async fn vote(
    quorum: &Quorum,
    node: &Node,
    request: &DiagnoseRequest,
    by: Moment,
) -> Result<(), StoreError> {
    let by = || quorum.node_by(quorum.clock.now(), by);

    // This reveals the server's identity even if it refuses to vote.
    let _ = node.ask(node.store.connect(by())).await?;
    node.refresh_restart_state(by()).await?;
    if let Some(error) = node.quarantined(quorum.clock.now()) {
        return Err(error);
    }

    let token = rt::fresh_token();
    let mut acquire = AcquireRequest::new(request.scratch.clone(), token, quorum.max_ttl);
    acquire.retain = Retain::NOTHING;
    let mut release = ReleaseRequest::new(request.scratch.clone(), token);
    release.retain = Retain::NOTHING;

    let acquired = node.ask(node.store.acquire(&acquire, by())).await;
    let released = node.ask(node.store.release(&release, by())).await;
    match acquired?.answer {
        Acquired::Refused(refusal) => Err(StoreError::unavailable(refusal.to_string())),
        _ => released.map(drop),
    }
}

fn distinct(quorum: &Quorum) -> Check {
    const NAME: &str = "quorum-nodes";
    let count = quorum.nodes.len();

    if let Some(error) = quorum.duplicate_server() {
        Check::fail(NAME, error.to_string(), "replace one of them with a separate server")
    } else if quorum.spare() == 0 {
        let detail = format!("all {count} nodes are needed, so one failure stops all locks");
        Check::warn(NAME, detail, "use a majority of three or five nodes")
    } else if let Some(node) = quorum.nodes.iter().find(|node| node.incarnation().is_none()) {
        let detail = format!("{} did not identify itself", node.at);
        Check::unknown(NAME, detail, "make it reachable and grant +info")
    } else {
        Check::ok(NAME, format!("the {count} nodes are distinct"))
    }
}

fn majority(quorum: &Quorum, votes: &[Result<(), StoreError>]) -> Check {
    const NAME: &str = "quorum-votes";
    let voters = votes.iter().filter(|vote| vote.is_ok()).count();
    let mut detail = format!("{voters} of {} nodes can vote (need {})", votes.len(), quorum.needed);
    if voters == votes.len() {
        return Check::ok(NAME, detail);
    }

    let mut fix = "repair these nodes, or wait if they have just restarted".to_owned();
    for (node, vote) in quorum.nodes.iter().zip(votes) {
        let Err(error) = vote else { continue };
        detail.push_str(&format!("; {}: {}", node.at, error.message()));
        // Beside a node that votes, a new-looking node may have lost locks.
        if voters == 0
            && let Some(advice) = error.init_advice()
        {
            fix = format!("wait, or {advice}");
        }
    }

    let check = Check::fail(NAME, detail, fix);
    if voters >= quorum.needed { check.tolerated() } else { check }
}

fn max_ttl(quorum: &Quorum) -> Option<Check> {
    let own = quorum.max_ttl.as_duration();
    let states = quorum.nodes.iter().filter_map(|node| node.restart_state());
    let recorded = states.filter_map(|state| state.max_ttl).max()?;
    let detail = format!("this client's maximum TTL is {own:?}; the nodes have {recorded:?}");

    if own == recorded {
        Some(Check::ok("max-ttl", detail))
    } else {
        Some(Check::warn("max-ttl", detail, format!("use --max-ttl {recorded:?} everywhere")))
    }
}
