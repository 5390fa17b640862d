//! Reads one server's state.

use std::ops::Range;

use fencelock_core::{Moment, StoreTime};
use fencelock_store::{doctor::Check, rt};
use futures_util::future::{join_all, join3};
use redis::Value;

use super::advice::{Advice, Storage};
use crate::{
    config::url::{Endpoint, RedisUrl},
    connection::{Probe, ServerInfo},
    protocol::reply,
};

/// The settings that [`Server::config`] can return.
const SETTINGS: [&str; 8] = [
    "aclfile",
    "appendfsync",
    "appendonly",
    "cluster-replica-no-failover",
    "maxmemory",
    "maxmemory-policy",
    "no-appendfsync-on-rewrite",
    "replica-read-only",
];

/// A connected server or Sentinel.
pub(super) struct Server {
    pub(super) probe: Probe,
    pub(super) address: String,
    pub(super) advice: Advice,
    /// The local wall time around the `INFO` request.
    pub(super) sampled: Range<StoreTime>,
    info: Result<Value, String>,
    hello: Value,
    settings: Vec<Result<Value, String>>,
    /// The key that scripts declare, if the server rejects those without one.
    script_key: Option<String>,
    /// The server's reason for refusing scripts, if it was tested and has one.
    pub(super) script_error: Option<String>,
    /// The server's reason for refusing writes, if it was tested and has one.
    refusal: Option<String>,
}

impl Server {
    pub(super) async fn connect(url: &RedisUrl, by: Moment) -> Result<Self, Check> {
        let address = address(url);
        let advice = Advice::new(url);
        let probe = Probe::open(url, by).await.map_err(|failure| {
            let fix = advice.reconnect(&failure);
            let detail = match failure.cause.is_empty() {
                true => failure.message,
                false => format!("{} ({})", failure.message, failure.cause),
            };
            Check::fail(Check::CONNECTION, detail, fix)
        })?;
        let info = async {
            let sent = rt::wall_now();
            let info = probe.call(&["INFO"]).await;
            (info, sent..rt::wall_now())
        };
        // A service may hide some settings, and reject a request that includes one of them.
        let get = async |name| probe.call(&["CONFIG", "GET", name]).await;
        let ((info, sampled), hello, settings) =
            join3(info, probe.call(&["HELLO", "3"]), join_all(SETTINGS.map(get))).await;
        let mut server = Self {
            probe,
            address,
            advice,
            sampled,
            info,
            hello: hello.unwrap_or_default(),
            settings,
            script_key: None,
            script_error: None,
            refusal: None,
        };
        (server.advice.settings, server.advice.users) = server.storage();
        Ok(server)
    }

    /// Returns where the server keeps its settings and its users.
    fn storage(&self) -> (Storage, Storage) {
        let is_missing = |error: &String| error.starts_with("ERR");
        let settings = match self.info("config_file") {
            _ if self.settings.iter().all(|it| it.as_ref().is_err_and(is_missing)) => {
                Storage::Provider
            }
            None => Storage::Unknown,
            Some("") => Storage::CommandLine,
            Some(_) => Storage::ConfigFile,
        };
        let users = match self.config("aclfile") {
            None => Storage::Unknown,
            Some("") => settings,
            Some(_) => Storage::AclFile,
        };
        (settings, users)
    }

    /// Tests whether the server runs scripts and accepts writes. `key` is one that it serves.
    pub(super) async fn test_scripts(&mut self, key: String) {
        // A script without keys tells a denied command from a denied key.
        self.script_error = self.eval("return 1", &[]).await.err();
        if self.script_error.as_ref().is_some_and(|error| error.starts_with("ERR")) {
            self.script_key = Some(key);
            self.script_error = self.eval("return 1", &[]).await.err();
        }
        // A server checks that it accepts writes before it runs a script with a shebang.
        self.refusal = self.eval("#!lua\nreturn 1", &[]).await.err();
    }

    /// Runs a script that accesses no key.
    pub(super) async fn eval(&self, script: &str, arguments: &[&str]) -> Result<Value, String> {
        let start = match &self.script_key {
            Some(key) => &["EVAL", script, "1", key][..],
            None => &["EVAL", script, "0"],
        };
        self.probe.call(&[start, arguments].concat()).await
    }

    /// Returns whether the server refuses writes with this error code.
    pub(super) fn refuses(&self, code: &str) -> bool {
        self.refusal.as_ref().is_some_and(|error| error.starts_with(code))
    }

    /// Returns `standalone`, `cluster` or `sentinel`.
    pub(super) fn mode(&self) -> Option<&str> {
        self.info("server_mode").or(self.info("redis_mode"))
    }

    /// Returns a field of `INFO`.
    pub(super) fn info(&self, name: &str) -> Option<&str> {
        text(self.info.as_ref().ok()?)?
            .lines()
            .find_map(|it| it.strip_prefix(name)?.strip_prefix(':'))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.info(name)?.parse().ok()
    }

    /// Returns a field of `INFO`, or else of `HELLO`, which needs no permission.
    pub(super) fn reported(&self, name: &str) -> Option<&str> {
        self.info(name).or_else(|| field(&self.hello, name))
    }

    /// Returns `Redis` or `Valkey` and its version, or those that another server imitates.
    pub(super) fn product(&self) -> Option<(&'static str, &str)> {
        let hello = || {
            let is_valkey = field(&self.hello, "server") == Some("valkey");
            Some((if is_valkey { "Valkey" } else { "Redis" }, field(&self.hello, "version")?))
        };
        let info = |product, name| Some((product, self.info(name)?));
        info("Valkey", "valkey_version").or_else(|| info("Redis", "redis_version")).or_else(hello)
    }

    /// Returns the product's major and minor number.
    pub(super) fn version(&self) -> Option<(u32, u32)> {
        let mut parts = self.product()?.1.split('.');
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }

    /// Returns whether `WAITAOF` replies before the sync under `appendfsync everysec`.
    pub(super) fn confirms_before_sync(&self) -> bool {
        self.info.iter().filter_map(ServerInfo::read).any(|info| info.confirms_before_sync)
    }

    /// Returns one of [`SETTINGS`], or `None` if the server withholds it.
    pub(super) fn config(&self, name: &str) -> Option<&str> {
        debug_assert!(SETTINGS.contains(&name), "{name} is not fetched");
        self.settings.iter().flatten().find_map(|reply| field(reply, name))
    }

    /// Substitutes `unknown` for a check that lacked its `INFO` fields.
    pub(super) fn or_unknown(&self, name: &'static str, check: Option<Check>) -> Check {
        check.unwrap_or_else(|| match &self.info {
            Ok(_) => Check::unknown(name, "INFO does not report this", "ask the server's provider"),
            Err(error) => {
                let fix = self.advice.remedy(error, "+info");
                Check::unknown(name, format!("INFO failed: {error}"), fix)
            }
        })
    }
}

pub(super) fn address(url: &RedisUrl) -> String {
    match &url.endpoint {
        Endpoint::Tcp(host, port) => format!("{host}:{port}"),
        Endpoint::Unix(path) => path.display().to_string(),
        _ => url.to_string(),
    }
}

pub(super) fn text(value: &Value) -> Option<&str> {
    std::str::from_utf8(reply::bytes(value).ok()?).ok()
}

pub(super) fn field<'v>(map: &'v Value, name: &str) -> Option<&'v str> {
    text(map.as_map_iter()?.find(|(key, _)| text(key) == Some(name))?.1)
}
