//! A Redis set-up that cannot exclude is refused, and its safe neighbours still work.

use fencelock::{Client, Error, Released, config::dialects};
use fencelock_testkit::{RedisCluster, RedisServer, Replicated};

use crate::support::{secs, tolerant_builder};

/// A host name that leads to 127.0.0.1. The client does not resolve a name to judge it, so this one
/// stands for another host.
const OTHER_HOST: &str = "127.1";

fn client(url: &str) -> Client {
    tolerant_builder(url).build().unwrap()
}

fn set_eviction(server: &RedisServer, limit: &str, policy: &str) {
    server.cli(&["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy]);
}

fn evicting_server() -> RedisServer {
    let server = RedisServer::start();
    set_eviction(&server, "1gb", "volatile-lru");
    server
}

/// Uses the first primitive that the client's dialect has.
async fn use_once(client: &Client, name: &str) -> Result<(), Error> {
    let modes = client.capabilities().modes;
    if modes.exclusive {
        client.mutex(name).wait(secs(30)).run(|_| async {}).await
    } else if modes.permits {
        client.semaphore(name, 2).wait(secs(30)).run(|_| async {}).await
    } else {
        client.latch(name, 1).count_down().await.map(drop)
    }
}

#[track_caller]
fn assert_refused(result: Result<(), Error>, parts: &[&str]) {
    let error = result.expect_err(parts[0]);

    assert!(error.is_config(), "{error}");
    for part in parts {
        assert!(error.to_string().contains(part), "no {part:?} in {error}");
    }
}

#[track_caller]
fn assert_refused_for_eviction(result: Result<(), Error>) {
    assert_refused(result, &["volatile-lru", "noeviction", "danger_accept_eviction=true"]);
}

#[tokio::test]
async fn evicting_server_grants_nothing_in_any_dialect() {
    let server = evicting_server();

    for dialect in dialects() {
        let client =
            tolerant_builder(server.url()).dialect(dialect).key_prefix("app").build().unwrap();

        // The first request precedes the reply to `INFO`, and the second follows it.
        for _ in 0..2 {
            assert_refused_for_eviction(use_once(&client, dialect).await);
        }
    }
}

#[tokio::test]
async fn evicting_server_grants_no_shared_lock_or_set() {
    let server = evicting_server();
    let client = client(&server.url());

    assert_refused_for_eviction(client.rwlock("a").run_read(|_| async {}).await);
    assert_refused_for_eviction(client.semaphore("b", 2).run(|_| async {}).await);
    assert_refused_for_eviction(client.mutexes(["c", "d"]).try_lock().await.map(drop));
}

#[tokio::test]
async fn eviction_is_refused_in_every_topology() {
    let service = Replicated::start_with(0, 1, true, |server| server);
    let cluster = RedisCluster::start();

    for (url, servers) in [(service.url(), service.servers()), (cluster.url(), cluster.servers())] {
        for server in servers {
            set_eviction(server, "1gb", "volatile-lru");
        }

        assert_refused_for_eviction(use_once(&client(&url), "job").await);
    }
}

#[tokio::test]
async fn quorum_needs_a_majority_that_does_not_evict() {
    let servers = [evicting_server(), RedisServer::start(), RedisServer::start()];
    let quorum = || {
        let builder = Client::quorum_builder(servers.iter().map(RedisServer::url));
        let builder = builder.node_timeout(secs(10)).request_timeout(secs(30));
        builder.restart_guard(fencelock::config::RestartGuard::Off).build().unwrap()
    };
    use_once(&quorum(), "job").await.unwrap();

    set_eviction(&servers[1], "1gb", "volatile-lru");

    assert_refused_for_eviction(use_once(&quorum(), "job").await);
}

#[tokio::test]
async fn refused_first_request_leaves_no_lease() {
    let server = evicting_server();
    let client = client(&server.url());

    assert_refused_for_eviction(use_once(&client, "job").await);

    client.close().await;
    let accepting = self::client(&format!("{}?danger_accept_eviction=true", server.url()));
    assert!(accepting.mutex("job").try_lock().await.is_ok());
}

#[tokio::test]
async fn server_that_cannot_evict_or_hides_its_policy_is_used() {
    let server = RedisServer::start();

    for (limit, policy) in [("1gb", "noeviction"), ("0", "allkeys-lru")] {
        set_eviction(&server, limit, policy);
        use_once(&client(&server.url()), "job").await.unwrap();
    }

    set_eviction(&server, "1gb", "allkeys-lru");
    server.cli(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all", "-info"]);
    use_once(&client(&server.url_as("app", "secret")), "job").await.unwrap();
}

#[tokio::test]
async fn corrected_policy_needs_no_new_client() {
    let server = evicting_server();
    let client = client(&server.url());
    assert_refused_for_eviction(use_once(&client, "job").await);

    set_eviction(&server, "1gb", "noeviction");

    use_once(&client, "job").await.unwrap();
}

#[tokio::test]
async fn running_holder_keeps_its_lock_on_a_server_that_begins_to_evict() {
    let server = RedisServer::start();
    let client = client(&server.url());
    let guard = client.mutex("job").ttl(secs(600)).lock().await.unwrap();

    set_eviction(&server, "1gb", "volatile-lru");
    server.cli(&["CLIENT", "KILL", "TYPE", "normal"]);

    guard.renew(secs(600)).await.unwrap();
    assert!(client.is_locked("job").await.unwrap());
    assert_refused_for_eviction(use_once(&client, "other").await);
    assert_eq!(guard.release().await, Released::Held);
}

/// Takes a lock through a Sentinel at `sentinel_host`, which names a primary at `primary_host`.
async fn use_through_sentinel(sentinel_host: &str, primary_host: &str) -> Result<(), Error> {
    let primary = RedisServer::start();
    let sentinel = RedisServer::builder()
        .sentinel()
        .config("sentinel", "resolve-hostnames yes")
        .config("sentinel", "announce-hostnames yes")
        .config("sentinel", &format!("monitor main {primary_host} {} 1", primary.port()))
        .start();

    let url = format!("redis+sentinel://{sentinel_host}:{}/main", sentinel.port());
    use_once(&client(&url), "job").await
}

#[tokio::test]
async fn loopback_primary_of_a_sentinel_on_another_host_is_refused() {
    for primary_host in ["127.0.0.1", "localhost"] {
        let result = use_through_sentinel(OTHER_HOST, primary_host).await;

        assert_refused(result, &["loopback address", "sentinel monitor", "localhost"]);
    }
}

#[tokio::test]
async fn local_sentinel_or_primary_on_another_host_is_used() {
    for (sentinel_host, primary_host) in
        [("127.0.0.1", "127.0.0.1"), ("localhost", "127.0.0.1"), (OTHER_HOST, OTHER_HOST)]
    {
        use_through_sentinel(sentinel_host, primary_host).await.unwrap();
    }
}

#[test]
fn final_newline_of_a_url_selects_the_same_store() {
    let folder = tempfile::tempdir().unwrap();
    let file = format!("sqlite:{}/locks.db", folder.path().display());

    for url in [
        "redis://h",
        "redis://h/1?replicas=1",
        "redis+sentinel://a,b/main",
        "redis+cluster://a,b",
        "redis+unix:///run/redis.sock",
        "postgres://app@h/db",
        "postgres://app@h/db?schema=locks",
        "memory:",
        &file,
    ] {
        let ends: &[&str] = if url == file { &["\n", "\r\n"] } else { &["\n", "\r\n", " "] };

        for end in ends {
            let padded = client(&format!("{url}{end}"));
            assert_eq!(padded.store_display(), client(url).store_display(), "{end:?}");
        }
    }
}
