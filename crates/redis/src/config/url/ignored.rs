//! The parameters of redis-py that cannot affect a lock, and so are accepted and ignored.

use fencelock_store::StoreError;

use super::{boolean, config};

/// Returns whether `key` is such a parameter. Fails if it is one only with another value.
pub(super) fn accepts(key: &str, value: &str) -> Result<bool, StoreError> {
    let (is_harmless, advice) = match key {
        // Fencelock has its own connections, keep-alive and retries.
        "max_connections" | "socket_keepalive" | "socket_keepalive_options" | "socket_read_size"
        | "retry_on_timeout" | "retry_on_error" | "client_name" | "lib_name" | "lib_version"
        // These choose how redis-py presents replies. UTF-8 can encode every valid name.
        | "protocol" | "legacy_responses" | "decode_responses" | "encoding_errors"
        // Fencelock has its own map of a cluster, and always asks the primary.
        | "cluster_error_retry_attempts" | "dynamic_startup_nodes" | "load_balancing_strategy"
        | "read_from_replicas" | "reinitialize_steps" | "require_full_coverage" => return Ok(true),
        // This is the wait for a connection of redis-py's pool. With a unit, it is another client's.
        "timeout" => (value.parse::<f64>().is_ok(), "use request_timeout, as in 2s"),
        "encoding" => (
            matches!(&*value.to_ascii_lowercase(), "utf-8" | "utf_8" | "utf8"),
            "lock names are encoded as UTF-8, so another encoding would select other keys",
        ),
        // Python numbers TLS 1.2 as 771.
        "ssl_min_version" => (
            value.parse().is_ok_and(|version: u16| version <= 771),
            "remove it to use TLS 1.2 or 1.3",
        ),
        "ssl_validate_ocsp" | "ssl_validate_ocsp_stapled" => {
            (boolean(value) == Some(false), "remove it to connect without an OCSP check")
        }
        _ => return Ok(false),
    };

    if !is_harmless {
        return Err(config(format!(
            "this value of {key} is not supported in a Redis URL; {advice}"
        )));
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::config::url::RedisUrl;

    const PLAIN: [&str; 5] =
        ["redis://h/1", "valkey://h", "unix:///s", "redis+sentinel://a,b/m", "redis+cluster://a,b"];
    const TLS: [&str; 3] = ["rediss://h", "rediss+sentinel://a,b/m", "rediss+cluster://a,b"];

    fn read(text: &str) -> RedisUrl {
        text.parse().expect(text)
    }

    #[test]
    fn harmless_parameters_change_nothing_in_any_scheme() {
        let query = "max_connections=50&socket_keepalive=True&socket_keepalive_options=x\
            &socket_read_size=1&retry_on_timeout=False&retry_on_error=[TimeoutError,BusyLoadingError]\
            &client_name=web%201&lib_name=a&lib_version=1&protocol=2&legacy_responses=no\
            &decode_responses=True&encoding=UTF-8&encoding_errors=replace&timeout=20\
            &health_check_interval=0&cluster_error_retry_attempts=3&dynamic_startup_nodes=False\
            &load_balancing_strategy=round_robin&read_from_replicas=True&reinitialize_steps=5\
            &require_full_coverage=False";
        for url in PLAIN.iter().chain(&TLS) {
            assert_eq!(read(&format!("{url}?{query}")), read(url));
        }
        let query = "ssl_min_version=771&ssl_validate_ocsp=False&ssl_validate_ocsp_stapled=off";
        for url in TLS {
            assert_eq!(read(&format!("{url}?{query}")), read(url));
        }
    }

    #[test]
    fn parameter_that_would_weaken_tls_or_move_a_lock_is_refused() {
        let refused = |url: &str, query: &str| {
            let text = format!("{url}?protocol=3&{query}");
            let error = text.parse::<RedisUrl>().expect_err(&text).to_string();
            assert!(error.contains(query.split('=').next().expect("a key")), "{text}: {error}");
        };
        for url in PLAIN.iter().chain(&TLS) {
            for query in [
                "encoding=latin-1",
                "host=other",
                "port=1",
                "path=/other",
                "timeout=2s",
                "ssl_min_version=772",
                "ssl_validate_ocsp=True",
                "ssl_validate_ocsp_stapled=True",
                "ssl_ciphers=HIGH",
                "ssl_include_verify_flags=VERIFY_CRL_CHECK_LEAF",
                "ssl_check_hostname=False",
            ] {
                refused(url, query);
            }
        }
        // Whoever wrote this expects TLS.
        PLAIN.iter().for_each(|url| refused(url, "ssl_min_version=771"));
    }
}
