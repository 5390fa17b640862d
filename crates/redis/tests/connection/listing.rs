//! Tests listing locks over a slow network.

use std::time::Duration;

use fencelock_core::ListRequest;
use fencelock_redis::Dialect;
use fencelock_store::Store;
use fencelock_testkit::{Proxy, RedisServer};

use crate::support::{soon, store_at, within};

#[tokio::test]
async fn page_ends_early_instead_of_timing_out_on_unrelated_keys() {
    let server = RedisServer::start();
    server.cli(&["EVAL", "for i = 1, 2000 do redis.call('SET', i, '') end", "0"]);
    let proxy = Proxy::start(&server);
    let store = store_at(&proxy.url(), Dialect::Native);
    let mut request = ListRequest::new("");
    request.limit = 10;
    let first = store.list(&request, soon(&store)).await.expect("the first page");
    request.cursor = first.answer.next;
    // A page of sixteen empty iterations would miss the deadline.
    proxy.delay_replies(Duration::from_secs(1));
    let page = store.list(&request, within(&store, 15_000)).await.expect("the second page").answer;
    assert!(page.locks.is_empty());
    assert!(page.next.is_some() && page.next != request.cursor);
}
