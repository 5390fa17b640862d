//! The steady load: calls with a wait limit, which keep arriving during and after every fault.
//!
//! Unlike the other tasks, these neither wait for earlier calls nor step aside. A client that cannot
//! work off a backlog, or whose overlapping sets block each other, therefore stays unserved. Only a
//! machine that is short of CPU time slows them down.

use std::{sync::Arc, time::Duration};

use tokio::task::JoinSet;

use super::{Worker, request::Request, task::Task};
use crate::{
    history::{Event, Round, Usage},
    pacing::pause,
    random::Random,
    time::{MAX_TTL, PATIENCE, ms, now},
};

const INTERVAL: Duration = ms(300);
const WAIT: Duration = MAX_TTL;
/// Each pair of these is locked as a set.
const ACCOUNTS: [&str; 3] = ["{b}account-0", "{b}account-1", "{b}account-2"];
/// The number of names that rounds use in turn. It exceeds the rounds that start within one wait.
const OWN_NAMES: usize = 8;

pub(super) async fn run(worker: &Arc<Worker>, random: &mut Random) {
    let own_names: Vec<&str> = (0..OWN_NAMES).map(|it| &*format!("{{b}}own-{it}").leak()).collect();
    let mut rounds = JoinSet::new();
    for number in (0..).take_while(|_| worker.is_running()) {
        let mut calls = JoinSet::new();
        let from = now();
        for mut request in requests(worker, own_names[number % OWN_NAMES]) {
            // The client cannot see the deadline of a caller's own timeout.
            if random.one_in(2) {
                (request.wait, request.cancel_after) = (PATIENCE, Some(WAIT));
            }
            let task = Task { worker: Arc::clone(worker), random: Random(random.next()) };
            calls.spawn(call(task, request));
        }
        let worker = Arc::clone(worker);
        rounds.spawn(async move {
            let served = calls.join_all().await.into_iter().all(|served| served);
            worker.recorder.record(&Event::Round(Round { number, from, to: now(), served }));
        });
        while let Some(ended) = rounds.try_join_next() {
            ended.expect("no call panics");
        }
        pause(INTERVAL).await;
    }
    rounds.join_all().await;
}

fn requests(worker: &Worker, own_name: &'static str) -> Vec<Request> {
    let request = |usage, name| Request { ttl: MAX_TTL, wait: WAIT, ..Request::new(usage, name) };
    let mut requests = vec![request(Usage::Mutex, own_name), request(Usage::Mutex, "{b}arrivals")];
    let [a, b, c] = ACCOUNTS;
    requests.extend([[a, b], [b, c], [c, a]].map(|set| Request { set, ..request(Usage::Set, a) }));
    if worker.client.capabilities().modes.shared {
        requests.push(request(Usage::Read, "{b}arriving-readers"));
    }
    requests
}

/// Holds a lock briefly, and returns whether it was granted.
async fn call(mut task: Task, request: Request) -> bool {
    let Some(mut hold) = task.acquire(request).await else { return false };
    hold.work(ms(1)).await;
    hold.release().await;
    true
}
