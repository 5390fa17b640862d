//! A new client of a quorum gives up at the connect timeout only if no majority has answered it.

use std::{sync::Arc, time::Duration};

use fencelock::{
    Client,
    store::Store,
    testing::{Fault, Operation},
};
use fencelock_quorum::QuorumStore;
use tokio::time::{Instant, sleep};

use super::distant::{Node, quorum, route};
use crate::support::{millis, secs};

const CONNECT_TIMEOUT: Duration = secs(2);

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
async fn wait_continues_if_a_majority_confirmed_the_maximum_ttl() {
    let (nodes, ..) = quorum();
    let stores = nodes.iter().map(|node| Arc::new(node.clone()) as Arc<dyn Store>);
    let store = QuorumStore::builder(stores).verify_max_ttl().build().unwrap();
    let client = Client::with_store(Arc::new(store));
    for node in &nodes {
        for _ in 0..10 {
            node.inject(Operation::Acquire, Fault::LostRequest);
        }
    }

    let start = Instant::now();
    let guard = client.mutex("job").lock().await.unwrap();

    assert!(guard.is_valid());
    assert!(start.elapsed() > CONNECT_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_the_connect_timeout_if_no_majority_answers() {
    for silent in [2, 3] {
        let (nodes, client, _) = quorum();
        set_fault(&nodes[..silent], Some(&Fault::LostRequest));

        let start = Instant::now();
        let error = client.mutex("job").lock().await.unwrap_err();

        assert!(error.is_no_quorum(), "{error}");
        assert!(start.elapsed() <= CONNECT_TIMEOUT + millis(100), "{silent} nodes are silent");
    }
}
