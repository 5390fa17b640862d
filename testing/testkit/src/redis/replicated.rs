//! A primary, its replicas, and the sentinels that watch them.
//!
//! ```text
//!   sentinels --watch--> primary --replicates--> replicas
//!       `-- report the primary's address; promote a replica if the primary is down
//! ```
//! The Sentinels use either their default timers or shorter ones (`SENTINEL DEBUG`). With the
//! shorter timers a failover takes about a second, and an old primary is demoted immediately
//! instead of after ten seconds.

use std::collections::HashMap;
use std::time::Duration;

use super::{RedisServer, RedisServerBuilder};
use crate::process::eventually;

/// The service name that the Sentinels monitor.
const SERVICE: &str = "fencelock";

/// The first Sentinel's `down-after-milliseconds`, and the increment for each further one. With
/// equal values, all would start an election at once and repeatedly split the vote.
const DOWN_AFTER_MS: usize = 500;
const DOWN_AFTER_STEP_MS: usize = 400;

/// One Sentinel can start a failover, but still needs a majority to elect it.
const QUORUM: usize = 1;

/// An incomplete failover is retried after twice this time.
const FAILOVER_TIMEOUT_MS: usize = 2_000;

/// The timeout for every wait, sized for a busy machine.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// How much of each log is shown when a test fails.
const LOG_LINES: usize = 40;

/// Shorter Sentinel timers, in milliseconds.
///
/// During a failover, Sentinel polls a replica once a second. That must be less than five ping
/// periods, or it rejects the replica, and less than four publish periods, or another Sentinel
/// undoes the promotion.
const QUICK: [&str; 6] = ["info-period", "200", "publish-period", "500", "ask-period", "100"];

/// A replicated service.
#[derive(Debug)]
#[must_use = "everything ends with the value"]
pub struct Replicated {
    servers: Vec<RedisServer>,
    sentinels: Vec<RedisServer>,
}

impl Replicated {
    /// Starts a primary and its replicas without Sentinels. The first server is the primary.
    ///
    /// # Panics
    ///
    /// Panics if a server does not start, or the replicas do not follow.
    pub fn without_sentinels(replicas: usize) -> Self {
        Self::start_with(replicas, 0, false, |builder| builder)
    }

    /// Starts a primary, its replicas and three Sentinels with short timers.
    ///
    /// # Panics
    ///
    /// Panics if a server does not start, or they do not discover each other.
    pub fn start(replicas: usize) -> Self {
        Self::start_with(replicas, 3, true, |builder| builder)
    }

    /// Starts a service with the given number of Sentinels. `quick` selects the short timers, and
    /// `settings` configures each data server.
    ///
    /// # Panics
    ///
    /// Panics if a server does not start, or they do not discover each other.
    pub fn start_with(
        replicas: usize,
        sentinels: usize,
        quick: bool,
        settings: impl Fn(RedisServerBuilder) -> RedisServerBuilder,
    ) -> Self {
        let server = || settings(RedisServer::builder().config("repl-diskless-sync-delay", "0"));
        let primary = server().start();
        let port = primary.port().to_string();
        let replica = |_| server().config("replicaof", &format!("127.0.0.1 {port}")).start();
        let mut servers: Vec<RedisServer> = (0..replicas).map(replica).collect();

        // No Sentinel runs yet, so the primary cannot change during this wait.
        if replicas > 0 {
            primary.await_online_replicas(replicas);
        }

        servers.insert(0, primary);
        let sentinel = |number: usize| {
            let watch = |what: &str, value: &str| format!("{what} {SERVICE} {value}");
            let down_after = DOWN_AFTER_MS + number * DOWN_AFTER_STEP_MS;
            RedisServer::builder()
                .sentinel()
                .config("sentinel", &watch("monitor", &format!("127.0.0.1 {port} {QUORUM}")))
                .config("sentinel", &watch("down-after-milliseconds", &down_after.to_string()))
                .config("sentinel", &watch("failover-timeout", &FAILOVER_TIMEOUT_MS.to_string()))
                .start()
        };
        let service = Self { servers, sentinels: (0..sentinels).map(sentinel).collect() };
        if quick {
            for sentinel in &service.sentinels {
                sentinel.cli(&[&["SENTINEL", "DEBUG"], &QUICK[..]].concat());
            }
        }
        service.settle();
        service
    }

    /// Returns the `redis+sentinel` URL.
    #[must_use]
    pub fn url(&self) -> String {
        let hosts: Vec<String> = self.sentinels.iter().map(RedisServer::addr).collect();
        format!("redis+sentinel://{}/{SERVICE}", hosts.join(","))
    }

    /// Returns the data servers in start order.
    #[must_use]
    pub fn servers(&self) -> &[RedisServer] {
        &self.servers
    }

    /// Returns the sentinels.
    #[must_use]
    pub fn sentinels(&self) -> &[RedisServer] {
        &self.sentinels
    }

    /// Returns the primary according to the first Sentinel that replies, or the first server if
    /// there are no Sentinels.
    ///
    /// # Panics
    ///
    /// Panics if no sentinel answers.
    #[must_use]
    pub fn primary(&self) -> &RedisServer {
        if self.sentinels.is_empty() {
            return &self.servers[0];
        }
        let named =
            self.sentinels.iter().find_map(Self::reported_primary).expect("a sentinel answers");
        self.servers
            .iter()
            .find(|server| server.port() == named)
            .expect("the primary is a known server")
    }

    /// Returns the data servers that are not the primary.
    #[must_use]
    pub fn replicas(&self) -> Vec<&RedisServer> {
        let primary = self.primary().port();
        self.servers.iter().filter(|server| server.port() != primary).collect()
    }

    /// Waits until every reachable Sentinel reports a primary that is not on `port`.
    ///
    /// # Panics
    ///
    /// Panics if this takes more than a minute.
    pub fn await_failover_from(&self, port: u16) {
        eventually(SETTLED_WITHIN, "the sentinels promote a replica", || {
            let mut named = self.sentinels.iter().filter_map(Self::reported_primary).peekable();
            named.peek().is_some() && named.all(|named| named != port)
        });
    }

    /// Waits until all sentinels agree, and each replica follows the primary and is known to them.
    ///
    /// # Panics
    ///
    /// Panics if this takes more than a minute.
    pub fn settle(&self) {
        let count = self.servers.len() - 1;
        eventually(SETTLED_WITHIN, "the replicas follow the primary", || {
            self.primary().replication_info().matches("state=online").count() == count
        });
        eventually(SETTLED_WITHIN, "the sentinels know every server", || {
            let primary = self.primary().port();
            self.sentinels.iter().all(|sentinel| {
                let replicas = known(sentinel, "REPLICAS");
                let follows = |replica: &HashMap<String, String>| {
                    let says = |field: &str| replica.get(field).map(String::as_str);
                    says("flags") == Some("slave")
                        && says("master-link-status") == Some("ok")
                        && says("master-port") == Some(&primary.to_string())
                };
                Self::reported_primary(sentinel) == Some(primary)
                    && known(sentinel, "SENTINELS").len() == self.sentinels.len() - 1
                    && replicas.len() == count
                    && replicas.iter().all(follows)
            })
        });
    }

    fn reported_primary(sentinel: &RedisServer) -> Option<u16> {
        let answer = sentinel.try_cli(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE]).ok()?;
        let (_, port): (String, String) = redis::from_redis_value(answer).ok()?;
        port.parse().ok()
    }
}

/// Returns the fields of each replica or peer that a Sentinel knows.
fn known(sentinel: &RedisServer, what: &str) -> Vec<HashMap<String, String>> {
    let answer = sentinel.try_cli(&["SENTINEL", what, SERVICE]);
    answer.ok().and_then(|value| redis::from_redis_value(value).ok()).unwrap_or_default()
}

/// Prints the Sentinels' logs if the test has failed.
impl Drop for Replicated {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for sentinel in &self.sentinels {
            let log = std::fs::read_to_string(sentinel.directory().join("redis.log"));
            let log = log.unwrap_or_default();
            let skip = log.lines().count().saturating_sub(LOG_LINES);
            let tail: Vec<&str> = log.lines().skip(skip).collect();
            eprintln!("the sentinel at {}:\n{}", sentinel.addr(), tail.join("\n"));
        }
    }
}
