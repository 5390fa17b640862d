//! Resolves a host and opens sockets to it.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use fencelock_store::{
    StoreError,
    fork::{self, CloseOnFork},
    lookup::{Found, Lookup},
    rt::{self, net::TcpStream},
};
use rustix::net::sockopt;

use crate::{
    config::{Config, Host, Tcp},
    error, sys,
};

/// A lookup may outlast `connect_timeout`, so that the next attempt can use its result.
const DNS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) enum Address {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

#[derive(Debug)]
pub(super) enum Resolver {
    Fixed(Address),
    /// Looks the name up for each connection, because managed services fail over by changing DNS.
    Dns(Arc<Lookup<Vec<Address>>>),
}

impl Resolver {
    pub(super) fn new(host: &Host) -> Self {
        if let Some(path) = host.socket() {
            return Self::Fixed(Address::Unix(path));
        }
        if let Some(ip) = host.address.or_else(|| host.name.parse().ok()) {
            return Self::Fixed(Address::Tcp(SocketAddr::new(ip, host.port)));
        }

        let target = (host.name.clone(), host.port);
        Self::Dns(Lookup::new(DNS_TIMEOUT, move || {
            let found = look_up(&target);
            Box::pin(async { found.map_err(|error| error.to_string()) })
        }))
    }

    /// Returns the host's addresses, or the previous ones while DNS is slow or failing.
    pub(super) async fn resolve(&self, config: &Config) -> Result<Vec<Address>, StoreError> {
        let lookup = match self {
            Self::Fixed(address) => return Ok(vec![address.clone()]),
            Self::Dns(lookup) => lookup,
        };

        match rt::timeout(config.connect_timeout, lookup.get()).await {
            Some(Ok(Found::Fresh(addresses) | Found::Stale(addresses))) => Ok(addresses),
            Some(Err(cause)) => Err(error::unreachable(config, format!("DNS: {cause}"))),
            None => Err(error::unreachable(config, "DNS: no reply yet")),
        }
    }
}

fn look_up(target: &(String, u16)) -> io::Result<Vec<Address>> {
    let _delay = fork::delay_for_lookup();
    let found = target.to_socket_addrs()?.collect();
    Ok(sys::in_connection_order(found).into_iter().map(Address::Tcp).collect())
}

pub(super) async fn tcp(address: SocketAddr, options: Tcp) -> io::Result<CloseOnFork<TcpStream>> {
    let stream = fork::connect_tcp(address).await?;
    stream.set_nodelay(true)?;

    if options.keepalives
        && let Err(error) = keep_alive(&stream, options)
        && sys::HAS_KEEPALIVE_OPTIONS
    {
        return Err(error);
    }

    #[cfg(target_os = "linux")]
    if let Some(millis) = options.user_timeout_ms {
        sockopt::set_tcp_user_timeout(&*stream, millis)?;
    }

    Ok(stream)
}

fn keep_alive(stream: &TcpStream, options: Tcp) -> io::Result<()> {
    rt::keep_alive(stream)?;

    if let Some(idle) = options.idle {
        sockopt::set_tcp_keepidle(stream, idle)?;
    }
    if let Some(interval) = options.interval {
        sockopt::set_tcp_keepintvl(stream, interval)?;
    }
    if let Some(count) = options.count {
        sockopt::set_tcp_keepcnt(stream, count)?;
    }
    Ok(())
}
