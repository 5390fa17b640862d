//! Translates the schemes and parameters of other Redis clients.

/// Rewrites `valkey` schemes and Celery's `redis+socket`.
pub(super) fn with_standard_scheme(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once(':') else { return text.to_owned() };
    // The URL parser skips these characters, and the check for TLS must see the same scheme.
    let scheme = scheme.trim_start_matches(|c| c <= ' ').replace(['\t', '\n', '\r'], "");
    let scheme = scheme.to_ascii_lowercase().replace("valkey", "redis").replace("+socket", "+unix");
    format!("{scheme}:{rest}")
}

/// Moves the credentials of redis-py's `unix://user:password@/path` into the query, because a URL
/// without a host cannot have any.
pub(super) fn with_socket_credentials_in_query(text: &str) -> String {
    move_socket_credentials(text).unwrap_or_else(|| text.to_owned())
}

/// Returns `None` unless `text` is a socket URL with credentials before its path.
fn move_socket_credentials(text: &str) -> Option<String> {
    let rest = text.trim_start_matches("redis+").strip_prefix("unix://")?;
    let authority_end = rest.find(['/', '?', '#'])?;
    let (authority, path) = rest.split_at(authority_end);
    let credentials = authority.strip_suffix('@')?.replace('&', "%26");
    let (user, password) = credentials.split_once(':').unwrap_or((&credentials, ""));

    let mut url = format!("unix://{path}");
    if !path.contains('?') {
        url.push('?');
    }
    for (key, value) in [("user", user), ("pass", password)] {
        if !value.is_empty() {
            url += &format!("&{key}={value}");
        }
    }
    Some(url)
}

/// Returns this crate's name for a parameter.
pub(super) fn standard_key(key: &str) -> &str {
    match key {
        "password" => "pass",
        "username" => "user",
        "virtual_host" => "db",
        "tls" => "ssl",
        "ssl_ca_certs" => "ca",
        "ssl_certfile" => "cert",
        "ssl_keyfile" => "key",
        "socket_timeout" => "request_timeout",
        "socket_connect_timeout" => "dial_timeout",
        _ => key,
    }
}

/// Returns what to use in place of an unsupported parameter.
pub(super) fn advice(key: &str) -> Option<&'static str> {
    Some(match key {
        "ssl_ca_data" | "ssl_ca_path" => "put the certificates in one PEM file and set ca=/path",
        "ssl_password" => "decrypt the private key and set key=/path",
        "ssl_ciphers" => "remove it to use TLS 1.2 or 1.3 with AEAD ciphers",
        "skip_verify" | "insecure" => "set ca=/path, or danger_accept_invalid_certificates=true",
        "read_timeout" | "write_timeout" => "use request_timeout, as in 2s",
        "connect_timeout" => "use dial_timeout, as in 5s",
        "sentinel_timeout" => "it applies only to redis+sentinel:// URLs",
        _ if key.starts_with("ssl_") => "remove it; TLS is configured with ca, cert and key",
        _ => return None,
    })
}

/// Parses a Boolean in any of the usual spellings.
pub(crate) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::config::url::RedisUrl;

    #[test]
    fn provider_urls_equal_their_standard_form() {
        for (given, standard) in [
            ("valkey://h", "redis://h"),
            (" VALKEYS://h", "rediss://h"),
            ("valkeys+sentinel://a,b/m?password=p", "rediss+sentinel://:p@a,b/m"),
            ("valkey+cluster://a,b?ssl=True&username=u&password=p", "rediss+cluster://u:p@a,b"),
            ("redis+socket:///s?virtual_host=2&password=p", "unix:///s?db=2&pass=p"),
            ("unix://u:p&%40:@/s?db=2", "unix:///s?db=2&user=u&pass=p%26%40%3A"),
            ("redis+socket://u@/s?password=p", "unix:///s?user=u&pass=p"),
            ("unix://:p@/s", "unix:///s?pass=p"),
            ("redis://h/2/", "redis://h/2"),
            ("redis://u@h?password=p%26&ssl=false&family=0", "redis://u:p%26@h"),
            ("redis://h?ssl_ca_certs=/a&tls=1", "rediss://h?ca=/a"),
            ("rediss://h?ssl_certfile=/c&ssl_keyfile=/k", "rediss://h?cert=/c&key=/k"),
            ("rediss://h?ssl_cert_reqs=CERT_REQUIRED&ssl_check_hostname=True", "rediss://h"),
            ("rediss://h?ssl_cert_reqs=none", "rediss://h?danger_accept_invalid_certificates=true"),
            ("redis://h?socket_timeout=2.5", "redis://h?request_timeout=2500ms"),
        ] {
            let read = |text: &str| text.parse::<RedisUrl>().expect(text);
            assert_eq!(read(given), read(standard), "{given}");
        }
    }

    #[test]
    fn unusable_parameter_is_refused_with_advice() {
        for (url, advice) in [
            ("rediss://h?ssl=false", "redis://"),
            ("redis://h?ssl=maybe", "true or false"),
            ("redis://h?ssl_cert_reqs=required", "rediss://"),
            ("rediss://h?ssl_cert_reqs=", "required or none"),
            ("rediss://h?ssl_check_hostname=false", "danger_accept"),
            ("rediss://h#insecure", "danger_accept"),
            ("rediss://h?ssl_password=sekret", "decrypt"),
            ("rediss://h?ca=/a&ssl_ca_certs=/b", "twice"),
            ("redis://:a@h?password=sekret", "two different"),
            ("redis://h?password=a&sekret=b", "unknown"),
            ("redis://h?family=5", "4, 6"),
            ("redis://h?dial_timeout=NaN", "1ms to 3600s"),
            ("redis://h?sentinel_timeout=1s", "applies only"),
            ("unix:///s?ssl=true", "unknown"),
            ("unix://:a/sekret@/s", "socket URL"),
            ("unix://:sekret@/s?password=b", "twice"),
        ] {
            let error = url.parse::<RedisUrl>().expect_err(url).to_string();
            assert!(error.contains(advice) && !error.contains("sekret"), "{url}: {error}");
        }
    }
}
