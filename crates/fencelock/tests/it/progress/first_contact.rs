//! When a new client gives up at the connect timeout, and when it keeps waiting for its store.

use std::{error::Error as _, pin::pin, time::Duration};

use fencelock::{
    Client,
    config::{ClientBuilder, QuorumBuilder, RestartGuard},
    store::StoreError,
    testing::{Fault, Operation},
};
use fencelock_testkit::{
    PgBouncer, Postgres, Process, RedisCluster, RedisServer, Replicated, eventually,
    port::ReservedPort,
};
use tokio::time::{Instant, sleep, timeout};

use super::distant::{Node, quorum, route};
use crate::support::{
    LONG_TIMEOUT, failure_of, millis, quorum_builder, quorum_servers, secs, until_async, within,
};

const CONNECT_TIMEOUT: Duration = secs(2);
/// How long a store that has seemed busy may refuse.
const RECOVERY: Duration = secs(30);

fn set_fault(nodes: &[Node], fault: Option<&Fault>) {
    for node in nodes {
        node.inject_all(fault.cloned());
    }
}

/// A new client needs a second round to agree on its first fencing token.
#[tokio::test(start_paused = true)]
async fn wait_continues_if_a_majority_granted_before_it_fell_silent() {
    let (nodes, client, _) = quorum();
    for node in &nodes {
        route(node).acquire_delay = millis(10);
    }

    let outage = async {
        sleep(millis(5)).await;
        set_fault(&nodes, Some(&Fault::LostRequest));

        sleep(CONNECT_TIMEOUT * 5).await;
        assert_eq!(nodes[0].calls(Operation::RaiseFence), 1);
        set_fault(&nodes, None);
    };
    let mutex = client.mutex("job");
    let (result, ()) = tokio::join!(mutex.lock(), outage);

    assert!(result.unwrap().is_valid());
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_the_connect_timeout_if_no_majority_answers() {
    for silent in [2, 3] {
        let (nodes, client, _) = quorum();
        set_fault(&nodes[..silent], Some(&Fault::LostRequest));

        let start = Instant::now();
        let error = within(client.mutex("job").lock()).await.unwrap_err();

        assert!(error.is_no_quorum(), "{error}");
        assert!(start.elapsed() <= CONNECT_TIMEOUT + millis(100), "{silent} nodes are silent");
    }
}

/// Checks that a wait without a limit ends, whether or not the client first reads the maximum TTL.
async fn assert_gives_up(builder: impl Fn() -> QuorumBuilder) {
    for builder in [builder().verify_max_ttl(), builder()] {
        let client = builder.connect_timeout(CONNECT_TIMEOUT).build().unwrap();

        let error = within(client.mutex("job").lock()).await.unwrap_err();

        assert!(error.is_no_quorum(), "{error}");
    }
}

/// These servers still answer reads, and releases of a lock that they do not have.
#[tokio::test]
async fn wait_ends_if_writes_have_always_been_refused() {
    let servers = quorum_servers(secs(60)).await;
    for server in &servers {
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    }

    assert_gives_up(|| quorum_builder(&servers)).await;
}

/// This dialect has no restart guard, so its stores report that without asking their servers.
#[tokio::test]
async fn wait_ends_if_the_servers_of_another_dialect_are_down() {
    let servers = [(); 3].map(|()| RedisServer::start());
    servers.iter().for_each(RedisServer::kill);

    assert_gives_up(|| quorum_builder(&servers).dialect("redisson")).await;
}

fn new_client(url: &str) -> ClientBuilder {
    Client::builder(url).connect_timeout(CONNECT_TIMEOUT)
}

/// Returns a client whose store has seemed busy, but has never served it.
async fn after_busy_store(builder: ClientBuilder) -> Client {
    let client = builder.build().unwrap();
    until_async("the store seems busy", async || {
        let error = failure_of(client.mutex("job").try_lock().await);
        let cause = error.source().and_then(|cause| cause.downcast_ref::<StoreError>());
        cause.is_some_and(StoreError::is_partial)
    })
    .await;
    client
}

/// Checks that a wait without a limit ends only after [`RECOVERY`], and that `words` explain why.
async fn assert_refused(client: &Client, words: &str) {
    assert!(time_to_refusal(client, words).await >= RECOVERY);
}

async fn assert_refused_promptly(client: &Client, words: &str) {
    assert!(time_to_refusal(client, words).await < RECOVERY / 2);
}

async fn time_to_refusal(client: &Client, words: &str) -> Duration {
    let start = Instant::now();
    let error = timeout(RECOVERY * 2, client.mutex("job").lock()).await.unwrap().unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains(words), "{error}");
    start.elapsed()
}

/// A cluster that is slow to answer would seem busy.
fn patient_client(url: &str) -> Client {
    new_client(url).request_timeout(LONG_TIMEOUT).build().unwrap()
}

/// Checks that a wait outlasts the connect timeout, and gets its lock after `recover`.
async fn assert_outlasts(mutex: fencelock::Mutex, recover: impl FnOnce()) {
    let mut lock = pin!(mutex.lock());
    let early = timeout(CONNECT_TIMEOUT * 2, &mut lock).await;
    assert!(early.is_err(), "the store has not recovered: {early:?}");

    recover();
    within(lock).await.unwrap().release().await;
}

fn demote(server: &RedisServer, primary: &ReservedPort) {
    server.cli(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
}

fn require_replicas(servers: &[RedisServer], count: &str) {
    for server in servers {
        server.cli(&["CONFIG", "SET", "min-replicas-to-write", count]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn wait_ends_on_a_replica_that_has_seemed_busy_needs_extended() {
    let (server, absent) = (RedisServer::builder().clock().start(), ReservedPort::random());
    // A restart guard makes a new server seem busy, as `LOADING` does.
    let guard = RestartGuard::Uptime(secs(600));
    let client = after_busy_store(new_client(&server.url()).restart_guard(guard)).await;

    server.clock().advance(secs(1_200));
    demote(&server, &absent);

    assert_refused(&client, "is a replica").await;
}

#[tokio::test]
async fn wait_ends_if_the_primary_of_sentinels_refuses_writes_after_a_denial() {
    let service = Replicated::start_with(0, 3, false, |builder| builder);
    let primary = &service.servers()[0];
    let client = new_client(&service.url()).build().unwrap();
    primary.cli(&["ACL", "SETUSER", "default", "resetkeys"]);
    // A denial counts as reaching the primary, but is no sign of a restart.
    until_async("the client is denied", async || {
        failure_of(client.mutex("job").try_lock().await).kind() == fencelock::ErrorKind::Denied
    })
    .await;

    primary.cli(&["ACL", "SETUSER", "default", "allkeys"]);
    require_replicas(service.servers(), "1");

    assert_refused_promptly(&client, "too few replicas").await;
}

/// Every failure of a cluster is partial once a node has supplied the slot map.
#[tokio::test]
async fn wait_ends_if_a_cluster_has_always_refused_writes() {
    let cluster = RedisCluster::builder().replicas(0).start();
    require_replicas(cluster.servers(), "1");

    assert_refused_promptly(&patient_client(&cluster.url()), "too few replicas").await;
}

/// Takes `servers` through the states of a restart: busy, without their replicas, and healthy.
async fn assert_outlasts_a_restart(client: Client, servers: &[RedisServer]) {
    until_async("the store seems busy", async || {
        failure_of(client.mutex("job").try_lock().await).to_string().contains("restarted")
    })
    .await;
    require_replicas(servers, "1");
    for server in servers {
        server.clock().advance(secs(86_400));
        server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);
    }

    let election = client.election("leader");
    let lead = election.lead("first", |_| async { std::ops::ControlFlow::Break(()) });
    let lock = assert_outlasts(client.mutex("job"), || require_replicas(servers, "0"));
    let (led, ()) = tokio::join!(lead, lock);
    led.unwrap();
}

#[tokio::test]
async fn new_client_outlasts_a_restart_of_redis() {
    let servers = [RedisServer::builder().clock().start()];
    let builder = new_client(&servers[0].url()).restart_guard(RestartGuard::Uptime(secs(600)));
    assert_outlasts_a_restart(builder.build().unwrap(), &servers).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn new_client_waits_for_the_replica_of_a_restarted_primary_needs_extended() {
    let (server, replica) = (RedisServer::builder().clock().start(), RedisServer::start());
    let url = format!("{}?replicas=1", server.url());
    let guard = RestartGuard::Uptime(secs(600));
    let builder = new_client(&url).restart_guard(guard).request_timeout(LONG_TIMEOUT);
    let client = after_busy_store(builder).await;
    server.clock().advance(secs(1_200));
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);

    let attach = || drop(replica.cli(&["REPLICAOF", "127.0.0.1", &server.port().to_string()]));
    assert_outlasts(client.mutex("job"), attach).await;
}

#[tokio::test]
async fn new_client_outlasts_a_restart_of_a_quorum() {
    let servers = [(); 3].map(|()| RedisServer::builder().clock().start());
    let builder = quorum_builder(&servers).connect_timeout(CONNECT_TIMEOUT);
    assert_outlasts_a_restart(builder.build().unwrap(), &servers).await;
}

#[tokio::test]
async fn served_client_outlasts_the_refusals_of_redis() {
    let (server, absent) = (RedisServer::start(), ReservedPort::random());
    let client = new_client(&server.url()).request_timeout(LONG_TIMEOUT).build().unwrap();
    client.mutex("first").run(|_| async {}).await.unwrap();

    demote(&server, &absent);

    assert_outlasts(client.mutex("job"), || drop(server.cli(&["REPLICAOF", "NO", "ONE"]))).await;
}

/// Creates the role `app` without any connection to spare, and returns its URL.
fn crowded_role(server: &Postgres) -> String {
    server.sql("CREATE ROLE app LOGIN CONNECTION LIMIT 0; GRANT ALL ON SCHEMA public TO app");
    format!("{}?user=app", server.url())
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn wait_ends_on_a_standby_that_has_seemed_busy_needs_extended_needs_postgres() {
    let (primary, down) = (Postgres::start(), ReservedPort::random());
    crowded_role(&primary);
    let standby = primary.standby("second");
    let url = |hosts: String| format!("postgres://app@{hosts}/postgres");
    let one = url(format!("127.0.0.1:{}", standby.port()));
    let several = url(format!("127.0.0.1:{},127.0.0.1:{}", down.port(), standby.port()));
    let one = after_busy_store(new_client(&one)).await;
    let several = after_busy_store(new_client(&several)).await;

    primary.sql("ALTER ROLE app CONNECTION LIMIT -1");

    tokio::join!(assert_refused(&one, "read-only"), assert_refused(&several, "accepts writes"));
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn error_names_the_refusal_that_follows_a_full_server_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let url = crowded_role(&server);
    server.sql("ALTER ROLE app SET default_transaction_read_only = on");
    let client = after_busy_store(new_client(&url)).await;

    // The last spell begins after the time for a recovery, so its first refusal ends the wait.
    let spells = async {
        for (limit, length) in [(-1, secs(20)), (0, secs(14))] {
            server.sql(&format!("ALTER ROLE app CONNECTION LIMIT {limit}"));
            sleep(length).await;
        }
        server.sql("ALTER ROLE app CONNECTION LIMIT -1");
    };
    tokio::join!(assert_refused(&client, "read-only"), spells);
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn wait_ends_for_a_read_only_role_after_a_timeout_needs_extended_needs_pgbouncer() {
    let server = Postgres::start();
    server.sql("ALTER ROLE postgres SET default_transaction_read_only = on");
    let pooler = PgBouncer::start_with(&server, &["default_pool_size = 1"]);
    let mut psql = std::process::Command::new(server.psql().get_program());
    psql.args(["-X", "-d", &pooler.url(), "-c", "SELECT pg_sleep(600)"]);
    let _application = Process::spawn(psql);
    let sleepers = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    eventually(LONG_TIMEOUT, "the pool is full", || {
        server.sql(&format!("SELECT count(*) {sleepers}")) == "1"
    });
    // The login succeeds, and the check for a read-only session times out.
    let client = after_busy_store(new_client(&pooler.url())).await;

    server.sql(&format!("SELECT pg_cancel_backend(pid) {sleepers}"));

    assert_refused(&client, "read-only").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn explicit_wait_outlasts_refusals_after_a_full_server_needs_extended_needs_postgres() {
    let server = Postgres::start();
    let client = after_busy_store(new_client(&crowded_role(&server))).await;

    server.sql("ALTER ROLE app SET default_transaction_read_only = on");
    server.sql("ALTER ROLE app CONNECTION LIMIT -1");

    let mutex = client.mutex("job").wait(LONG_TIMEOUT);
    assert_outlasts(mutex, || drop(server.sql("ALTER ROLE app RESET ALL"))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn new_client_outlasts_a_full_primary_beside_a_standby_needs_extended_needs_postgres() {
    let primary = Postgres::start();
    primary.sql("CREATE ROLE app LOGIN; GRANT ALL ON SCHEMA public TO app");
    let standby = primary.standby("second");
    // The standby must not learn of the limit.
    standby.sql("SELECT pg_wal_replay_pause()");
    eventually(LONG_TIMEOUT, "the replay pauses", || {
        standby.sql("SELECT pg_get_wal_replay_pause_state()") == "paused"
    });
    primary.sql("ALTER ROLE app CONNECTION LIMIT 0");
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", standby.port(), primary.port());
    let client = after_busy_store(new_client(&format!("postgres://app@{hosts}/postgres"))).await;

    let make_room = || drop(primary.sql("ALTER ROLE app CONNECTION LIMIT -1"));
    assert_outlasts(client.mutex("job"), make_room).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn served_client_outlasts_a_failover_needs_extended_needs_postgres() {
    let primary = Postgres::start();
    let standby = primary.standby("second");
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", primary.port(), standby.port());
    let url = format!("postgres://postgres@{hosts}/postgres");
    let client = new_client(&url).request_timeout(LONG_TIMEOUT).build().unwrap();
    client.mutex("first").wait(LONG_TIMEOUT).run(|_| async {}).await.unwrap();

    primary.kill();

    assert_outlasts(client.mutex("job"), || standby.promote()).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn wait_ends_on_a_quorum_of_replicas_that_has_seemed_busy_needs_extended() {
    let servers = [(); 3].map(|()| RedisServer::builder().clock().start());
    let client = quorum_builder(&servers).connect_timeout(CONNECT_TIMEOUT).build().unwrap();
    // Servers that were never initialised are in quarantine.
    let error = failure_of(client.mutex("job").try_lock().await);
    assert!(error.to_string().contains("restarted"), "{error}");

    let absent = ReservedPort::random();
    for server in &servers {
        server.clock().advance(secs(86_400));
        demote(server, &absent);
    }

    let error = timeout(RECOVERY * 2, client.mutex("job").lock()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("replica"), "{error}");
}

#[tokio::test]
#[ignore = "slow"]
async fn new_candidate_gives_up_if_a_cluster_has_always_refused_writes_needs_extended() {
    let cluster = RedisCluster::builder().replicas(0).start();
    require_replicas(cluster.servers(), "1");
    let election = patient_client(&cluster.url()).election("job");

    let lead = election.lead("first", |_| async { std::ops::ControlFlow::Break(()) });

    let error = within(lead).await.unwrap_err();
    assert!(error.to_string().contains("too few replicas"), "{error}");
}
