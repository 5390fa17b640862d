//! Tests ten thousand waiting tasks in one process.

use std::{
    ops::RangeInclusive,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use fencelock_testkit::{Persistence, RedisServer, eventually};

use crate::{
    support::subscriptions,
    waiting::child::{Child, LIMIT},
};

const TASKS: u64 = 10_000;
/// An interval in which no heartbeat is due, unless the machine is overloaded.
const SILENCE: Duration = Duration::from_secs(3);
/// The limit on the future of a task that locks and releases. A burst allocates one for each task.
const FUTURE_BYTES: u64 = 3 * 1024;
/// The limit on resident memory per waiting task, in addition to its future.
const BYTES_PER_TASK: u64 = 1024;
/// The limit per name, which needs a local queue and an entry in the store.
const BYTES_PER_NAME: u64 = 12 * 1024;
/// The holder, the waiters and the test have one each. A client's keeper opens another once it has to
/// renew a lease or clean up after a request that timed out.
const CONNECTIONS: RangeInclusive<u64> = 3..=5;

#[test]
#[ignore = "slow"]
fn ten_thousand_tasks_wait_for_one_name_needs_extended() {
    let _serial = serial();
    wait_for(TASKS, 1);
}

#[test]
#[ignore = "slow"]
fn ten_thousand_tasks_wait_for_a_thousand_names_needs_extended() {
    let _serial = serial();
    wait_for(TASKS, 1_000);
}

#[test]
#[ignore = "slow"]
fn five_thousand_names_with_a_waiter_each_need_one_connection_needs_extended() {
    let _serial = serial();
    wait_for(5_000, 5_000);
}

/// Runs these tests one at a time, because each saturates a core.
fn serial() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wait_for(tasks: u64, names: u64) {
    let server = RedisServer::start();
    // The leases must not be renewed while requests are counted.
    let ttl = Duration::from_secs(600);
    let mut holder = Child::plain(&server.url());
    for name in 0..names {
        holder.lock(&format!("held{name}"), &format!("job:{name}"), "default", ttl);
    }
    for name in 0..names {
        holder.granted(&format!("held{name}"));
    }
    let mut child = Child::plain(&server.url());
    child.send(format_args!("park all {tasks} {names}"));
    let future: u64 = child.wait("parked", "all").rest.parse().expect("a number");
    let rss = |child: &mut Child| child.ask("rss", "").rest.parse::<u64>().expect("a number");
    let before = rss(&mut child);
    child.ask("begin", "");
    let mut connection = server.connect();
    eventually(LIMIT, "each name has a waiter at the store", || {
        (0..names).all(|name| {
            // Reuse one connection, so that this check does not change the connection count.
            let key = format!("fencelock:job:{name}");
            redis::cmd("TYPE").arg(key).query::<String>(&mut connection).expect("a type") == "hash"
        })
    });
    // Each waiter registers its subscription with a second request, and then sends nothing.
    let mut requests = 0;
    eventually(LIMIT, "all requests are sent", || {
        std::thread::sleep(Duration::from_millis(100));
        let before = std::mem::replace(&mut requests, Counts::of(&mut connection).scripts);
        before == requests
    });
    let after = rss(&mut child);
    let each = after.saturating_sub(before) / tasks;

    let mut count = || Counts::of(&mut connection);
    let first = count();
    std::thread::sleep(SILENCE);
    let second = count();
    let scripts = second.scripts - first.scripts;
    // The count includes the first INFO.
    let commands = second.commands - first.commands - 1;
    println!(
        "{tasks} tasks wait for {names} names: {each} bytes each beyond the task (its future has \
         {future}); {} connections; {commands} commands, {scripts} of them requests, in {SILENCE:?}",
        second.clients
    );
    assert!(future <= FUTURE_BYTES, "{future} bytes");
    let most = tasks * BYTES_PER_TASK + names * BYTES_PER_NAME;
    assert!(after - before < most, "{} bytes", after - before);
    assert!(CONNECTIONS.contains(&second.clients), "{} connections", second.clients);
    assert_eq!(subscriptions(&server), 1);
    // Each waiter at the store sends at most one heartbeat in ten seconds.
    assert!(scripts <= names, "{scripts} requests");

    for name in 0..names {
        holder.send(format_args!("release held{name}"));
    }
    child.wait("served", "all");
    assert!(child.events().iter().all(|event| event.kind != "failed"), "{}", child.shown());
}

/// Starts a holder and a process with ten thousand waiters on one subscription. A tenth of them
/// have their own entries in the store's queue, and the rest queue locally.
fn waiters_behind_a_holder(server: &RedisServer, ttl: Duration) -> (Child, Child) {
    const STRICT: u64 = TASKS / 10;
    let mut holder = Child::plain(&server.url());
    holder.lock("a", "job", "default", ttl);
    holder.granted("a");
    let mut child = Child::plain(&server.url());
    child.send(format_args!("many strict {STRICT} job strict"));
    child.send(format_args!("many default {} job default", TASKS - STRICT));
    eventually(LIMIT, "all waiters are queued", || holder.waiting("job") == STRICT + 1);
    eventually(LIMIT, "the waiters subscribe", || subscriptions(server) == 1);
    let clients = Counts::of(&mut server.connect()).clients;
    assert!(CONNECTIONS.contains(&clients), "{clients} connections");
    (holder, child)
}

#[track_caller]
fn all_are_served(child: &Child) {
    for order in ["strict", "default"] {
        child.wait("served", order);
    }
    assert!(child.events().iter().all(|event| event.kind != "failed"), "{}", child.shown());
}

#[test]
#[ignore = "slow"]
fn waiters_are_served_after_their_subscription_is_killed_needs_extended() {
    let _serial = serial();
    let server = RedisServer::start();
    let (mut holder, child) = waiters_behind_a_holder(&server, LIMIT);
    for _ in 0..3 {
        server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
        eventually(LIMIT, "the waiters resubscribe", || subscriptions(&server) == 1);
    }
    server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    holder.send(format_args!("release a"));
    server.cli(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    all_are_served(&child);
}

#[test]
#[ignore = "slow"]
fn waiters_are_served_after_a_server_restart_needs_extended() {
    let _serial = serial();
    let server = RedisServer::builder().persistence(Persistence::Aof).start();
    let (mut holder, child) = waiters_behind_a_holder(&server, LIMIT);
    server.restart();
    assert!(holder.is_valid("a") && child.seen("served", "strict").is_none());
    assert_eq!(holder.release("a").1.rest, "Held");
    all_are_served(&child);
}

#[test]
#[ignore = "slow"]
fn waiters_are_served_when_their_holder_is_frozen_needs_extended() {
    let _serial = serial();
    let server = RedisServer::start();
    let (mut holder, child) = waiters_behind_a_holder(&server, Duration::from_secs(3));
    holder.freeze();
    all_are_served(&child);
    holder.thaw();
    assert!(!holder.is_valid("a"));
    holder.wait("lost", "a");
}

pub(crate) struct Counts {
    pub(crate) commands: u64,
    pub(crate) scripts: u64,
    pub(crate) clients: u64,
}

impl Counts {
    pub(crate) fn of(connection: &mut redis::Connection) -> Self {
        let info: String = redis::cmd("INFO").arg("all").query(connection).expect("a report");
        let field = |name: &str| {
            let value = info.lines().find_map(|line| line.strip_prefix(name));
            let digits = value.unwrap_or_else(|| panic!("no {name} in {info}"));
            let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
            digits[..end].parse().expect("a number")
        };
        Self {
            commands: field("total_commands_processed:"),
            scripts: field("cmdstat_evalsha:calls="),
            clients: field("connected_clients:"),
        }
    }
}
