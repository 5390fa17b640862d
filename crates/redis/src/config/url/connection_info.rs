//! Converts the `redis` crate's connection settings.

use fencelock_store::StoreError;
use redis::{ConnectionAddr, ConnectionInfo};

use super::{config, encode, hosts};

/// Returns the store URL for the address, database and credentials of a redis-rs 1.x client.
///
/// The URL contains the password, so do not log it. Fencelock opens its own connections, with
/// RESP3 and its own TCP settings.
///
/// # Errors
///
/// Returns a `Config` error for a socket path that is not absolute UTF-8, and for custom TLS
/// parameters, which redis-rs does not expose. Pass those certificates to the builder instead.
pub fn url_from_connection_info(info: &ConnectionInfo) -> Result<String, StoreError> {
    let mut url = match info.addr() {
        ConnectionAddr::Tcp(host, port) => format!("redis://{}?", hosts::write_one(host, *port)),
        ConnectionAddr::TcpTls { host, port, insecure, tls_params: None } => {
            let danger = if *insecure { "danger_accept_invalid_certificates=true&" } else { "" };
            format!("rediss://{}?{danger}", hosts::write_one(host, *port))
        }
        ConnectionAddr::Unix(path) => match path.to_str().and_then(|path| path.strip_prefix('/')) {
            Some(path) => format!("redis+unix:///{}?", encode(path)),
            None => return Err(config("the socket path must be absolute and valid UTF-8")),
        },
        _ => {
            return Err(config(
                "cannot read the TLS parameters of a redis-rs client; use a rediss:// URL with \
                 `certificate_authority_pem` and `client_certificate_pem`",
            ));
        }
    };

    let settings = info.redis_settings();
    url += &format!("db={}", settings.db());
    for (key, value) in [("user", settings.username()), ("pass", settings.password())] {
        if let Some(value) = value {
            url += &format!("&{key}={}", encode(value));
        }
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::url::RedisUrl;

    fn read(text: &str) -> RedisUrl {
        text.parse().expect(text)
    }

    fn convert(info: &ConnectionInfo) -> RedisUrl {
        read(&url_from_connection_info(info).expect("supported"))
    }

    #[test]
    fn address_database_and_credentials_are_kept() {
        for url in ["redis://h", "redis://u:p%26%40@[::1]:7/3"] {
            assert_eq!(convert(&url.parse().expect(url)), read(url));
        }

        let tls =
            ConnectionAddr::TcpTls { host: "h".into(), port: 1, insecure: false, tls_params: None };
        let info: ConnectionInfo = "redis://h".parse().expect("a URL");
        assert_eq!(convert(&info.set_addr(tls)), read("rediss://h:1"));
    }

    #[test]
    #[cfg(unix)] // On Windows, redis-rs refuses this URL.
    fn socket_is_kept() {
        let url = "unix:///a/b%20c?db=2&pass=p";

        assert_eq!(convert(&url.parse().expect(url)), read(url));
    }
}
