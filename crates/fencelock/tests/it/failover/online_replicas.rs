//! By default, a grant is returned only after the primary's online replicas have it.

use std::time::{Duration, Instant};

use fencelock::{
    Client, Error, ErrorKind, Guard, Mutex, Released,
    config::{ClientBuilder, dialects},
};
use fencelock_testkit::{Proxy, RedisCluster, RedisServer, RedisServerBuilder, eventually};
use redis::Value;
use tokio::{task::JoinHandle, time::sleep};

use crate::support::{
    LONG_TIMEOUT, failure_of, is_free, millis, secs, take, tolerant_builder, until, until_async,
    until_connected, waiting, within,
};

const LAG: Duration = millis(200);
/// After this long, one replica's answer is enough.
const DEFAULT_TIMEOUT: Duration = millis(400);
/// No renewal is due during a test.
const TTL: Duration = secs(600);
const KEY: &str = "fencelock:job";

/// A replica whose link to its primary can be delayed or silenced.
struct Replica {
    server: RedisServer,
    link: Proxy,
}

impl Replica {
    /// Starts a replica, and returns once `primary` has `count` online ones.
    fn join(primary: &RedisServer, count: usize) -> Self {
        let link = Proxy::before_stream(primary.port());
        let address = format!("127.0.0.1 {}", link.port());
        let server = RedisServer::builder().config("replicaof", &address).start();

        primary.await_online_replicas(count);
        Self { server, link }
    }

    fn silence(&self) {
        self.link.hold_replies();
    }

    fn has_same(&self, primary: &RedisServer, key: &str) -> bool {
        self.server.cli(&["DUMP", key]) == primary.cli(&["DUMP", key])
    }
}

fn primary_builder() -> RedisServerBuilder {
    RedisServer::builder().config("repl-diskless-sync-delay", "0")
}

fn pair() -> (RedisServer, Replica) {
    let primary = primary_builder().start();
    let replica = Replica::join(&primary, 1);
    (primary, replica)
}

fn client(url: impl AsRef<str>) -> Client {
    tolerant_builder(url).build().unwrap()
}

/// Returns a builder whose tries soon stop asking beside a silent replica.
fn impatient(url: impl AsRef<str>) -> ClientBuilder {
    tolerant_builder(url).connect_timeout(millis(100))
}

/// Returns a URL whose grants outlast any delay of a busy machine.
fn patient(primary: &RedisServer) -> String {
    format!("{}?acknowledge_within=10s", primary.url())
}

fn job(client: &Client) -> Mutex {
    client.mutex("job").ttl(TTL)
}

fn start_waiting(mutex: Mutex) -> JoinHandle<Result<Guard, Error>> {
    tokio::spawn(async move { mutex.lock().await })
}

fn time_left(server: &RedisServer) -> Duration {
    millis(redis::from_redis_value(server.cli(&["PTTL", KEY])).unwrap())
}

fn calls_of(server: &RedisServer, command: &str) -> u64 {
    let stats: String = redis::from_redis_value(server.cli(&["INFO", "commandstats"])).unwrap();
    let prefix = format!("cmdstat_{command}:calls=");
    let line = stats.lines().find_map(|line| line.strip_prefix(&prefix));
    line.map_or(0, |line| line.split(',').next().unwrap().parse().unwrap())
}

#[track_caller]
fn assert_unconfirmed(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");
    assert!(error.is_unavailable());
    assert!(!error.is_busy());
}

#[tokio::test]
async fn grant_waits_for_a_lagging_replica_beside_a_prompt_one_that_cannot_be_promoted() {
    let (primary, lagging) = pair();
    let prompt = Replica::join(&primary, 2);
    prompt.server.cli(&["CONFIG", "SET", "replica-priority", "0"]);
    lagging.link.delay_replies(LAG);
    let (client, patient) = (client(primary.url()), client(patient(&primary)));

    // The first grant is confirmed on its own connection, and the others on a separate one.
    for name in ["first", "second", "third"] {
        let start = Instant::now();
        let _guard = take(client.mutex(name).ttl(TTL)).await;
        let has_timed_out = start.elapsed() >= DEFAULT_TIMEOUT;

        let has_grant = lagging.has_same(&primary, &format!("fencelock:{name}"));
        assert!(has_grant || has_timed_out, "{name}");
    }

    // A busy machine can exceed the default timeout, but not this client's.
    let _guard = take(job(&patient)).await;
    assert!(lagging.has_same(&primary, KEY));
}

#[tokio::test]
async fn silent_replica_beside_a_working_one_delays_even_a_short_wait() {
    let (primary, silent) = pair();
    let working = Replica::join(&primary, 2);
    let client = client(format!("{}?acknowledge_within=4s", primary.url()));
    take(job(&client)).await.release().await;
    silent.silence();

    let start = Instant::now();
    let _guard = job(&client).wait(secs(2)).lock().await.unwrap();

    assert!(start.elapsed() >= secs(4));
    assert!(working.has_same(&primary, KEY));
}

#[tokio::test]
async fn silent_replica_beside_a_working_one_does_not_fail_the_extension_of_a_claim() {
    let (primary, silent) = pair();
    let _working = Replica::join(&primary, 2);
    let holder = client(format!("{}?replicas=0", primary.url()));
    let waiter = client(format!("{}?acknowledge_within=3s", primary.url()));
    let held = take(job(&holder)).await;
    silent.silence();

    // The claim is confirmed within the wait, and its extension only afterwards.
    let waiting_call = start_waiting(job(&waiter).claim(secs(60)).wait(secs(5)));
    until_async("the waiter has queued", async || waiting(&holder, "job").await == 1).await;
    held.release().await;

    let _guard = within(waiting_call).await.unwrap().unwrap();
}

#[tokio::test]
async fn short_wait_makes_one_attempt_beside_a_silent_replica() {
    let (primary, replica) = pair();
    let client = client(format!("{}?acknowledge_within=3s", primary.url()));
    take(job(&client)).await.release().await;
    replica.silence();
    let earlier_waits = calls_of(&primary, "wait");

    let error = job(&client).wait(secs(2)).lock().await.unwrap_err();

    assert_unconfirmed(&error);
    assert_eq!(calls_of(&primary, "wait"), earlier_waits + 1);
}

#[tokio::test]
async fn every_dialect_waits_for_the_replica() {
    let (primary, replica) = pair();
    replica.silence();

    for dialect in dialects() {
        let url = format!("{}?acknowledge_within=20ms", primary.url());
        let client = impatient(url).dialect(dialect).key_prefix(dialect).build().unwrap();
        let modes = client.capabilities().modes;

        let error = if modes.exclusive {
            failure_of(client.mutex("job").try_lock().await)
        } else if modes.permits {
            failure_of(client.semaphore("job", 2).try_acquire().await)
        } else {
            // Unlike a try, this call would have only the short connect timeout for its first reply.
            until_connected(&client).await;
            client.latch("job", 2).wait_limit(secs(2)).count_down().await.unwrap_err()
        };

        assert_unconfirmed(&error);
    }
}

#[tokio::test]
async fn shared_locks_and_sets_wait_for_the_replica() {
    let (primary, replica) = pair();
    replica.silence();
    let client = impatient(format!("{}?acknowledge_within=20ms", primary.url())).build().unwrap();

    assert_unconfirmed(&failure_of(client.rwlock("a").try_read().await));
    assert_unconfirmed(&failure_of(client.semaphore("b", 2).try_acquire().await));
    assert_unconfirmed(&failure_of(client.mutexes(["c", "d"]).try_lock().await));
}

#[tokio::test]
async fn unconfirmed_grant_is_withdrawn() {
    let (primary, replica) = pair();
    replica.silence();
    let client = impatient(primary.url()).build().unwrap();

    let error = failure_of(job(&client).try_lock().await);

    assert_unconfirmed(&error);
    assert!(is_free(&client, "job").await);
}

#[tokio::test]
async fn hand_off_and_the_extension_of_its_claim_are_on_the_replica() {
    let (primary, replica) = pair();
    let (holder, waiter) = (client(patient(&primary)), client(patient(&primary)));
    replica.link.delay_replies(LAG);

    for claim in [TTL, secs(30)] {
        let held = take(job(&holder)).await;
        let waiting_call = start_waiting(job(&waiter).claim(claim));
        until_async("the waiter has queued", async || waiting(&holder, "job").await == 1).await;

        held.release().await;
        let guard = within(waiting_call).await.unwrap().unwrap();

        if claim == TTL {
            assert!(replica.has_same(&primary, KEY));
        } else {
            // The keeper may have renewed the lease again, so the records can differ slightly.
            assert!(time_left(&replica.server) > time_left(&primary) - TTL / 2);
        }
        guard.release().await;
    }
}

#[tokio::test]
async fn renewal_by_the_keeper_does_not_stand_for_the_extension_of_a_claim() {
    let (primary, replica) = pair();
    let proxy = Proxy::start(&primary);
    let holder = client(format!("{}?replicas=0", primary.url()));
    let waiter = client(proxy.url());
    let held = take(job(&holder)).await;
    let waiting_call = start_waiting(job(&waiter).claim(secs(30)));
    until_async("the waiter has queued", async || waiting(&holder, "job").await == 1).await;

    // The replica confirms the claim, and falls silent before the waiter hears of that.
    proxy.target_commands(&["WAIT"]);
    proxy.hold_replies();
    held.release().await;
    until("the claim is confirmed", || proxy.held_replies() > 0).await;
    replica.silence();
    proxy.release_replies();

    sleep(secs(3)).await;
    assert!(!waiting_call.is_finished());

    replica.link.release_replies();
    let _guard = within(waiting_call).await.unwrap().unwrap();
}

#[tokio::test]
async fn adoption_outlasts_a_silent_replica() {
    let (primary, replica) = pair();
    let ticket = take(job(&client(patient(&primary)))).await.detach().await.unwrap();
    let adopter = Client::builder(primary.url()).request_timeout(secs(2)).build().unwrap();
    replica.silence();

    let adoption = tokio::spawn(async move { adopter.adopt(ticket).await });
    sleep(secs(4)).await;
    assert!(!adoption.is_finished());

    replica.link.release_replies();
    let guard = within(adoption).await.unwrap().unwrap();
    assert!(guard.is_owned().await.unwrap());
}

#[tokio::test]
async fn sleeping_waiter_notices_a_new_replica() {
    let primary = primary_builder().start();
    let (holder, waiter) = (client(patient(&primary)), client(patient(&primary)));
    let held = take(job(&holder)).await;
    let waiting_call = start_waiting(job(&waiter).claim(TTL));
    until_async("the waiter has queued", async || waiting(&holder, "job").await == 1).await;

    let replica = Replica::join(&primary, 1);
    // The second count of the waiter's connection follows the reply to the first.
    let before = calls_of(&primary, "info");
    let mut own_calls = 0;
    until_async("the waiter has counted twice", async || {
        own_calls += 1;
        calls_of(&primary, "info") >= before + own_calls + 2
    })
    .await;

    replica.link.delay_replies(LAG);
    held.release().await;
    let _guard = within(waiting_call).await.unwrap().unwrap();

    assert!(replica.has_same(&primary, KEY));
}

#[tokio::test]
async fn first_grant_of_an_idle_client_waits_for_a_new_replica() {
    let primary = primary_builder().start();
    let client = impatient(primary.url()).build().unwrap();
    take(job(&client)).await.release().await;

    let replica = Replica::join(&primary, 1);
    replica.silence();
    sleep(secs(4)).await;

    assert_unconfirmed(&failure_of(job(&client).try_lock().await));
}

#[tokio::test]
async fn holder_renews_and_releases_beside_a_silent_replica() {
    let (primary, replica) = pair();
    let guard = take(job(&client(patient(&primary)))).await;
    replica.silence();

    guard.renew(TTL).await.unwrap();
    assert!(guard.is_owned().await.unwrap());
    assert_eq!(guard.release().await, Released::Held);
}

#[tokio::test]
async fn new_client_without_a_wait_limit_outlasts_a_silent_replica() {
    let (primary, replica) = pair();
    replica.silence();
    let builder = Client::builder(primary.url()).request_timeout(LONG_TIMEOUT);
    let client = builder.connect_timeout(secs(2)).build().unwrap();

    let waiting_call = start_waiting(job(&client));
    sleep(secs(4)).await;
    assert!(!waiting_call.is_finished());

    replica.link.release_replies();
    let _guard = within(waiting_call).await.unwrap().unwrap();
}

#[tokio::test]
async fn wait_that_has_lost_its_grant_does_not_end_as_busy() {
    let (primary, replica) = pair();
    replica.silence();
    let rival = client(format!("{}?replicas=0", primary.url()));
    let client = client(primary.url());
    let earlier_waits = calls_of(&primary, "wait");

    let waiting_call = start_waiting(job(&client).wait(secs(4)));
    until_async("the grant waits", async || calls_of(&primary, "wait") > earlier_waits).await;
    let _held = within(job(&rival).lock()).await.unwrap();

    assert_unconfirmed(&within(waiting_call).await.unwrap().unwrap_err());
}

#[tokio::test]
async fn primary_grants_alone_as_soon_as_its_replica_has_stopped() {
    let (primary, replica) = pair();
    let client = client(primary.url());
    within(job(&client).lock()).await.unwrap().release().await;

    primary.cli(&["CLIENT", "KILL", "TYPE", "replica"]);
    drop(replica);
    eventually(LONG_TIMEOUT, "the replica is gone", || {
        format!("{:?}", primary.cli(&["INFO", "replication"])).contains("connected_slaves:0")
    });

    let _guard = job(&client).try_lock().await.unwrap();
}

#[tokio::test]
async fn lone_server_gets_no_wait_and_no_second_connection() {
    let server = RedisServer::start();
    let proxy = Proxy::start(&server);
    let client = client(proxy.url());

    for _ in 0..3 {
        take(job(&client)).await.release().await;
    }

    assert_eq!(calls_of(&server, "wait"), 0);
    assert_eq!(proxy.connections(), 1);
}

#[tokio::test]
async fn primary_grants_alone_if_it_lacks_wait_or_denies_info() {
    let primary = primary_builder().config("rename-command", "WAIT \"\"").start();
    let replica = primary_builder().config("replicaof", &format!("127.0.0.1 {}", primary.port()));
    let replica = replica.start();
    // `await_online_replicas` would need the missing command.
    eventually(LONG_TIMEOUT, "the replica has confirmed a write", || {
        primary.cli(&["SET", "first", "write"]);
        let info = format!("{:?}", primary.cli(&["INFO", "replication"]));
        info.contains("state=online") && !info.contains(",offset=0,")
    });
    replica.freeze();

    let without_wait = client(primary.url());
    for _ in 0..2 {
        take(job(&without_wait)).await.release().await;
    }

    let (primary, replica) = pair();
    replica.silence();
    primary.cli(&["ACL", "SETUSER", "default", "-info"]);

    take(job(&client(primary.url()))).await.release().await;
}

#[tokio::test]
async fn user_who_may_not_confirm_is_refused_until_allowed_or_opted_out() {
    let (primary, _replica) = pair();
    let client = client(patient(&primary));
    let opted_out = self::client(format!("{}?replicas=0", primary.url()));

    for command in ["wait", "pexpireat"] {
        primary.cli(&["ACL", "SETUSER", "default", &format!("-{command}")]);
        let error = within(job(&client).lock()).await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        assert!(error.to_string().contains("+wait +pexpiretime +pexpireat"), "{error}");
        assert!(error.to_string().contains("replicas=0"), "{error}");
        take(job(&opted_out)).await.release().await;

        primary.cli(&["ACL", "SETUSER", "default", &format!("+{command}")]);
        take(job(&client)).await.release().await;
    }
}

#[tokio::test]
async fn grant_is_confirmed_after_the_script_cache_is_flushed() {
    let (primary, replica) = pair();
    let client = client(patient(&primary));
    for _ in 0..2 {
        take(job(&client)).await.release().await;
    }
    primary.await_replication(1);

    // The confirming write must be sent again, and so comes after its `WAIT`.
    replica.link.delay_replies(LAG);
    primary.cli(&["SCRIPT", "FLUSH"]);
    let _guard = take(job(&client)).await;

    assert!(replica.has_same(&primary, KEY));
}

#[tokio::test]
#[ignore = "needs WAITAOF"]
async fn waiting_for_the_disk_does_not_replace_waiting_for_replicas_needs_waitaof() {
    let primary = primary_builder().config("appendonly", "yes").config("appendfsync", "always");
    let primary = primary.start();
    let replica = Replica::join(&primary, 1);
    replica.link.delay_replies(LAG);

    let _guard = take(job(&client(format!("{}&fsync=yes", patient(&primary))))).await;

    assert!(replica.has_same(&primary, KEY));
}

/// Returns a name that the cluster's server `index` holds.
fn name_on(cluster: &RedisCluster, index: usize) -> String {
    let is_there = |name: &String| {
        let slot = cluster.slot(format!("fencelock:{name}").as_bytes());
        cluster.primary(slot) == index
    };
    (0..).map(|number| format!("job{number}")).find(is_there).unwrap()
}

#[tokio::test]
async fn cluster_waits_for_the_replicas_of_the_granting_node() {
    let cluster = RedisCluster::builder().replicas(1).node_timeout(secs(60));
    let cluster = cluster.config("repl-diskless-sync-delay", "0").start();
    let [.., replica] = cluster.servers() else { panic!("several servers") };
    let (replicated, lone) = (name_on(&cluster, 0), name_on(&cluster, 1));
    let client = impatient(cluster.url()).build().unwrap();
    until_connected(&client).await;
    within(client.mutex(&replicated).lock()).await.unwrap().release().await;

    replica.freeze();

    assert_unconfirmed(&failure_of(client.mutex(&replicated).try_lock().await));
    take(client.mutex(&lone)).await.release().await;

    let opted_out = self::client(format!("{}?replicas=0", cluster.url()));
    take(opted_out.mutex(&replicated)).await.release().await;

    for server in &cluster.servers()[..3] {
        let user = ["ACL", "SETUSER", "app", "on", ">pw", "~*", "&*", "+@all", "-@dangerous"];
        assert_eq!(server.cli(&user), Value::Okay);
    }
    let without_info = self::client(cluster.url().replace("://", "://app:pw@"));
    take(without_info.mutex(&replicated)).await.release().await;

    replica.resume();
    let _guard = within(client.mutex(&replicated).lock()).await.unwrap();
}
