//! The two waiters of a mutex with the default TTL and claim. The first is paused as its work begins.
//!
//! The other workloads have TTLs so short that every claim is the whole TTL.

use std::{sync::Arc, time::Duration};

use fencelock::Client;
use rustix::process::{Signal, getpid, kill_process};

use super::{Worker, hold::Hold, request::Request, task::Task};
use crate::{
    history::{Event, Usage},
    plan::Store,
    random::Random,
    target::CONTENDED,
    time::{DEFAULT_TTL, ms, now},
};

/// What the holder prints before its real wait begins.
pub(crate) const SUBSCRIBED: &str = "subscribed";

/// The limit of a wait whose only purpose is to make the client subscribe.
const WARM_UP_WAIT: Duration = ms(200);

/// Waits for the lock and stops this process. Once it is resumed, records whether it kept the lock.
pub(super) async fn run_holder(worker: &Arc<Worker>, random: &mut Random) {
    let mut task = Task { worker: Arc::clone(worker), random: Random(random.next()) };

    // A subscribed waiter begins on a whole claim. Behind PgBouncer, one polls and extends a short one.
    let can_subscribe = worker.settings.target.store != Store::Pgbouncer;
    while can_subscribe && !is_subscribed(&worker.client) {
        task.acquire(Request { wait: WARM_UP_WAIT, ..request() }).await;
    }
    println!("{SUBSCRIBED}");

    // A signal from another process could arrive after the renewal of a short claim.
    let hold = acquire(&mut task).await;
    let from = now();
    kill_process(getpid(), Signal::STOP).expect("a process can stop itself");

    let kept = hold.is_valid();
    worker.recorder.record(&Event::Resumed { from, to: now(), kept });
    hold.release().await;
}

/// Waits behind the holder, and so takes the lock if the holder loses it.
pub(super) async fn run_successor(worker: &Arc<Worker>, random: &mut Random) {
    let mut task = Task { worker: Arc::clone(worker), random: Random(random.next()) };

    let hold = acquire(&mut task).await;
    hold.release().await;
}

/// Returns `true` if the client has a subscription. Only its `Debug` output shows that.
fn is_subscribed(client: &Client) -> bool {
    format!("{client:?}").contains("runtimes: 1")
}

fn request() -> Request {
    Request { ttl: DEFAULT_TTL, ..Request::new(Usage::Mutex, CONTENDED) }
}

/// Repeats the request until it is granted. The checker judges each failure.
async fn acquire(task: &mut Task) -> Hold {
    loop {
        if let Some(hold) = task.acquire(request()).await {
            return hold;
        }
    }
}
