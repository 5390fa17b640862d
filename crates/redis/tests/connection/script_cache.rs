//! Tests new connections to a server that has cached all or some of the scripts.

use std::time::Duration;

use fencelock_core::{Inspection, Released};
use fencelock_redis::Dialect;
use fencelock_store::{Store, rt};
use fencelock_testkit::{Monitor, Proxy, RedisServer, Seen};
use futures_util::FutureExt as _;

use crate::support::{acquire, inspect, release, renew, soon, store_at, take, token};

fn script_calls(monitor: &Monitor) -> Vec<String> {
    monitor.take().iter().map(Seen::name).filter(|name| name.starts_with("EVAL")).collect()
}

#[tokio::test]
async fn new_connection_sends_no_cached_script_and_needs_no_script_command() {
    let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all -script").start();
    let monitor = server.monitor();
    for command in ["EVAL", "EVALSHA"] {
        let (store, holder) = (store_at(&server.url_as("app", "p"), Dialect::Native), token());
        let _ = take(&store, "k", holder).await;
        let _ = renew(&store, "k", holder).await.expect("a reply");
        let _ = inspect(&store, "k").await;
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert_eq!(script_calls(&monitor), [command; 4]);
    }
}

#[tokio::test]
async fn open_connection_follows_changes_to_script_permissions() {
    for dialect in [Dialect::Native, Dialect::Plain, Dialect::Redisson] {
        let server = RedisServer::builder().acl_user("app", "on >p ~* &* +@all").start();
        let store = store_at(&server.url_as("app", "p"), dialect);
        let _ = take(&store, "k", token()).await;
        for change in [
            "ACL SETUSER app -evalsha",
            "ACL SETUSER app +evalsha -eval",
            "ACL SETUSER app +eval",
            "SCRIPT FLUSH",
        ] {
            server.cli(&change.split(' ').collect::<Vec<_>>());
            // One request learns of the change while the other is in flight.
            let seen = tokio::join!(inspect(&store, "k"), inspect(&store, "k"));
            assert!(matches!(seen, (Inspection::Held(_), Inspection::Held(_))), "{change}");
        }
    }
}

#[tokio::test]
async fn cancelled_acquire_leaves_no_lock_when_only_the_release_script_is_cached() {
    for is_flushed_after_connecting in [false, true] {
        let server = RedisServer::start();
        let (proxy, other) = (Proxy::start(&server), store_at(&server.url(), Dialect::Native));
        let _ = release(&other, "other", token()).await.expect("a reply");
        if is_flushed_after_connecting {
            let _ = take(&other, "other", token()).await;
        }
        let store = store_at(&proxy.url(), Dialect::Native);
        let _ = store.connect(soon(&store)).await.expect("a connection");
        if is_flushed_after_connecting {
            server.cli(&["SCRIPT", "FLUSH"]);
            let _ = release(&other, "other", token()).await.expect("a reply");
        }

        let (monitor, holder, sent) = (server.monitor(), token(), proxy.requests());
        proxy.hold_requests();
        assert!(acquire(&store, "k", holder).now_or_never().is_none());
        let (released, ()) = tokio::join!(release(&store, "k", holder), async {
            while proxy.requests() < sent + 2 {
                rt::sleep(Duration::from_millis(1)).await;
            }
            proxy.release_requests();
        });
        let (calls, result) = match is_flushed_after_connecting {
            // The acquire fails with `NOSCRIPT` and must not be resent.
            true => (["EVALSHA", "EVALSHA"], Released::Expired),
            false => (["EVAL", "EVALSHA"], Released::Held),
        };
        assert_eq!(released.expect("a reply"), result);
        assert_eq!(script_calls(&monitor), calls);
        assert!(!matches!(inspect(&store, "k").await, Inspection::Held(_)));
    }
}
