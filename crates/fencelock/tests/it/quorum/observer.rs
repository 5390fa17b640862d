//! Tests that an observer reports only terms that a majority confirms. The tests write the
//! intermediate states of a ballot directly to the nodes.

use std::time::Duration;

use fencelock::{
    Client, ErrorKind, FencingToken, LockName,
    config::Ttl,
    election::Observed,
    store::{
        Store,
        core::{AcquireRequest, Moment, RaiseFenceRequest, ReleaseRequest},
        rt,
    },
    token::Token,
};
use fencelock_redis::RedisStore;
use fencelock_testkit::RedisServer;

use crate::support::{TIMEOUT, quorum_builder, quorum_servers};

const TTL: Duration = Duration::from_secs(60);

struct Nodes {
    servers: [RedisServer; 3],
    stores: [RedisStore; 3],
    observer: Client,
}

fn name() -> LockName {
    LockName::new("job").unwrap()
}

fn by() -> Moment {
    rt::boottime_now().saturating_add(TIMEOUT)
}

fn term(number: u64) -> FencingToken {
    FencingToken::new(number).unwrap()
}

impl Nodes {
    async fn start() -> Self {
        let servers = quorum_servers(TTL).await;
        let store =
            |server: &RedisServer| RedisStore::builder(server.url().parse().unwrap()).build();
        let stores = servers.each_ref().map(|server| store(server).unwrap());
        let observer =
            quorum_builder(&servers).node_timeout(Duration::from_secs(5)).build().unwrap();
        Self { servers, stores, observer }
    }

    async fn propose(&self, nodes: &[usize], token: Token, number: u64) {
        let mut request = AcquireRequest::new(name(), token, Ttl::new(TTL).unwrap());
        request.proposed = Some(term(number));
        for &node in nodes {
            let _granted = self.stores[node].acquire(&request, by()).await.unwrap();
        }
    }

    async fn raise(&self, node: usize, token: Token, number: u64) {
        let request = RaiseFenceRequest::new(name(), token, term(number));
        let _raised = self.stores[node].raise_fence(&request, by()).await.unwrap();
    }

    async fn observed(&self) -> Result<Option<FencingToken>, ErrorKind> {
        match self.observer.election("job").observe().next().await.unwrap() {
            Ok(Observed::Leader(leader)) => Ok(leader.term),
            Ok(other) => panic!("the lock is held: {other:?}"),
            Err(error) => Err(error.kind()),
        }
    }
}

#[tokio::test]
async fn placeholder_term_is_not_reported() {
    let (nodes, token) = (Nodes::start().await, rt::fresh_token());
    nodes.propose(&[0, 1, 2], token, 1).await;
    nodes.raise(0, token, 500).await;
    assert_eq!(nodes.observed().await, Err(ErrorKind::NoQuorum));
    nodes.raise(2, token, 500).await;
    assert_eq!(nodes.observed().await, Ok(Some(term(500))));
}

#[tokio::test]
async fn previous_term_is_not_reported_for_the_next_candidate() {
    let (nodes, first, next) = (Nodes::start().await, rt::fresh_token(), rt::fresh_token());
    nodes.propose(&[0, 1, 2], first, 500).await;
    assert_eq!(nodes.observed().await, Ok(Some(term(500))));
    for store in &nodes.stores {
        let _released = store.release(&ReleaseRequest::new(name(), first), by()).await.unwrap();
    }
    nodes.propose(&[0, 1, 2], next, 400).await;
    assert_eq!(nodes.observed().await, Err(ErrorKind::NoQuorum));
}

#[tokio::test]
async fn minority_term_is_not_reported_while_a_node_is_down() {
    let (nodes, token) = (Nodes::start().await, rt::fresh_token());
    nodes.servers[2].kill();
    nodes.propose(&[0], token, 500).await;
    assert_eq!(nodes.observed().await, Err(ErrorKind::NoQuorum));
    nodes.propose(&[1], token, 500).await;
    assert_eq!(nodes.observed().await, Ok(Some(term(500))));
}
