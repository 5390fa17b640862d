//! The tasks that keep the view current, one for each Sentinel.

use std::{convert::Infallible, sync::Arc, time::Duration};

use fencelock_store::rt;
use futures_util::future::join3;

use super::{
    Shared,
    client::{Peer, SentinelClient},
    promotion::Promotion,
    view::{Address, Phase},
};
use crate::{error::Failure, notice};

/// The polling period while subscribed. It detects dead connections and new Sentinels.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The polling period without events. A Sentinel needs at least two timer ticks of over 50 ms each
/// between winning an election and promoting a replica.
const POLL: Duration = Duration::from_millis(75);
const RECONNECT: Duration = Duration::from_millis(500);
/// Limits the connections that discovery can open.
const MEMBERS_MAX: usize = 32;

const NO_EVENTS: &str = "a Sentinel denies subscriptions, so failovers are detected by polling, \
    which is slower; grant the Sentinel user +subscribe, allchannels and +sentinel|master";

/// Starts watching a Sentinel. `id` is `None` for those in the URL, which are never dropped.
pub(super) fn spawn(shared: &Arc<Shared>, address: Address, id: Option<String>) {
    let shared = Arc::clone(shared);
    rt::try_spawn(async move {
        loop {
            let Err(failure) = watch(&shared, &address, id.as_deref()).await;
            let reconnect = shared.reconnect.notified();
            let now = rt::boottime_now();
            shared.update(|view| view.fail(&address, failure, now));

            let was_discovered = id.is_some();
            if was_discovered {
                let is_removed = shared.update(|view| view.remove_if_gone(&address, now));
                if is_removed {
                    return;
                }
            }

            rt::timeout(RECONNECT, reconnect).await;
        }
    });
}

/// Publishes a Sentinel's reports until its connection fails.
async fn watch(
    shared: &Arc<Shared>,
    address: &Address,
    id: Option<&str>,
) -> Result<Infallible, Failure> {
    let (sender, mut events) = rt::sync::mpsc::unbounded_channel();
    let url = shared.service.url(&shared.url, address);
    let client = SentinelClient::open(&url, &shared.service.name, &shared.at, &sender).await?;
    if let Some(id) = id {
        client.verify(id).await?;
    }

    let mut promotion = Promotion::default();
    // The subscription is sent first, so no event falls between it and the report.
    let (is_subscribed, peers, report) =
        join3(client.subscribe(), client.peers(), client.report(None, &mut promotion)).await;
    let mut report = report?;
    if !is_subscribed {
        notice::once(&shared.at, NO_EVENTS);
    }
    discover(shared, peers);

    let mut discovered_at = rt::boottime_now();
    let mut is_due = false;
    loop {
        shared.update(|view| view.report(address, report.clone(), rt::boottime_now()));

        let period = if is_subscribed && report.phase == Phase::Stable { HEARTBEAT } else { POLL };
        let poll = async {
            if !is_due {
                rt::sleep(period).await;
                if rt::boottime_now().saturating_since(discovered_at) >= HEARTBEAT {
                    discover(shared, client.peers().await);
                    discovered_at = rt::boottime_now();
                }
            }
            client.report(Some(&report), &mut promotion).await
        };

        // An event cancels the query in flight, whose reply may be older than the event.
        rt::select! {
            biased;
            Some(event) = events.recv() => {
                promotion.restart();
                if let Some(phase) = event {
                    report.phase = phase;
                }
                is_due = true;
            }
            polled = poll => {
                report = polled?;
                is_due = false;
            }
        }
    }
}

/// Watches Sentinels that the URL omits, since any of them can lead a failover.
fn discover(shared: &Arc<Shared>, peers: Vec<Peer>) {
    let now = rt::boottime_now();
    for Peer { address, id } in peers {
        let is_added = shared.update(|view| {
            if view.members.len() >= MEMBERS_MAX {
                return false;
            }
            view.add(&address, now)
        });
        if is_added {
            spawn(shared, address, Some(id));
        }
    }
}
