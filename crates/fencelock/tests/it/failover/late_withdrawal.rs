//! Delivers the withdrawal of an unacknowledged grant after the same call has acquired the lock.

use fencelock::{Client, ErrorKind, Released, admin::Inspection, config::ClientBuilder};
use fencelock_testkit::{
    RedisServer, Replicated,
    proxy::{Fault, Message, Network, Protocol},
};

use crate::support::{LONG_TIMEOUT, secs, until};

/// The server does not remember released tokens in this dialect, so only the client protects the lock.
const DIALECT: &str = "redislock";

/// Returns a builder for a client that reaches `primary` through `network`, and needs one replica.
fn builder(network: &mut Network, primary: &RedisServer) -> ClientBuilder {
    let port = network.front(primary.port(), Protocol::Resp);
    let url = format!("redis://127.0.0.1:{port}?replicas=1&acknowledge_within=100ms");
    Client::builder(url).dialect(DIALECT)
}

/// Returns the message that withdraws a new client's first grant. The replica must be frozen.
async fn first_withdrawal(primary: &RedisServer) -> Message {
    let mut network = Network::healthy();
    let builder = builder(&mut network, primary);
    let client = builder.request_timeout(LONG_TIMEOUT).build().unwrap();

    let error = client.mutex("rehearsal").try_lock().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotAcknowledged, "{error}");

    let mut messages = network.messages().into_iter();
    messages.find(|message| message.label == "WAIT").expect("the client waits for the replica");
    messages.find(|message| message.label.starts_with("EVAL")).expect("a release follows")
}

#[tokio::test]
async fn holder_keeps_its_lock() {
    let service = Replicated::without_sentinels(1);
    let [primary, replica] = service.servers() else { panic!("expected two servers") };
    replica.freeze();

    let withdrawal = first_withdrawal(primary).await;

    let mut network = Network::failing_at(withdrawal.clone(), Fault::Late);
    let client = builder(&mut network, primary).connect_timeout(LONG_TIMEOUT).build().unwrap();
    let mutex = client.mutex("job").ttl(secs(600)).wait(LONG_TIMEOUT);

    let recovery = async {
        until("the withdrawal is held", || network.held() > 0).await;
        replica.resume();
    };
    let (guard, ()) = tokio::join!(mutex.lock(), recovery);
    let guard = guard.expect("the replica acknowledges a later grant");

    let monitor = primary.monitor();
    assert_eq!(network.deliver_next(), Some(withdrawal));
    let has_run = || monitor.take().iter().any(|seen| seen.name().starts_with("EVAL"));
    until("the server runs the withdrawal", has_run).await;

    let observer = Client::builder(primary.url()).dialect(DIALECT).request_timeout(LONG_TIMEOUT);
    let state = observer.build().unwrap().inspect("job").await.unwrap();
    assert!(matches!(state, Inspection::Held(_)), "the withdrawal freed the lock: {state:?}");
    assert_eq!(guard.release().await, Released::Held);
}
