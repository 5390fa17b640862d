//! Writes a Redis URL without its password, for messages and for comparisons.

use std::fmt;

use super::{Endpoint, RedisUrl, encode, hosts};

impl RedisUrl {
    /// Returns the URL for [`Store::identity`](fencelock_store::Store::identity), with any user.
    pub(crate) fn identity(&self) -> String {
        let user = self.user.as_deref().map(|user| encode(user).to_string());
        self.written_with(user.as_deref())
    }

    fn written_with(&self, user: Option<&str>) -> String {
        let redis = if self.tls.is_some() { "rediss" } else { "redis" };
        let credentials = user.map(|user| format!("{user}@")).unwrap_or_default();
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
                let user = user.map(|user| format!("&user={user}")).unwrap_or_default();
                format!("redis+unix://{}?db={database}{user}", path.display())
            }
        }
    }
}

impl fmt::Display for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A lone user is never sent, and may be a password without its colon.
        let has_lone_user = self.user.is_some() && !self.has_password();
        let shown = if has_lone_user { self.written_with(Some("***")) } else { self.identity() };
        f.write_str(&shown)
    }
}

impl fmt::Debug for RedisUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RedisUrl({self})")
    }
}
