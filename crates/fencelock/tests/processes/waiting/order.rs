//! Tests `strict_fifo()` order across processes, and the cost of a long queue.

use std::time::Duration;

use fencelock_testkit::{RedisServer, eventually};

use crate::{
    support::{TestStore, subscriptions},
    waiting::{
        child::{Child, Event, LIMIT},
        many_waiters::Counts,
    },
};

/// Queued waiters spread over several processes. `w0` arrives first, in the first process.
struct Queue {
    holder: Child,
    processes: Vec<Child>,
    waiters: usize,
}

impl Queue {
    /// Enqueues the waiters one at a time, assigning them to processes round-robin.
    fn behind_a_holder(url: &str, processes: usize, waiters: usize) -> Self {
        let mut holder = Child::plain(url);
        holder.lock("a", "job", "default", LIMIT);
        holder.granted("a");
        let mut processes: Vec<_> = (0..processes).map(|_| Child::plain(url)).collect();
        for number in 0..waiters {
            let at = number % processes.len();
            processes[at].lock(&format!("w{number}"), "job", "strict", LIMIT);
            let here = number as u64 + 1;
            eventually(LIMIT, "the waiter is queued", || holder.waiting("job") == here);
        }
        Self { holder, processes, waiters }
    }

    fn process(&self, number: usize) -> &Child {
        &self.processes[number % self.processes.len()]
    }

    /// Releases the lock from each live waiter to the next, and returns their grants in queue
    /// order.
    fn serve(&mut self, is_gone: impl Fn(usize) -> bool) -> Vec<Event> {
        assert_eq!(self.holder.release("a").1.rest, "Held");
        let mut grants = Vec::new();
        for number in (0..self.waiters).filter(|number| !is_gone(*number)) {
            let id = format!("w{number}");
            grants.push(self.process(number).granted(&id));
            let at = number % self.processes.len();
            assert_eq!(self.processes[at].release(&id).1.rest, "Held");
        }
        grants
    }
}

/// Asserts that grant times and fencing tokens increase.
fn assert_in_order(grants: &[Event]) {
    for pair in grants.windows(2) {
        let [one, next] = pair else { unreachable!() };
        assert!(one.at < next.at && one.token() < next.token(), "{one:?}, then {next:?}");
    }
}

/// Each waiter starts once the previous one is queued, and records its grant on the system clock.
#[test]
fn waiters_of_four_processes_are_served_in_arrival_order() {
    for store in TestStore::with_queue() {
        let mut queue = Queue::behind_a_holder(&store.url(), 4, 40);
        let grants = queue.serve(|_| false);
        assert_eq!(grants.len(), 40, "{}", store.url());
        assert_in_order(&grants);
    }
}

/// Each process has one waiter, and every fifth is killed. Uses 30 processes, or 500 with
/// `FENCELOCK_SOAK`.
#[test]
#[ignore = "slow"]
fn survivors_keep_their_order_when_waiters_are_killed_needs_extended() {
    let many = if std::env::var_os("FENCELOCK_SOAK").is_some() { 500 } else { 30 };
    let server = RedisServer::start();
    let mut queue = Queue::behind_a_holder(&server.url(), many, many);
    eventually(LIMIT, "the waiters subscribe", || subscriptions(&server) == many);
    let is_killed = |number: usize| number % 5 == 2;
    let killed = (0..many).filter(|number| is_killed(*number));
    let killed = killed.map(|number| queue.process(number).kill()).count();
    eventually(LIMIT, "the server sees closed sockets", || subscriptions(&server) == many - killed);
    assert_in_order(&queue.serve(is_killed));
}

/// A hand-off costs at most two requests and waiting costs only heartbeats, however long the queue
/// is.
#[test]
#[ignore = "slow"]
fn thousand_waiters_cost_two_requests_each_needs_extended() {
    const PROCESSES: u64 = 10;
    const EACH: u64 = 100;
    /// The heartbeat interval of a waiter in the store's queue.
    const HEARTBEAT: Duration = Duration::from_secs(10);
    let server = RedisServer::start();
    let mut connection = server.connect();
    let mut holder = Child::plain(&server.url());
    holder.lock("a", "job", "default", Duration::from_secs(600));
    holder.granted("a");
    let mut processes: Vec<_> = (0..PROCESSES).map(|_| Child::plain(&server.url())).collect();
    for process in &mut processes {
        process.send(format_args!("many all {EACH} job strict"));
    }
    eventually(LIMIT, "all waiters are queued", || holder.waiting("job") == PROCESSES * EACH);
    eventually(LIMIT, "all processes subscribe", || subscriptions(&server) as u64 == PROCESSES);
    let mut before = Counts::of(&mut connection);
    assert_eq!(before.clients, PROCESSES + 2, "one for each process, the holder and this test");
    // Waiters that queued before their process subscribed send one more request to register it.
    eventually(LIMIT, "the requests stop", || {
        let requests = before.scripts;
        before = Counts::of(&mut connection);
        before.scripts == requests
    });
    let began = holder.release("a").0;
    let last =
        processes.iter().map(|process| process.wait("served", "all")).max_by_key(|end| end.at);
    let took = last.expect("the list is not empty").after(&began);
    let requests = Counts::of(&mut connection).scripts - before.scripts;
    println!("{} hand-offs in {took:?}, {requests} requests", PROCESSES * EACH);
    let heartbeats = PROCESSES * EACH * (1 + took.as_secs() / HEARTBEAT.as_secs());
    let late = if took < HEARTBEAT / 2 { 0 } else { heartbeats };
    assert!(requests <= 2 * PROCESSES * EACH + 1 + late, "{requests} requests in {took:?}");
}
