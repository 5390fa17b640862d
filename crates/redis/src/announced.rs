//! Explains why an address that is not in the URL cannot be reached.
//!
//! A Cluster or a Sentinel announces the addresses that its own network uses. Behind a port mapping
//! or NAT, they can fail although the URL is right and every server is running.

use crate::error::CHECK_THE_ADDRESS;

/// A server whose address the client has learned from the deployment.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Announced {
    /// A primary or replica in a slot map or a redirection.
    ClusterNode,
    /// The primary that the Sentinels name.
    Primary,
    /// A replica that the Sentinels name.
    Replica,
    /// A Sentinel that another one names.
    Sentinel,
}

impl Announced {
    /// Adds the source of the address and a remedy to a message that names the address.
    pub(crate) fn explain(self, message: &str) -> String {
        self.explain_address(message, "this address")
    }

    /// Like [`Self::explain`], for a message that names only the store.
    pub(crate) fn explain_address(self, message: &str, address: &str) -> String {
        // That advice would send the user to the URL.
        let problem = message.strip_suffix(CHECK_THE_ADDRESS).unwrap_or(message);
        let source = match self {
            Self::ClusterNode => format!("the Cluster announced {address}"),
            Self::Primary => format!("the Sentinels name {address} as the primary"),
            Self::Replica => format!("the Sentinels name {address} as a replica"),
            Self::Sentinel => format!("a Sentinel announced {address}"),
        };

        format!("{problem}; {source}, so {}", self.remedy())
    }

    /// Returns what to check. A server that is down looks the same as one with a wrong address.
    pub(crate) fn remedy(self) -> String {
        let settings = match self {
            Self::ClusterNode => "its cluster-announce-ip and cluster-announce-port",
            Self::Primary => "the address in `sentinel monitor`",
            Self::Replica => "its replica-announce-ip and replica-announce-port",
            Self::Sentinel => "its `sentinel announce-ip` and `sentinel announce-port`",
        };

        format!("check that the server is running, and that clients can reach {settings}")
    }
}
