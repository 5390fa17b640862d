//! Writes a Redis URL without its password, for messages and for comparisons.

use std::fmt;

use super::{Endpoint, RedisUrl, encode, hosts, secrets};

/// Whether to write the parts that may contain a misplaced password.
#[derive(Clone, Copy)]
enum Suspects {
    Kept,
    Hidden,
}

impl RedisUrl {
    /// Returns the URL for [`Store::identity`](fencelock_store::Store::identity), with any user.
    pub(crate) fn identity(&self) -> String {
        self.written(Suspects::Kept)
    }

    fn written(&self, suspects: Suspects) -> String {
        let user = match suspects {
            Suspects::Hidden if secrets::user_may_be_secret(self) => Some("***".to_owned()),
            _ => self.user.as_deref().map(|user| encode(user).to_string()),
        };

        let redis = if self.tls.is_some() { "rediss" } else { "redis" };
        let credentials = user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let database = self.database;

        match &self.endpoint {
            Endpoint::Tcp(host, port) => {
                format!("{redis}://{credentials}{}/{database}", hosts::write_one(host, *port))
            }
            Endpoint::Cluster(servers) => {
                format!("{redis}+cluster://{credentials}{}/", hosts::write(servers))
            }
            Endpoint::Sentinels(service) => {
                format!("{redis}+sentinel://{credentials}{service}/{database}")
            }
            Endpoint::Unix(path) => {
                let path = match suspects {
                    Suspects::Kept => path.display().to_string(),
                    Suspects::Hidden => secrets::shown_socket(path),
                };
                let user = user.map(|user| format!("&user={user}")).unwrap_or_default();
                format!("redis+unix://{path}?db={database}{user}")
            }
        }
    }
}

impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written(Suspects::Hidden))
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisUrl({self})")
    }
}
