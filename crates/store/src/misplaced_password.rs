//! Finds a password that a typing mistake has put in another part of a valid Redis URL.
//!
//! The Redis store and the command line use these rules to keep it out of their messages. The URL
//! keeps its meaning.

/// The options whose values are secret.
pub const SECRET_OPTIONS: [&str; 4] = ["pass=", "password=", "sentinel_pass=", "sslpassword="];

/// Returns whether `credentials`, the text before a URL's last `@`, include an entry of its host list.
///
/// `SECRET@a:1,SECRET@b:2` has the user `SECRET@a` and the password `1,SECRET`.
#[must_use]
pub fn spans_hosts(credentials: &str) -> bool {
    credentials.split('@').skip(1).any(|rest| {
        let Some((address, _)) = rest.split_once(',') else { return false };
        let Some((_, port)) = address.rsplit_once(':') else { return false };
        port.parse::<u16>().is_ok()
    })
}

/// Masks the credentials that a third slash has put in a socket's path, as in `unix:///:SECRET@/path`.
#[must_use]
pub fn mask_socket(path: &str) -> String {
    let relative = path.trim_start_matches('/');
    let slashes = &path[..path.len() - relative.len()];
    let Some((credentials, socket)) = relative.rsplit_once('@') else { return path.to_owned() };

    // `/@/run`, `/mnt/@/run` and `/redis@main/socket` are ordinary paths.
    let are_credentials = match credentials.split_once(':') {
        Some((user, _password)) => !user.contains('/'),
        None => !credentials.is_empty() && !credentials.contains('/') && socket.starts_with('/'),
    };

    if are_credentials { format!("{slashes}***@{socket}") } else { path.to_owned() }
}

/// Masks a password that a wrong separator has put in an option's value, as in `app;password=SECRET`.
#[must_use]
pub fn mask_option(value: &str) -> String {
    let lowercase = value.to_ascii_lowercase();

    for (at, _) in lowercase.match_indices([';', ',', '?', ' ']) {
        let rest = &lowercase[at + 1..];
        if let Some(password) = SECRET_OPTIONS.iter().find_map(|name| rest.strip_prefix(name)) {
            let start = value.len() - password.len();
            return format!("{}***", &value[..start]);
        }
    }

    value.to_owned()
}
