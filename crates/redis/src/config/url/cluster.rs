//! Parses cluster URLs, which list seed nodes and one set of credentials for all nodes.
//!
//! ```text
//!   redis+cluster://[user[:password]@]host[:6379],host[:6379],.../
//! ```

use fencelock_store::StoreError;

use super::{Endpoint, Query, RedisUrl, config, database, hosts};

/// Reads the whole URL.
pub(super) fn read(text: &str) -> Result<RedisUrl, StoreError> {
    let (servers, url) = hosts::split(text, RedisUrl::DEFAULT_PORT)?;
    let query = Query::of(&url, &["db"])?;

    let from_path = match url.path().trim_start_matches('/') {
        "" => None,
        number => Some(number),
    };
    for number in [from_path, query.get("db")].into_iter().flatten() {
        if database(number)? != 0 {
            return Err(config("a Redis cluster supports only database 0"));
        }
    }

    let tls = query.tls(text)?;
    let without_tls = RedisUrl::new(Endpoint::Cluster(servers), 0, &url, &query)?;
    Ok(RedisUrl { tls, ..without_tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(text: &str) -> String {
        text.parse::<RedisUrl>().expect_err("an invalid URL").to_string()
    }

    #[test]
    fn servers_and_credentials_are_read() {
        let url: RedisUrl =
            "redis+cluster://app:s%2Fe@a,b:7001,[::1]:7002/".parse().expect("a URL");
        let servers = [("a", 6_379), ("b", 7_001), ("::1", 7_002)];
        let servers = servers.map(|(host, port)| (host.to_owned(), port)).to_vec();
        assert_eq!(url.endpoint, Endpoint::Cluster(servers));
        assert!(url.has_password());
        assert_eq!(url.to_string(), "redis+cluster://app@a:6379,b:7001,[::1]:7002/");
        let plain: RedisUrl = "REDIS+cluster://a".parse().expect("a URL");
        assert_eq!(plain.to_string(), "redis+cluster://a:6379/");
        let tls: RedisUrl = "rediss+cluster://a,b/?ca=/c.pem".parse().expect("a URL");
        assert!(tls.tls.is_some() && plain.tls.is_none());
        assert_eq!(tls.to_string(), "rediss+cluster://a:6379,b:6379/");
        assert!(refusal("redis+cluster://a,b/?ca=/c.pem").contains("rediss"));
    }

    #[test]
    fn invalid_cluster_url_is_rejected() {
        assert!(refusal("redis+cluster:///").contains("invalid hosts in the Redis URL"));
        assert!(refusal("redis+cluster://a,b/1").contains("database 0"));
        assert!(refusal("redis+cluster://a,b/?db=2").contains("database 0"));
        assert!(refusal("redis+cluster://a,b:x/").contains("URL"));
        assert!(refusal("redis+cluster://a/?pool=1").contains("unknown setting"));
    }

    #[test]
    fn error_omits_the_password() {
        for text in ["redis+cluster://u:hunter2@a,b/x", "redis+cluster://u:hun@ter2@a:x,b/"] {
            let message = refusal(text);
            assert!(!message.contains("hun") && !message.contains("ter2"), "{message}");
        }
    }
}
