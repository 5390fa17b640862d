//! Planned failovers under holders, waiters and a busy client.
//!
//! With `FENCELOCK_SOAK`, each workload test performs 20 failovers instead of one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use fencelock::{Client, Guard, LossReason, Released};
use fencelock_testkit::{RedisCluster, RedisServer, Replicated, eventually};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

const TIMEOUT: Duration = Duration::from_secs(90);
/// Shorter than the time for which a deposed primary stays writable.
const TTL: Duration = Duration::from_secs(6);
/// So long that no scheduled renewal happens during a test.
const HOUR: Duration = Duration::from_secs(3600);

fn rounds() -> usize {
    if std::env::var_os("FENCELOCK_SOAK").is_some() { 20 } else { 1 }
}

fn client(url: &str) -> Client {
    Client::builder(url).request_timeout(TIMEOUT).connect_timeout(TIMEOUT).build().unwrap()
}

fn reports(server: &RedisServer, line: &str) -> bool {
    format!("{:?}", server.try_cli(&["INFO", "replication"])).contains(line)
}

/// Starts a primary, a replica, and Sentinels that run with their default periods.
fn service(sentinels: usize) -> Replicated {
    let service = Replicated::start_with(1, sentinels, true, |server| server);
    for sentinel in service.sentinels() {
        sentinel.cli(&["SENTINEL", "DEBUG", "info-period", "10000", "publish-period", "2000"]);
        for setting in ["down-after-milliseconds", "failover-timeout"] {
            sentinel.cli(&["SENTINEL", "SET", "fencelock", setting, "30000"]);
        }
    }
    service
}

/// Waits until the replica receives writes, which can be a second after it reports being online.
fn await_replica(primary: &RedisServer, replica: &RedisServer) {
    let count = primary.cli(&["INCR", "probe"]);
    let count: u64 = redis::from_redis_value(count).unwrap();
    eventually(TIMEOUT, "the replica has caught up", || {
        replica.cli(&["GET", "probe"]) == redis::Value::BulkString(count.to_string().into())
    });
}

fn fail_over(service: &Replicated, leader: usize) {
    let old = service.primary().port();
    eventually(TIMEOUT, "the Sentinel accepts the failover", || {
        service.sentinels()[leader].try_cli(&["SENTINEL", "FAILOVER", "fencelock"]).is_ok()
    });
    service.await_failover_from(old);
}

/// Observes the critical section of the contended lock.
#[derive(Debug, Default)]
struct Section {
    inside: AtomicU64,
    last_token: AtomicU64,
    /// Grants to the busy client, to the waiters, and to newly connected clients.
    grants: [AtomicU64; 3],
    overlaps: AtomicU64,
    stale_tokens: AtomicU64,
    losses: AtomicU64,
    is_stopped: AtomicBool,
}

impl Section {
    /// Takes the lock repeatedly. The work ignores a loss, so that a loss shows as an overlap.
    async fn contend(self: Arc<Self>, kind: usize, client: impl Fn() -> Client, hold_ms: u64) {
        while !self.is_stopped.load(SeqCst) {
            let client = client();
            let guard = client.mutex("contended").ttl(TTL).lock().await.unwrap();
            let token = u64::from(guard.fencing_token().unwrap());
            self.overlaps.fetch_add(self.inside.fetch_add(1, SeqCst), SeqCst);
            let is_stale = self.last_token.fetch_max(token, SeqCst) >= token;
            self.stale_tokens.fetch_add(is_stale.into(), SeqCst);
            sleep(Duration::from_millis(hold_ms)).await;
            self.losses.fetch_add((!guard.is_valid()).into(), SeqCst);
            self.inside.fetch_sub(1, SeqCst);
            self.grants[kind].fetch_add(1, SeqCst);
            let _ = guard.release().await;
        }
    }

    fn await_progress(&self) {
        for grants in &self.grants {
            let goal = grants.load(SeqCst) + 3;
            eventually(TIMEOUT, "every kind of client gets the lock", || {
                grants.load(SeqCst) >= goal
            });
        }
    }
}

/// Runs the workload while `fail_over` is called once for each round.
async fn survives(url: String, fail_over: impl Fn(usize)) {
    let section = Arc::new(Section::default());
    let (holder, busy) = (client(&url), client(&url));
    let held = holder.mutex("{fencelock:contended}held").ttl(TTL).lock().await.unwrap();
    let rival = client(&url).mutex("{fencelock:contended}held");
    let rival = tokio::spawn(async move { rival.lock().await });
    let mut tasks = JoinSet::new();
    for _ in 0..3 {
        let (busy, waiter) = (busy.clone(), client(&url));
        tasks.spawn(Arc::clone(&section).contend(0, move || busy.clone(), 1));
        tasks.spawn(Arc::clone(&section).contend(1, move || waiter.clone(), 20));
    }
    // A URL that differs in a setting gets its own Sentinel watcher, as a new process would.
    let number = AtomicU64::new(1);
    let newcomer = move || match url.contains("sentinel") {
        true => client(&format!(
            "{url}?replicas=0&acknowledge_within={}ms",
            number.fetch_add(1, SeqCst)
        )),
        false => client(&url),
    };
    tasks.spawn(Arc::clone(&section).contend(2, newcomer, 60));
    section.await_progress();
    for round in 0..rounds() {
        fail_over(round);
        section.await_progress();
        assert!(held.is_valid() && !rival.is_finished(), "round {round}: {held:?}");
    }
    section.is_stopped.store(true, SeqCst);
    timeout(TIMEOUT, tasks.join_all()).await.unwrap();
    println!("{} failovers: {section:?}", rounds());
    let faults = [&section.overlaps, &section.stale_tokens, &section.losses];
    assert_eq!(faults.map(|count| count.load(SeqCst)), [0; 3], "{section:?}");
    assert_eq!(held.try_release().await.unwrap(), Released::Held);
    drop(timeout(TIMEOUT, rival).await.unwrap().unwrap().unwrap());
}

async fn survives_sentinel_failovers(sentinels: usize) {
    let service = service(sentinels);
    survives(service.url(), |round| {
        service.settle();
        await_replica(service.primary(), service.replicas()[0]);
        fail_over(&service, (round + 1) % sentinels);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_survive_with_one_sentinel() {
    survives_sentinel_failovers(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_survive_with_three_sentinels() {
    survives_sentinel_failovers(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn locks_survive_cluster_failover_needs_extended() {
    let cluster = RedisCluster::builder().replicas(1).node_timeout(TTL / 2).start();
    let slot = cluster.slot(b"fencelock:contended");
    if cluster.primary(slot) != 0 {
        cluster.move_slot(slot, 0);
    }
    let pair = [&cluster.servers()[0], &cluster.servers()[3]];
    // Every client gets its first slot map from the replica that is later promoted.
    eventually(TIMEOUT, "the replica is connected", || reports(pair[1], "link_status:up"));
    survives(format!("redis+cluster://{}/", pair[1].addr()), |round| {
        let (old, new) = (pair[round % 2], pair[(round + 1) % 2]);
        eventually(TIMEOUT, "the replica is connected", || reports(new, "link_status:up"));
        if round > 0 {
            // Primaries refuse to vote on the same node again within two node timeouts.
            std::thread::sleep(TTL);
        }
        new.cli(&["CLUSTER", "FAILOVER"]);
        eventually(TIMEOUT, "the roles are swapped", || reports(old, "link_status:up"));
    })
    .await;
}

/// Takes a lock and removes it from the replica, as if replication had lagged.
async fn unreplicated(service: &Replicated, locks: &Client) -> Guard {
    let guard = locks.mutex("job").ttl(HOUR).lock().await.unwrap();
    let replica = service.replicas()[0];
    await_replica(service.primary(), replica);
    replica.cli(&["CONFIG", "SET", "replica-read-only", "no"]);
    assert_eq!(replica.cli(&["DEL", "fencelock:job"]), redis::Value::Int(1));
    guard
}

/// The holder's runtime is blocked throughout, and its URL names only the first Sentinel.
async fn check_idle_holder_is_notified(sentinels: usize, permissions: &str) {
    let service = service(sentinels);
    for sentinel in service.sentinels() {
        let user = format!("ACL SETUSER app on >p +sentinel|get-master-addr-by-name {permissions}");
        sentinel.cli(&user.split_whitespace().collect::<Vec<_>>());
    }
    let first = service.sentinels()[0].addr();
    let locks =
        client(&format!("redis+sentinel://{first}/fencelock?sentinel_user=app&sentinel_pass=p"));
    let kept = locks.mutex("kept").ttl(HOUR).lock().await.unwrap();
    let guard = unreplicated(&service, &locks).await;
    fail_over(&service, sentinels - 1);
    eventually(TIMEOUT, "the holder is notified", || !guard.is_valid());
    assert_eq!(guard.lost().await, LossReason::Disappeared);
    assert_eq!(kept.release().await, Released::Held);
    for sentinel in service.sentinels() {
        let is_watched = || format!("{:?}", sentinel.cli(&["CLIENT", "LIST"])).contains("user=app");
        eventually(TIMEOUT, "every Sentinel is watched", is_watched);
    }
    locks.close().await;
    eventually(TIMEOUT, "closing the client stops the watcher", || {
        !format!("{:?}", service.sentinels()[0].cli(&["CLIENT", "LIST"])).contains("user=app")
    });
}

#[tokio::test]
async fn sentinel_that_the_url_omits_is_followed() {
    check_idle_holder_is_notified(3, "+@all allchannels").await;
}

#[tokio::test]
async fn polling_replaces_denied_subscriptions() {
    check_idle_holder_is_notified(1, "+sentinel|master +sentinel|replicas").await;
}

#[tokio::test]
async fn events_replace_denied_state_queries() {
    check_idle_holder_is_notified(1, "+subscribe allchannels").await;
}

#[tokio::test]
async fn address_query_is_the_only_required_permission() {
    check_idle_holder_is_notified(1, "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unconfirmed_lease_is_not_passed_to_a_local_waiter() {
    let service = Replicated::without_sentinels(1);
    let [old, new] = service.servers() else { panic!("expected two servers") };
    let locks = client(&old.url());
    let mutex = locks.mutex("job").ttl(HOUR);
    // Both join the local queue before the grant, which then includes tokens for local passes.
    let blocker = client(&old.url()).mutex("job").lock().await.unwrap();
    let (mut first, mut second) = (Box::pin(mutex.lock()), Box::pin(mutex.lock()));
    let both = async { tokio::join!(&mut first, &mut second) };
    timeout(Duration::from_millis(200), both).await.unwrap_err();
    assert_eq!(blocker.release().await, Released::Held);
    let first = first.await.unwrap();
    first.renew(HOUR).await.unwrap();
    new.cli(&["REPLICAOF", "NO", "ONE"]);
    old.cli(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    locks.inspect("job").await.unwrap_err();
    drop(first);
    timeout(Duration::from_millis(300), second).await.unwrap_err();
}
