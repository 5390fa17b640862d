//! The workload of the overload fault: thousands of tasks at once, beside a holder that must keep
//! its lock.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinSet;

use super::{Worker, hold::Hold, request::Request, task::Task};
use crate::{
    history::{Event, Failure, Usage},
    machine,
    random::Random,
    time::{MAX_TTL, PATIENCE, Time, ms, now},
};

/// The number of tasks with a name of their own.
const NAMES: usize = 2000;
/// The number of tasks for each of one mutex, one read lock and one semaphore.
const CONTENDERS: usize = 400;
/// After this time the remaining tasks are cancelled, because a busy machine needs minutes for them.
const LENGTH: Duration = MAX_TTL.saturating_mul(3);

pub(super) async fn run(worker: &Arc<Worker>, random: &mut Random) {
    let requests = random.shuffled(requests(worker));
    let mut task = || Task { worker: Arc::clone(worker), random: Random(random.next()) };
    let bystander = acquire(task(), request(Usage::Mutex, "{b}bystander"), now() + PATIENCE).await;
    let mut bystander = bystander.expect("the bystander's lock is free");
    let (mut tasks, end) = (JoinSet::new(), now() + LENGTH);
    let (mut last_grant, mut lost_at) = (now(), None);
    while now() < end || !tasks.is_empty() {
        if tasks.is_empty() {
            for &request in &requests {
                tasks.spawn(lock_once(task(), request, end));
            }
        }
        tokio::join!(bystander.work(ms(50)), tokio::time::sleep(ms(50)));
        lost_at = lost_at.or((!bystander.is_valid()).then(now));
        while let Some(granted) = tasks.try_join_next() {
            last_grant = last_grant.max(granted.expect("no task panics").unwrap_or_default());
        }
    }
    if machine::is_starved() {
        worker.recorder.record(&Event::Stalled { from: end - LENGTH, to: now() });
    }
    let fail = |failure, from, to, message: &str| {
        worker.recorder.record(&Event::Failed { failure, from, to, message: message.to_owned() });
    };
    if let Some(at) = lost_at {
        fail(Failure::Displaced, at - MAX_TTL, at, "the bystander lost its lock");
    }
    if last_grant + 2 * MAX_TTL < end {
        fail(Failure::Starved, last_grant, end, "the burst made no progress");
    }
    bystander.release().await;
}

/// Holds a lock briefly, and returns when it was granted.
async fn lock_once(task: Task, request: Request, end: Time) -> Option<Time> {
    let mut hold = acquire(task, request, end).await?;
    let granted = now();
    hold.work(ms(1)).await;
    hold.release().await;
    Some(granted)
}

fn requests(worker: &Worker) -> Vec<Request> {
    let modes = worker.client.capabilities().modes;
    let own = |index| request(Usage::Mutex, format!("{{burst-{index}}}").leak());
    let mut requests: Vec<_> = (0..NAMES).map(own).collect();
    for (usage, name, is_supported) in [
        (Usage::Mutex, "{b}burst-mutex", true),
        (Usage::Read, "{b}burst-readers", modes.shared),
        (Usage::Semaphore, "{b}burst-permits", modes.permits),
    ] {
        if is_supported {
            requests.extend(std::iter::repeat_n(request(usage, name), CONTENDERS));
        }
    }
    requests
}

fn request(usage: Usage, name: &'static str) -> Request {
    Request { ttl: MAX_TTL, semaphore: name, ..Request::new(usage, name) }
}

/// Repeats the request until it is granted, or cancels it at `end`.
async fn acquire(mut task: Task, mut request: Request, end: Time) -> Option<Hold> {
    loop {
        request.cancel_after = Some(end.checked_sub(now())?);
        if let Some(hold) = task.acquire(request).await {
            return Some(hold);
        }
    }
}
