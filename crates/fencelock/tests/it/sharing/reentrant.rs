//! Tests re-entrant holds that expire while the server is frozen.

use std::time::Duration;

use fencelock::{Released, config::Renew};
use fencelock_testkit::RedisServer;

use crate::support::tolerant_builder;

const INNER_TTL: Duration = Duration::from_secs(3);

#[tokio::test]
async fn expired_inner_hold_does_not_outlast_the_last_release() {
    let server = RedisServer::start();
    let mut cases = Vec::new();
    for dialect in ["native", "redisson", "redisson-fenced"] {
        let client = tolerant_builder(server.url()).dialect(dialect).build().unwrap();
        for (renewal, is_inner_first) in
            [(Renew::Manual, true), (Renew::Manual, false), (Renew::Auto, true)]
        {
            let name = format!("{dialect}-{renewal:?}-{is_inner_first}");
            let lock = client.reentrant(name.as_str(), "job-7").ttl(Duration::from_secs(3600));
            let outer = lock.lock().await.unwrap();
            let inner = lock.ttl(INNER_TTL).renewal(renewal).lock().await.unwrap();
            cases.push((client.clone(), name, outer, inner, is_inner_first));
        }
    }
    server.freeze();
    tokio::time::sleep(INNER_TTL + Duration::from_millis(100)).await;
    server.resume();
    for (client, name, outer, inner, is_inner_first) in cases {
        let released = match is_inner_first {
            true => (inner.release().await, outer.release().await),
            false => {
                let outer = outer.release().await;
                (inner.release().await, outer)
            }
        };
        assert_eq!(released, (Released::Expired, Released::Held), "{name}");
        assert!(!client.is_locked(name.as_str()).await.unwrap(), "{name}");
    }
}
