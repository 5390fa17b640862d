//! Compares what the callers believe with what the store shows to another client.

use std::slice;

use fencelock::{
    Client,
    admin::{HolderView, Inspection},
};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    hold::Hold,
    ledger::{Access, Check, Grant},
    run::{ROUND_TRIPS, Run, Time},
    scenario::{Name, ms},
};

/// Checks that the store has the leases of a valid holder.
///
/// On a quorum, a majority of the nodes must have them. The quorum's own inspection cannot show
/// that, because it ends with the first majority to reply, which need not be the holder's.
pub(crate) async fn check_held(hold: &Hold<'_>) {
    let run = hold.call.run;
    if let Some(link) = &run.faulty_link {
        return link.audit(run);
    }

    let nodes = if run.nodes.is_empty() { slice::from_ref(&run.observer) } else { &run.nodes };

    for grant in &hold.grants {
        let deadline = hold.deadline();
        let holders = join_all(nodes.iter().map(|node| holder_of(run, node, grant.name))).await;
        if Instant::now() >= deadline {
            return;
        }

        let violation = |holder: &Option<HolderView>| match holder {
            Some(holder) => compare(hold, grant, holder, deadline),
            None => Some(Check::Agreement),
        };
        let violations: Vec<_> = holders.iter().filter_map(violation).collect();
        let agreeing = nodes.len() - violations.len();
        if agreeing <= nodes.len() / 2 {
            let left = deadline - Instant::now();
            let what = format!("{grant:?} has {left:?} left; the store has {holders:?}");
            hold.call.violate(violations[0], &what);
        }
    }
}

fn compare(
    hold: &Hold<'_>,
    grant: &Grant,
    holder: &HolderView,
    deadline: Instant,
) -> Option<Check> {
    // Other formats do not show the mode, or identify a holder differently.
    let is_native = hold.call.run.observer.capabilities().dialect == "native";
    if is_native && !(has_mode(holder, grant.access) && may_include(holder, hold)) {
        return Some(Check::Agreement);
    }

    let remaining = holder.remaining?;
    if Instant::now() + remaining < deadline {
        return Some(Check::Agreement);
    }

    // A shared lock shows the longest lease of all its holders.
    if grant.access == Access::Exclusive && remaining > hold.limits.longest_ttl + ROUND_TRIPS {
        return Some(Check::LeaseLength);
    }
    None
}

fn has_mode(holder: &HolderView, access: Access) -> bool {
    let Some(sharing) = &holder.sharing else { return access == Access::Exclusive };
    match access {
        Access::Exclusive => false,
        Access::Read => sharing.owner.is_none(),
        Access::Owner(_) => sharing.owner.is_some(),
        Access::Permits(count) => sharing.used >= count,
    }
}

/// Returns `false` if the store lists all of its holders, and `hold` is not among them.
fn may_include(holder: &HolderView, hold: &Hold<'_>) -> bool {
    let Some(hash) = hold.handle().token_hash() else { return true };
    let is_ours = |listed: &HolderView| listed.token_hash.as_ref() == Some(&hash);
    let Some(sharing) = &holder.sharing else { return is_ours(holder) };

    let is_partial = sharing.others.len() + 1 < sharing.holders as usize;
    is_partial || is_ours(holder) || sharing.others.iter().any(is_ours)
}

/// Checks that every name becomes free, once no call is running.
pub(crate) async fn check_freed(run: &Run) {
    if let Some(link) = &run.faulty_link {
        link.settle().await;
    }

    // Both are shorter than the default TTL, so without faults no expiry can hide a missing release.
    let patience = match run.time {
        Time::Paused | Time::Faulty => ROUND_TRIPS * 2,
        Time::Real => ms(20_000),
    };
    sleep_until(run.held_until()).await;
    let limit = Instant::now() + patience;

    for name in Name::ALL {
        while let Some(holder) = holder_of(run, &run.observer, name).await {
            if Instant::now() >= limit {
                run.violate(Check::Freed, &format!("{name:?} is still held: {holder:?}"));
                break;
            }
            sleep(ROUND_TRIPS).await;
        }
    }
}

async fn holder_of(run: &Run, client: &Client, name: Name) -> Option<HolderView> {
    match client.inspect(run.scenario.key(name)).await.expect("a healthy store") {
        Inspection::Held(holder) => Some(holder),
        Inspection::Free { .. } => None,
        other => panic!("{name:?} is neither held nor free: {other:?}"),
    }
}
