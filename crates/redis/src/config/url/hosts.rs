//! Parses host lists such as `h1[:port],h2,[::1]:7000`.

use fencelock_store::StoreError;
use url::{Host, Url};

use super::config;

/// A URL with more hosts is assumed to be a mistake.
const HOSTS_MAX: usize = 64;

/// Splits a multi-host URL into its hosts and a single-host URL with everything else.
///
/// Errors never quote the text, which may be part of a password.
pub(super) fn split(text: &str, port: u16) -> Result<(Vec<(String, u16)>, Url), StoreError> {
    let rest = text.split_once("://").map_or("", |(_, rest)| rest);
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, tail) = rest.split_at(end);
    let (credentials, hosts) = match authority.rsplit_once('@') {
        Some((credentials, hosts)) => (format!("{credentials}@"), hosts),
        None => (String::new(), authority),
    };

    // A later @ ends a password that contains an unescaped / or ?.
    let path = tail.split(['?', '#']).next().unwrap_or_default();
    if path.contains('@') {
        return Err(invalid_hosts());
    }

    let hosts = hosts.split(',').map(|host| read_one(host, port)).collect::<Result<Vec<_>, _>>()?;
    if hosts.len() > HOSTS_MAX {
        return Err(config(format!("the Redis URL lists more than {HOSTS_MAX} hosts")));
    }

    // `Url` accepts only one host, so a placeholder stands for the list.
    let single_host = format!("redis://{credentials}several{tail}");
    let url = Url::parse(&single_host).map_err(|_| invalid_hosts())?;
    Ok((hosts, url))
}

/// Parses `host[:port]`.
fn read_one(host: &str, default_port: u16) -> Result<(String, u16), StoreError> {
    let url = Url::parse(&format!("redis://{host}")).map_err(|_| invalid_hosts())?;
    let name = match url.host() {
        Some(Host::Domain(name)) if !name.is_empty() => super::decode(name, "host")?,
        Some(Host::Ipv4(address)) => address.to_string(),
        Some(Host::Ipv6(address)) => address.to_string(),
        _ => return Err(invalid_hosts()),
    };
    Ok((name, url.port().unwrap_or(default_port)))
}

fn invalid_hosts() -> StoreError {
    config(
        "invalid hosts in the Redis URL; use host:port,host:port and percent-encode any / ? # \
         @ % : in the password",
    )
}

/// Formats a host list for a URL.
pub(super) fn write(hosts: &[(String, u16)]) -> String {
    hosts.iter().map(|(host, port)| write_one(host, *port)).collect::<Vec<_>>().join(",")
}

/// Formats one host for a URL.
pub(super) fn write_one(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
