//! Keeps misplaced passwords out of the parts of a URL that messages show.

use std::path::Path;

use fencelock_store::{
    StoreError,
    misplaced_password::{mask_option, mask_socket, spans_hosts},
};

use super::{RedisUrl, config};

/// Rejects other clients' connection strings, such as `redis://host,password=...`.
///
/// These can be valid URLs, with the password in the host, service name or socket path.
pub(super) fn reject_connection_string(text: &str) -> Result<(), StoreError> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let rest = rest.split('?').next().unwrap_or_default().to_ascii_lowercase();
    let (authority, path) = rest.split_once('/').unwrap_or((&rest, ""));
    let hosts = authority.rsplit('@').next().unwrap_or_default();

    let has_option = |text: &str, name: &str| {
        text.split([',', ';', '&', ' ']).skip(1).any(|option| option.starts_with(name))
    };
    let path_has_password =
        ["pass=", "pwd=", "auth=", "sentinel_pass="].iter().any(|name| has_option(path, name));
    if hosts.contains('=') || has_option(&rest, "password=") || path_has_password {
        return Err(config(
            "the Redis URL has options before `?`; use redis://USER:PASSWORD@HOST:PORT/DB?OPTIONS \
             (rediss:// for ssl=True) and percent-encode the password",
        ));
    }
    Ok(())
}

/// Returns whether `pair` is a `name=value` option of `query`, so that its name is safe to quote.
/// Otherwise it may be the rest of a password with an unescaped `?` or `&`.
pub(super) fn is_option(pair: &str, query: &str) -> bool {
    let Some((name, value)) = pair.split_once('=') else { return false };

    let is_plain_name = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let has_value = !value.trim_matches('=').is_empty();
    let mut earlier = query.split('&').take_while(|other| *other != pair);
    let follows_password =
        earlier.any(|other| other.contains("pass=") || other.contains("password="));

    is_plain_name && has_value && !query.contains('@') && !follows_password
}

/// Returns whether the URL's user may contain a password.
pub(super) fn user_may_be_secret(url: &RedisUrl) -> bool {
    let Some(user) = &url.user else { return false };

    // A lone user is never sent, and may be a password without its colon.
    let is_lone = !url.has_password();

    let password = url.password.as_ref().map_or("", |password| password.reveal());
    let credentials = format!("{user}:{password}");
    let has_joined_password = mask_option(user) != *user;

    is_lone || spans_hosts(&credentials) || has_joined_password
}

/// Returns a socket's path for a message.
pub(crate) fn shown_socket(path: &Path) -> String {
    mask_socket(&path.to_string_lossy())
}

#[cfg(test)]
mod tests {
    use crate::config::url::RedisUrl;

    #[test]
    fn misplaced_password_is_rejected_without_being_quoted() {
        for text in [
            "redis://h,password=sekret",
            "redis://h;pwd=sekret",
            "rediss://h:6380,Password=x@sekret",
            "redis+cluster://a:1,b:2,password=sekret",
            "redis+sentinel://a/main,password=sekret",
            "unix:///s&pass=sekret",
            "unix:///s?pass=x&sekret=y",
            "redis://h?sekret==",
            "sekret:x@h",
        ] {
            let error = text.parse::<RedisUrl>().expect_err(text);
            assert!(!format!("{error} {error:?}").contains("sekret"), "{error}");
        }
        for text in ["redis://:a,b=;c==@h", "unix:///run/env=prod,a/s?pass=a,b="] {
            assert!(text.parse::<RedisUrl>().is_ok(), "{text}");
        }
    }
}
