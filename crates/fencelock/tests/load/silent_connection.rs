//! Silences a holder's connection at each of its writes in turn, on every topology.
//!
//! Each case is a client of its own, behind its own proxies. It waits for a lock, renews it twice,
//! has to reconnect, and renews it again. Connection attempts and acknowledgements are allowed more
//! time than the lease has, so that no case passes because one of them timed out.

use std::{
    collections::HashSet,
    sync::{
        Mutex,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

use fencelock::{Client, Guard, admin::Inspection};
use fencelock_testkit::{
    Persistence, Postgres, Proxy, RedisCluster, RedisServer, RedisServerBuilder, Replicated,
    port::ReservedPort, process::raise_file_limit,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{sleep, timeout},
};

use crate::support::{
    LONG_TIMEOUT, client_at, millis, quorum_builder_at, quorum_servers, runtime, secs, take,
};

const TTL: Duration = secs(15);
const CLAIM: Duration = secs(7);

const PLAIN: &str = "dial_timeout=60s";
const REPLICA: &str = "dial_timeout=60s&replicas=1&acknowledge_within=60s";
const DISK: &str = "dial_timeout=60s&fsync=yes&acknowledge_within=60s";

/// Limits the cases that have yet to renew their claim, so that they slow down with the machine.
static STARTING: Semaphore = Semaphore::const_new(10);

/// A client, and the proxies that carry all of its traffic.
type Route = (Client, Vec<Proxy>);

/// A store, and how its holders reach it.
struct Topology<'a> {
    label: String,
    /// A client without a proxy.
    direct: Client,
    route: &'a (dyn Fn() -> Route + Sync),
    /// Returns an unused lock name.
    name: &'a (dyn Fn() -> String + Sync),
    /// Makes the holder of this name open another connection.
    reconnect: &'a (dyn Fn(&[Proxy], &str) + Sync),
    silence: fn(&Proxy, u64),
}

impl<'a> Topology<'a> {
    fn new(
        label: impl Into<String>,
        direct: Client,
        route: &'a (dyn Fn() -> Route + Sync),
    ) -> Self {
        raise_file_limit();
        Self {
            label: label.into(),
            direct,
            route,
            name: &unused_name,
            reconnect: &|proxies, _| proxies[0].cut(),
            silence: Proxy::silence_at_request,
        }
    }

    /// Silences every write through one proxy, in rounds of `at_once` concurrent cases.
    fn each_write(&self, proxy: usize, at_once: u64) {
        let is_last = |round| !self.writes(proxy, round * at_once, at_once);
        assert!((0..4).any(is_last), "a holder writes far more often than expected");
    }

    /// Silences `count` writes after the first `skip`. Returns whether the holder made the last one.
    fn writes(&self, proxy: usize, skip: u64, count: u64) -> bool {
        let were_made: Vec<_> = thread::scope(|scope| {
            let start = |write| {
                let turn = runtime().block_on(STARTING.acquire()).unwrap();
                let case = thread::Builder::new().name(format!("{}, write {write}", self.label));
                case.spawn_scoped(scope, move || self.case(proxy, write, turn)).unwrap()
            };
            let cases: Vec<_> = (skip + 1..=skip + count).map(start).collect();
            cases.into_iter().map(|case| case.join().expect("the holder keeps its lease")).collect()
        });
        assert!(skip > 0 || were_made[0], "the holder bypasses the proxy");
        were_made.last() == Some(&true)
    }

    /// Returns whether the holder made this write.
    fn case(&self, proxy: usize, write: u64, turn: SemaphorePermit<'_>) -> bool {
        let ((client, proxies), name) = ((self.route)(), (self.name)());
        (self.silence)(&proxies[proxy], write);
        let acquire = async {
            // An acquire may fail, which costs no lease.
            loop {
                match client.mutex(&*name).ttl(TTL).claim(CLAIM).lock().await {
                    Ok(guard) => break guard,
                    Err(error) => eprintln!("{:?}: {error}", thread::current().name()),
                }
                sleep(millis(100)).await;
            }
        };
        runtime().block_on(async {
            let both = async {
                if !client.capabilities().queue {
                    return acquire.await;
                }
                let first = self.direct.mutex(&*name).ttl(secs(60)).lock().await.unwrap();
                tokio::join!(acquire, self.hand_off(first, &name)).0
            };
            let guard = timeout(LONG_TIMEOUT, both).await.expect("the waiter gets the lock");
            let turn = (guard.validity_left() <= CLAIM).then_some(turn);
            renewal(&guard, "first").await;
            drop(turn);
            renewal(&guard, "second").await;
            (self.reconnect)(&proxies, &name);
            renewal(&guard, "third").await;
            let was_made = proxies[proxy].has_silenced();
            // The client would otherwise keep dialling its proxies after they have gone.
            proxies.iter().for_each(Proxy::heal);
            client.clone().close().await;
            was_made
        })
    }

    /// Releases a lock once it has a waiter, whose first lease is then a short claim.
    async fn hand_off(&self, guard: Guard, name: &str) {
        // A waiter with a silent connection may be slow to join the queue.
        for _ in 0..5 {
            sleep(millis(200)).await;
            let state = self.direct.inspect(name).await;
            if matches!(state, Ok(Inspection::Held(holder)) if holder.waiting > 0) {
                break;
            }
        }
        drop(guard);
    }
}

/// Waits until the lease is renewed.
async fn renewal(guard: &Guard, which: &str) {
    let left = guard.validity_left();
    let seen = guard.deadline();
    assert!(guard.is_valid(), "the lease was lost before its {which} renewal");

    guard.deadline_changed(seen).await;
    let error = guard.renewal_error();
    assert!(guard.is_valid(), "the {which} renewal had {left:?}, but failed: {error:?}");
}

/// Returns a name that is also its key's hash tag.
fn unused_name() -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{{{}}}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn patient(url: impl AsRef<str>) -> Client {
    Client::builder(url).request_timeout(secs(30)).build().unwrap()
}

fn holder(url: String) -> Client {
    Client::builder(url).connect_timeout(secs(30)).build().unwrap()
}

fn together(one: impl FnOnce() + Send, other: impl FnOnce()) {
    thread::scope(|scope| {
        scope.spawn(one);
        other();
    });
}

fn one_server(server: &RedisServer, query: &str, at_once: u64) {
    let route = || {
        let proxy = Proxy::before_stream(server.port());
        (holder(format!("{}?{query}", proxy.url())), vec![proxy])
    };
    Topology::new(format!("one server, {query}"), patient(server.url()), &route)
        .each_write(0, at_once);
}

/// Starts a service with one Sentinel, which a busy machine cannot cause to fail over.
fn watched(
    replicas: usize,
    settings: impl Fn(RedisServerBuilder) -> RedisServerBuilder,
) -> Replicated {
    let service = Replicated::start_with(replicas, 1, false, settings);
    let sentinel = &service.sentinels()[0];
    sentinel.cli(&["SENTINEL", "SET", "fencelock", "down-after-milliseconds", "600000"]);
    service
}

fn sentinel_route(service: &Replicated, query: &str) -> Route {
    let servers = [service.primary(), &service.sentinels()[0]];
    let [primary, sentinel] = servers.map(|server| Proxy::before_stream(server.port()));
    sentinel.announce(servers[0].port(), &primary);
    let url = format!("redis+sentinel://{}/fencelock?{query}", sentinel.addr());
    (holder(url), vec![primary, sentinel])
}

fn sentinel(service: &Replicated, query: &str, at_once: u64) {
    let route = || sentinel_route(service, query);
    Topology::new(format!("Sentinel, {query}"), patient(service.primary().url()), &route)
        .each_write(0, at_once);
}

/// The third node is down, so the holder depends on the silent one.
fn quorum(servers: [&RedisServer; 2], dialect: &str, query: &str, at_once: u64) {
    let down = ReservedPort::random();
    let urls = |first: String| {
        [format!("{first}?{query}"), servers[1].url(), format!("redis://127.0.0.1:{}", down.port())]
    };
    let route = || {
        let proxy = Proxy::before_stream(servers[0].port());
        let builder = Client::quorum_builder(urls(proxy.url())).connect_timeout(secs(30));
        (builder.dialect(dialect).build().unwrap(), vec![proxy])
    };
    let direct = quorum_builder_at(urls(servers[0].url())).dialect(dialect).build().unwrap();
    Topology::new(format!("quorum, {query}"), direct, &route).each_write(0, at_once);
}

#[test]
fn lease_survives_on_one_server() {
    let service = Replicated::without_sentinels(1);
    let server = service.primary();
    together(|| one_server(server, PLAIN, 16), || one_server(server, REPLICA, 30));
}

/// Renewals that are due at different times keep all of the keeper's batches in flight.
#[test]
fn staggered_leases_survive() {
    const LEASES: u32 = 40;
    let service = Replicated::without_sentinels(1);
    let hold = async |write| {
        let proxy = Proxy::before_stream(service.primary().port());
        let client = holder(format!("{}?{REPLICA}", proxy.url()));
        let mut guards = Vec::new();
        for _ in 0..LEASES {
            guards.push(client.mutex(unused_name()).ttl(TTL).lock().await.unwrap());
            sleep(TTL / 3 / LEASES).await;
        }
        renewal(&guards[0], "next").await;
        proxy.silence_at_request(write);
        sleep(TTL).await;
        assert!(proxy.has_silenced());
        assert!(guards.iter().all(Guard::is_valid), "write {write}");
        proxy.heal();
        client.close().await;
    };
    // A renewal, the write that confirms it, and `WAIT`.
    runtime().block_on(async { tokio::join!(hold(1), hold(2), hold(3)) });
}

#[test]
fn lease_survives_with_sentinel() {
    let service = watched(1, |server| server);
    let route = || sentinel_route(&service, PLAIN);
    let topology = Topology::new("Sentinel", patient(service.primary().url()), &route);
    // The queries to a Sentinel never end, so only the first few are silenced.
    let discovery = || assert!(topology.writes(1, 0, 8));
    let primary = || together(|| topology.each_write(0, 20), || sentinel(&service, REPLICA, 36));
    together(discovery, primary);
}

#[test]
fn lease_survives_on_a_cluster_while_its_slot_moves() {
    let cluster = RedisCluster::builder().primaries(2).start();
    let route = || {
        let ports = || cluster.servers().iter().map(RedisServer::port);
        let proxies: Vec<_> = ports().map(Proxy::before_stream).collect();
        for proxy in &proxies {
            ports().zip(&proxies).for_each(|(port, other)| proxy.announce(port, other));
        }
        (holder(format!("redis+cluster://{}?{PLAIN}", proxies[0].addr())), proxies)
    };
    // Each name gets a slot of its own on the first node.
    let slots = Mutex::new(HashSet::new());
    let name = || {
        let is_suitable = |name: &String| {
            let slot = cluster.slot(name.as_bytes());
            cluster.serves(0, slot) && slots.lock().unwrap().insert(slot)
        };
        std::iter::repeat_with(unused_name).find(is_suitable).unwrap()
    };
    let reconnect = |_: &[Proxy], name: &str| {
        let _one_move_at_a_time = slots.lock().unwrap();
        cluster.move_slot(cluster.slot(name.as_bytes()), 1);
    };
    let topology = Topology::new("Cluster", patient(cluster.url()), &route);
    let topology = Topology { name: &name, reconnect: &reconnect, ..topology };
    together(|| topology.each_write(0, 24), || topology.each_write(1, 8));
}

#[test]
fn lease_survives_on_a_quorum() {
    let [first, second, _] = runtime().block_on(quorum_servers(secs(60)));
    let replicated = Replicated::without_sentinels(1);
    together(
        || quorum([&first, &second], "native", PLAIN, 20),
        || quorum([replicated.primary(), &second], "plain", REPLICA, 32),
    );
}

#[test]
#[ignore = "needs WAITAOF (Redis 7.2)"]
fn lease_survives_with_fsync_needs_waitaof() {
    // The server syncs each write on its only thread, so a busy disk would stall all cases.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let path = folder.path().to_str().unwrap();
    let service = watched(0, |server| server.persistence(Persistence::Aof).config("dir", path));
    let second = RedisServer::start();
    together(
        || together(|| one_server(service.primary(), DISK, 30), || sentinel(&service, DISK, 36)),
        || quorum([service.primary(), &second], "plain", DISK, 32),
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn lease_survives_needs_postgres() {
    let server = Postgres::builder().setting("max_connections", "400").start();
    let direct = patient(server.url());
    drop(runtime().block_on(take(direct.mutex("creates the table"))));
    let route = || {
        let proxy = Proxy::before_stream(server.port());
        let url = server.url().replace(&format!("127.0.0.1:{}", server.port()), &proxy.addr());
        let client = client_at(format!("{url}?connect_timeout=60"));
        // A client without a lease waits for its login for as long as the URL says.
        runtime().block_on(client.connect_now()).unwrap();
        (client, vec![proxy])
    };
    let lost = Topology::new("lost", direct.clone(), &route);
    // A statement that arrives can leave its transaction open, with the row locked.
    let unanswered = Topology {
        silence: Proxy::silence_after_request,
        ..Topology::new("unanswered", direct, &route)
    };
    together(|| lost.each_write(0, 20), || unanswered.each_write(0, 20));
}
