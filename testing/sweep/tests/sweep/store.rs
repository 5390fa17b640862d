//! Describes a store's servers, and builds the URLs that reach them directly or through a network.

use std::time::Duration;

use fencelock_testkit::proxy::{Message, Network, Protocol};

/// Puts all of a Cluster's locks on one node.
pub(crate) const HASH_TAG: &str = "{sweep}";

/// The request timeout of a client that meets no fault. A busy machine must not exceed it.
pub(crate) const PATIENT: Duration = Duration::from_secs(30);

/// The labels of requests that neither change a lock nor acknowledge a change.
const MINOR: &[&str] = &[
    "BEGIN",
    "CLUSTER-SLOTS",
    "GET",
    "HELLO",
    "INFO",
    "OTHER",
    "PUBLISH",
    "SELECT",
    "SELECT+LISTEN",
    "SPUBLISH",
    "SSUBSCRIBE",
    "START",
    "SUBSCRIBE",
    "SUNSUBSCRIBE",
    "TERMINATE",
    "UNSUBSCRIBE",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One server, or a quorum of several.
    Redis,
    /// A Sentinel, and then its primary.
    Sentinel,
    /// The node that the URL names, and then the others.
    Cluster,
    Postgres,
}

/// How the caller reaches a server. Its rivals always connect directly.
#[derive(Clone, Copy, Debug)]
enum Route {
    Faulty,
    Reliable,
    /// The caller is given this port, on which nothing listens.
    Closed(u16),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Node {
    port: u16,
    route: Route,
    is_acknowledged: bool,
}

impl Node {
    pub(crate) fn faulty(port: u16) -> Self {
        Self { port, route: Route::Faulty, is_acknowledged: false }
    }

    pub(crate) fn reliable(self) -> Self {
        Self { route: Route::Reliable, ..self }
    }

    pub(crate) fn replaced_by(self, closed_port: u16) -> Self {
        Self { route: Route::Closed(closed_port), ..self }
    }

    /// Adds `replicas=1` to the caller's URL for this node.
    pub(crate) fn acknowledged(self) -> Self {
        Self { is_acknowledged: true, ..self }
    }
}

/// The servers and dialect that a client uses.
#[derive(Clone, Debug)]
pub(crate) struct Address {
    pub(crate) urls: Vec<String>,
    pub(crate) dialect: &'static str,
}

#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) name: String,
    pub(crate) dialect: &'static str,
    kind: Kind,
    nodes: Vec<Node>,
}

impl Store {
    pub(crate) fn new(name: &str, kind: Kind, nodes: impl Into<Vec<Node>>) -> Self {
        Self { name: name.to_owned(), dialect: "native", kind, nodes: nodes.into() }
    }

    pub(crate) fn in_dialect(self, dialect: &'static str) -> Self {
        Self { dialect, ..self }
    }

    pub(crate) fn is_quorum(&self) -> bool {
        self.kind == Kind::Redis && self.nodes.len() > 1
    }

    /// Returns whether a fault at this message is much like a fault at a neighbouring one.
    pub(crate) fn is_minor(&self, message: &Message) -> bool {
        // A quorum sends the same requests to every node.
        let is_copy = self.is_quorum() && message.server > 0;
        let is_to_sentinel = self.kind == Kind::Sentinel && message.server == 0;

        is_copy || is_to_sentinel || MINOR.contains(&message.label.as_str())
    }

    /// Returns a lock's name, which is unique if `id` is.
    pub(crate) fn lock_name(&self, id: &str) -> String {
        let tag = if self.kind == Kind::Cluster { HASH_TAG } else { "" };
        format!("{tag}job-{id}")
    }

    /// Returns the address for a client that meets no fault.
    pub(crate) fn direct(&self) -> Address {
        let nodes: Vec<_> = self.nodes.iter().map(|node| Node::faulty(node.port)).collect();
        self.address(&nodes, PATIENT)
    }

    /// Adds a proxy to `network` for each faulty node, and returns the caller's address.
    pub(crate) fn through(&self, network: &mut Network, request_timeout: Duration) -> Address {
        let protocol =
            if self.kind == Kind::Postgres { Protocol::Postgres } else { Protocol::Resp };
        let mut nodes = self.nodes.clone();
        for node in &mut nodes {
            node.port = match node.route {
                Route::Faulty => network.front(node.port, protocol),
                Route::Reliable => node.port,
                Route::Closed(port) => port,
            };
        }

        // These servers tell the client each other's ports, which would lead it around the proxies.
        if matches!(self.kind, Kind::Sentinel | Kind::Cluster) {
            for proxy in network.proxies() {
                for (node, its_proxy) in self.nodes.iter().zip(network.proxies()) {
                    proxy.announce(node.port, its_proxy);
                }
            }
        }

        self.address(&nodes, request_timeout)
    }

    fn address(&self, nodes: &[Node], request_timeout: Duration) -> Address {
        let named = if self.kind == Kind::Redis { nodes } else { &nodes[..1] };
        let urls = named.iter().map(|node| self.url(node, request_timeout)).collect();
        Address { urls, dialect: self.dialect }
    }

    fn url(&self, node: &Node, request_timeout: Duration) -> String {
        let host = format!("127.0.0.1:{}", node.port);
        let timeout = request_timeout.as_millis();
        let mut url = match self.kind {
            Kind::Redis => format!("redis://{host}/?"),
            Kind::Sentinel => {
                format!("redis+sentinel://{host}/fencelock?sentinel_timeout={timeout}ms&")
            }
            Kind::Cluster => format!("redis+cluster://{host}/?"),
            Kind::Postgres => format!("postgres://postgres@{host}/postgres?sslmode=disable&"),
        };

        url += &format!("request_timeout={timeout}ms");
        if node.is_acknowledged {
            url += &format!("&replicas=1&acknowledge_within={}ms", timeout * 2 / 3);
        }
        url
    }
}
