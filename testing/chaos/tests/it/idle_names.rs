//! Shows what a clock step does to the fencing token of a name whose record has expired.

use std::time::Duration;

use fencelock::Client;
use fencelock_testkit::RedisServer;

const LONGER_THAN_RETENTION: Duration = Duration::from_secs(660);

#[tokio::test]
async fn backward_step_lowers_only_the_token_of_an_expired_record() {
    let server = RedisServer::builder().clock().start();
    // A client that saw a step would not be idle, so each grant uses a new one.
    let token = async |name: &str| {
        let builder = Client::builder(server.url()).request_timeout(Duration::from_secs(60));
        let guard = builder.build().expect("a client").mutex(name).lock().await.expect("a grant");
        let token = guard.fencing_token().expect("a fencing token");
        guard.release().await;
        token
    };
    let (idle, reused) = (token("idle").await, token("reused").await);
    server.clock().advance(LONGER_THAN_RETENTION);
    for key in ["fencelock:idle", "fencelock:reused"] {
        assert_eq!(server.cli(&["EXISTS", key]), redis::Value::Int(0));
    }
    let recent = token("reused").await;
    assert!(recent > reused);
    server.clock().step_back(2 * LONGER_THAN_RETENTION);
    assert!(token("reused").await > recent);
    assert!(token("idle").await < idle);
}
