//! Tests the cost of, and the recovery from, an address that leads to a replica.

use std::time::{Duration, Instant};

use fencelock_core::{InspectRequest, ListRequest, Renewed};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::{Outcome, Store, StoreErrorKind};
use fencelock_testkit::{RedisServer, Replicated, port::ReservedPort};

use crate::support::{
    DIALECTS, acquire, connections, error_chain, name, query, release, renew, soon, store_at, take,
    token,
};

/// Starts a replica whose primary never answers.
fn replica(primary: &ReservedPort) -> RedisServer {
    let server = RedisServer::builder().acl_user("blind", "on >p ~* &* +@all -info");
    server.config("replicaof", &format!("127.0.0.1 {}", primary.port())).start()
}

/// Returns how many connections and commands the server has received.
fn load(server: &RedisServer) -> [u64; 2] {
    let info: String = query(server, &["INFO", "stats"]);
    ["total_connections_received:", "total_commands_processed:"].map(|name| {
        let count = info.lines().find_map(|line| line.strip_prefix(name));
        count.and_then(|count| count.trim().parse().ok()).expect("a count")
    })
}

async fn assert_refused(store: &RedisStore) {
    let error = acquire(store, "k", token()).await.expect_err("a replica");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(error.to_string().contains("is a replica of"), "{error}");
}

#[tokio::test]
async fn retries_share_few_connections_until_the_promotion() {
    let primary = ReservedPort::random();
    let server = replica(&primary);
    // Connections follow at 0, 0.5, 1 and 2 s at the earliest, and calls at least 200 ms apart once
    // the backoff has grown.
    let retry = async |url: String| {
        let (store, start) = (store_at(&url, Dialect::Plain), Instant::now());
        while start.elapsed() < Duration::from_secs(3) {
            assert_refused(&store).await;
        }
        store
    };
    let before = load(&server);
    let stores = tokio::join!(retry(server.url()), retry(server.url_as("blind", "p")));
    let after = load(&server);
    let (connections, commands) = (after[0] - before[0], after[1] - before[1]);
    assert!(connections <= 2 * 5 + 1, "{connections} connections");
    assert!(commands <= 2 * (5 * 5 + 22) + 5, "{commands} commands");
    server.cli(&["REPLICAOF", "NO", "ONE"]);
    let _ = take(&stores.0, "a", token()).await;
    let _ = take(&stores.1, "b", token()).await;
}

/// A symbolic link to a Unix socket stands in for a virtual address.
#[tokio::test]
async fn repointed_address_is_followed_at_once_by_renewals_and_soon_by_acquires() {
    let (gone, new, holder) = (ReservedPort::random(), RedisServer::start(), token());
    let (old, folder) = (replica(&gone), tempfile::tempdir().expect("a folder"));
    let _ = take(&store_at(&new.url(), Dialect::Native), "held", holder).await;
    let address = folder.path().join("s");
    std::os::unix::fs::symlink(old.unix_socket(), &address).expect("a link");
    let url = format!("redis+unix://{}", address.display());
    let [holding, waiting] = [(); 2].map(|()| store_at(&url, Dialect::Native));
    assert_refused(&holding).await;
    assert_refused(&waiting).await;
    std::fs::remove_file(&address).expect("the link exists");
    std::os::unix::fs::symlink(new.unix_socket(), &address).expect("a link");
    let renewed = renew(&holding, "held", holder).await.expect("the new primary");
    assert!(matches!(renewed, Renewed::Extended { .. }), "{renewed:?}");
    let mut failures = 0;
    while let Err(error) = acquire(&waiting, "k", token()).await {
        failures += 1;
        assert!(failures < 12, "{error}");
    }
}

/// The URL leads to a replica that has a copy of a held lock.
#[tokio::test]
async fn every_operation_on_a_replica_fails() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("two servers") };
    for dialect in DIALECTS {
        let (at, holder) = (dialect.name(), token());
        let _ = take(&store_at(&primary.url(), dialect), at, holder).await;
        primary.await_replication(1);
        // Each operation uses a new store, so that none learns the role from an earlier one.
        let store = || store_at(&replica.url(), dialect);
        let busy = acquire(&store(), at, token()).await.expect_err("an acquire");
        let free = acquire(&store(), "free", token()).await.expect_err("an acquire that writes");
        let renewed = renew(&store(), at, holder).await.expect_err("a renewal");
        let released = release(&store(), at, holder).await.expect_err("a release");
        let reader = store();
        let seen = reader.inspect(&InspectRequest::new(name(at)), soon(&reader)).await;
        let reader = store();
        let listed = reader.list(&ListRequest::new(""), soon(&reader)).await;
        let reader = store();
        let connected = reader.connect(soon(&reader)).await;
        let errors = [
            busy,
            free,
            renewed,
            released,
            seen.expect_err("an inspection"),
            listed.expect_err("a listing"),
            connected.expect_err("a connection"),
        ];
        for error in errors {
            let kind = (error.kind(), error.outcome());
            assert_eq!(
                kind,
                (StoreErrorKind::Unavailable, Outcome::NotDone),
                "{}",
                error_chain(&error)
            );
            assert!(error.to_string().contains("replica"), "{error}");
        }
    }
}

#[tokio::test]
async fn reconnecting_to_a_replica_backs_off() {
    let service = Replicated::without_sentinels(1);
    let replica = &service.servers()[1];
    let store = store_at(&replica.url(), Dialect::Native);
    let before = connections(replica);
    let end = Instant::now() + Duration::from_millis(1_500);
    while Instant::now() < end {
        let _ = acquire(&store, "k", token()).await.expect_err("a replica");
    }
    let made = connections(replica) - before;
    assert!(made < 40, "{made} connections in a second and a half");
}
