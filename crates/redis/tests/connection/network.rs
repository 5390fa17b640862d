//! Tests connections that the network drops without closing them.

use std::{sync::Arc, time::Duration};

use fencelock_core::Released;
use fencelock_redis::Dialect;
use fencelock_store::{Store, rt};
use fencelock_testkit::{Proxy, RedisServer};

use crate::support::{DIALECTS, Subscriber, release, soon, store_at, take, token};

#[tokio::test]
async fn dropped_idle_connection_is_replaced_before_the_request_is_sent() {
    let server = RedisServer::start();
    for dialect in DIALECTS {
        let (proxy, holder) = (Proxy::before(&server), token());
        let store = store_at(&format!("{}?health_check_interval=20ms", proxy.url()), dialect);
        let _ = take(&store, "k", holder).await;
        rt::sleep(Duration::from_millis(50)).await;
        proxy.aim(&["HELLO", "EVAL", "EVALSHA"]);
        proxy.swallow_next_replies(1);
        assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
        assert!(proxy.connections() > 1);
    }
}

#[tokio::test]
async fn black_holed_subscription_is_reported_without_a_request() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let sink = Arc::new(Subscriber::default());
    let _subscription = store.listen(sink.clone(), soon(&store)).await.expect("subscribed");
    proxy.blackhole();
    sink.until("the subscription breaks", |sink| sink.breaks() == 1).await;
}

#[tokio::test]
async fn slow_idle_connection_is_kept_if_new_ones_are_refused() {
    let server = RedisServer::start();
    let (proxy, holder) = (Proxy::before(&server), token());
    let store = store_at(&format!("{}?health_check_interval=20ms", proxy.url()), Dialect::Native);
    let _ = take(&store, "k", holder).await;
    rt::sleep(Duration::from_millis(50)).await;
    proxy.refuse();
    proxy.delay_replies(Duration::from_millis(400));
    assert_eq!(release(&store, "k", holder).await.expect("a reply"), Released::Held);
}
