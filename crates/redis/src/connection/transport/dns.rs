//! Resolves host names, using the last good addresses while a lookup is pending or failing.
//!
//! Every connection looks its host up again, because managed services fail over by changing DNS.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock_store::{
    fork::{self, PerProcess},
    rt::{self, IgnorePoison},
};

use crate::{
    config::{
        lookup::{Found, Lookup},
        url::{Endpoint, Network},
    },
    error::{self, Failure},
};

type HostLookup = Arc<Lookup<Vec<SocketAddr>>>;

/// The most host names that a process remembers.
const HOSTS_MAX: usize = 4096;
/// The pause between failing lookups for a connection that uses a stale address.
const RETRY: Duration = Duration::from_secs(2);

/// The addresses of an endpoint. A Unix socket has none.
#[derive(Default)]
pub(crate) struct Resolved {
    pub(crate) addresses: Vec<SocketAddr>,
    /// The lookup that has yet to confirm the addresses, if they are stale.
    unconfirmed: Option<HostLookup>,
}

impl Resolved {
    /// Completes if the addresses were stale and the host turns out to have none of them.
    pub(crate) async fn moved(&self) {
        let is_used = |new: &SocketAddr| self.addresses.iter().any(|old| old.ip() == new.ip());
        while let Some(lookup) = &self.unconfirmed {
            match lookup.fresh().await {
                Ok(current) if current.iter().any(is_used) => break,
                Ok(_) => return,
                Err(_) => rt::sleep(RETRY).await,
            }
        }

        std::future::pending::<()>().await;
    }
}

pub(crate) async fn resolve(
    endpoint: &Endpoint,
    network: &Network,
    at: &str,
) -> Result<Resolved, Failure> {
    let Endpoint::Tcp(host, port) = endpoint else { return Ok(Resolved::default()) };
    let failed = |cause: &str| Failure {
        message: format!("{at} can't be reached: the DNS lookup of {host} failed"),
        ..error::unreachable(at, &format!("DNS: {cause}"))
    };

    let (mut addresses, unconfirmed) = match host.parse::<IpAddr>() {
        Ok(address) => (vec![SocketAddr::new(address, 0)], None),
        Err(_) => {
            let lookup = lookup(host, network);
            let found = lookup.get().await.map_err(|cause| failed(&cause))?;
            match found {
                Found::Fresh(addresses) => (addresses, None),
                Found::Stale(addresses) => (addresses, Some(lookup)),
            }
        }
    };

    addresses.retain(|address| network.family.allows(address.ip()));
    if addresses.is_empty() {
        return Err(error::unreachable(at, "the host has no address in the URL's `family`"));
    }

    for address in &mut addresses {
        address.set_port(*port);
    }
    Ok(Resolved { addresses, unconfirmed })
}

/// Returns a host of `endpoint` whose first lookup is running, with `true`. Otherwise returns a host
/// with `false` if none of them has ever resolved.
pub(crate) fn unresolved<'e>(endpoint: &'e Endpoint, network: &Network) -> Option<(&'e str, bool)> {
    let names: Vec<_> = names(endpoint, network).collect();
    if let Some((host, _)) = names.iter().find(|(_, lookup)| lookup.is_starting()) {
        return Some((host, true));
    }

    let has_ip_address = names.len() < hosts(endpoint).len();
    if has_ip_address || names.iter().any(|(_, lookup)| lookup.last_good().is_some()) {
        return None;
    }

    let (host, _) = names.first()?;
    Some((host, false))
}

/// Returns the hosts of a server or its Sentinels that need a lookup.
pub(crate) fn names<'e>(
    endpoint: &'e Endpoint,
    network: &Network,
) -> impl Iterator<Item = (&'e str, HostLookup)> {
    let names = hosts(endpoint).into_iter().filter(|host| host.parse::<IpAddr>().is_err());
    names.map(|host| (host, lookup(host, network)))
}

fn hosts(endpoint: &Endpoint) -> Vec<&str> {
    match endpoint {
        Endpoint::Tcp(host, _) => vec![host],
        Endpoint::Sentinels(service) => service.sentinels.iter().map(|(host, _)| &**host).collect(),
        Endpoint::Unix(_) | Endpoint::Cluster(_) => Vec::new(),
    }
}

fn lookup(host: &str, network: &Network) -> HostLookup {
    static HOSTS: PerProcess<Mutex<BTreeMap<(String, Duration), HostLookup>>> = PerProcess::new();

    let mut hosts = HOSTS.get().lock().ignore_poison();
    if hosts.len() > HOSTS_MAX {
        hosts.clear();
    }

    let host = host.to_owned();
    let entry = hosts.entry((host.clone(), network.dns_timeout));
    let lookup = entry.or_insert_with(|| {
        Lookup::new(network.dns_timeout, move || {
            let _delay = fork::delay_for_lookup();
            let found = (host.as_str(), 0).to_socket_addrs();
            Box::pin(async { found.map(Iterator::collect).map_err(|error| error.to_string()) })
        })
    });
    Arc::clone(lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stale_address_is_abandoned_only_if_the_host_has_moved() {
        let address = |last| SocketAddr::from(([127, 0, 0, last], 0));
        let limit = Duration::from_secs(60);
        let lookup = Lookup::new(limit, move || Box::pin(async move { Ok(vec![address(2)]) }));
        let stale =
            |last| Resolved { addresses: vec![address(last)], unconfirmed: Some(lookup.clone()) };
        assert!(rt::timeout(limit, stale(1).moved()).await.is_some());
        assert!(rt::timeout(Duration::from_millis(100), stale(2).moved()).await.is_none());
    }
}
