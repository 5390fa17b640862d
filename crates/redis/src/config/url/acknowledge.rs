//! Parses the acknowledgement settings: `?replicas=1&acknowledge_within=100ms&fsync=yes`.

use std::{fmt, time::Duration};

use fencelock_store::{StoreError, url_duration};

use super::{Query, config};

/// The replication or persistence required before a grant is returned to the caller.
///
/// Acknowledgement makes it less likely that a failover loses a grant, but it is not consensus.
/// A failover may promote a replica that did not acknowledge, and one that did may restart empty.
///
/// [`Replicas`](Self::Replicas) and [`Disk`](Self::Disk) are *strict*: they also cover renewals,
/// downgrades and new limits, and fail while a replica is missing. A cluster supports neither.
///
/// A grant that is not acknowledged is undone, and a call that may still wait tries again. Without
/// a wait limit, a connected client with a strict setting gives up after 30 s. Until the grant is
/// undone, other callers find the lock busy, and a failover can restore it. They can then skip a
/// job that nobody runs.
///
/// A grant may first wait for another caller's acknowledgement, so a call can end up to three times
/// `acknowledge_within` after its wait limit. With a strict setting, make `request_timeout` two and
/// a half times `acknowledge_within`. For `fsync=yes` with `appendfsync everysec`, use
/// `acknowledge_within=2s&request_timeout=5s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Acknowledge {
    /// Requires only the primary's reply. In a URL, this is `replicas=0`.
    None,
    /// Requires this many replicas to have the grant in memory (`WAIT`).
    Replicas(u8),
    /// Requires the grant to be on disk on the primary and on `replicas` replicas (`WAITAOF`).
    /// Needs Redis 7.2 or newer with `appendonly yes`. On a server with data, turn that on with
    /// `CONFIG SET`, because changing only the configuration file loses the data.
    ///
    /// Valkey 8 and newer, and Redis 7.4.0 to 7.4.2, also need `appendfsync always`, which slows
    /// every write on the server. With `everysec` they answer before the sync, so grants fail with
    /// `Config` if the user may read that setting.
    Disk {
        /// The number of replicas that must write the grant to disk.
        replicas: u8,
    },
    /// Waits for every online replica to have the grant in memory (`WAIT`). At the timeout, the
    /// grant stands if at least one has it.
    ///
    /// A replica is online once it has loaded its copy of the data. A client notices a new one within
    /// about four seconds. The primary grants alone if it has none, hides its replication, denies
    /// `INFO` or lacks `WAIT`, and so does a member of a quorum.
    ///
    /// This covers a hand-off and the extension of its claim, but no later renewal, so a silent
    /// replica does not cost a holder its lock.
    #[default]
    OnlineReplicas,
}

impl fmt::Display for Acknowledge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("nobody"),
            Self::OnlineReplicas => f.write_str("the replicas"),
            Self::Replicas(1) => f.write_str("a replica"),
            Self::Replicas(count) => write!(f, "{count} replicas"),
            Self::Disk { replicas: 0 } => f.write_str("the disk"),
            Self::Disk { replicas } => {
                write!(f, "the disks of the primary and {replicas} replicas")
            }
        }
    }
}

/// The acknowledgement settings of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct AckSettings {
    pub(crate) level: Acknowledge,
    pub(crate) within: Option<Duration>,
    /// Set by `fsync=yes` without `replicas`, which adds the primary's disk to the default level.
    pub(crate) keeps_default: bool,
}

impl AckSettings {
    /// A healthy replica in another zone replies within a few milliseconds, so a slower one is
    /// probably down. The whole request has one second.
    const STRICT_TIMEOUT: Duration = Duration::from_millis(100);

    /// Nobody chose the default level for a known network, so it allows for a replica in another
    /// region.
    const ONLINE_TIMEOUT: Duration = Duration::from_millis(400);

    /// A shorter timeout would round to 0, which makes `WAIT` block forever.
    pub(crate) const MIN_TIMEOUT: Duration = Duration::from_millis(1);

    /// Returns whether grants wait for the replicas that are online.
    pub(crate) fn awaits_online_replicas(self) -> bool {
        self.level == Acknowledge::OnlineReplicas || self.keeps_default
    }

    /// Returns these settings without the default level.
    pub(crate) fn without_default(self) -> Self {
        let level = match self.level {
            Acknowledge::OnlineReplicas => Acknowledge::None,
            chosen => chosen,
        };
        Self { level, keeps_default: false, ..self }
    }

    /// Returns each level that a grant must reach, with its timeout.
    pub(crate) fn levels(self) -> Vec<(Acknowledge, Duration)> {
        let mut levels = Vec::new();
        if matches!(self.level, Acknowledge::Replicas(1..) | Acknowledge::Disk { .. }) {
            levels.push((self.level, self.within.unwrap_or(Self::STRICT_TIMEOUT)));
        }
        if self.awaits_online_replicas() {
            levels.push((Acknowledge::OnlineReplicas, self.within.unwrap_or(Self::ONLINE_TIMEOUT)));
        }
        levels
    }
}

/// The settings that every URL may have.
pub(super) const SETTINGS: [&str; 3] = ["replicas", "fsync", "acknowledge_within"];

const LONGEST_IN_URL: Duration = Duration::from_secs(u32::MAX as u64);

pub(super) fn read(query: &Query) -> Result<AckSettings, StoreError> {
    let replicas = query.get("replicas").map(replicas).transpose()?;
    let awaits_disk = match query.get("fsync") {
        None | Some("no") => false,
        Some("yes") => true,
        Some(_) => return Err(config("fsync in the Redis URL must be yes or no")),
    };
    let within = query.get("acknowledge_within").map(duration).transpose()?;

    let level = match replicas {
        _ if awaits_disk => Acknowledge::Disk { replicas: replicas.unwrap_or(0) },
        None => Acknowledge::OnlineReplicas,
        Some(0) => Acknowledge::None,
        Some(replicas) => Acknowledge::Replicas(replicas),
    };
    Ok(AckSettings { level, within, keeps_default: awaits_disk && replicas.is_none() })
}

fn replicas(text: &str) -> Result<u8, StoreError> {
    text.parse().map_err(|_| config("replicas in the Redis URL must be a number from 0 to 255"))
}

/// Parses a duration that has a unit, because `WAIT` itself counts milliseconds and not seconds.
fn duration(text: &str) -> Result<Duration, StoreError> {
    let has_unit = text.ends_with('s');
    match url_duration::parse(text, AckSettings::MIN_TIMEOUT..=LONGEST_IN_URL) {
        Some(duration) if has_unit => Ok(duration),
        _ => Err(config(
            "acknowledge_within in the Redis URL must be a duration of at least 1ms, such as \
             100ms or 2s",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::url::RedisUrl;

    #[test]
    fn each_level_is_parsed_in_every_kind_of_url() {
        for start in ["redis://h/1?", "redis+unix:///s?db=1&", "redis+sentinel://a,b/m/1?"] {
            for (query, level, within) in [
                ("replicas=0", Acknowledge::None, None),
                ("fsync=no", Acknowledge::OnlineReplicas, None),
                ("acknowledge_within=1s", Acknowledge::OnlineReplicas, Some(1_000)),
                ("replicas=2", Acknowledge::Replicas(2), None),
                ("replicas=1&acknowledge_within=250ms", Acknowledge::Replicas(1), Some(250)),
                ("fsync=yes&acknowledge_within=2s", Acknowledge::Disk { replicas: 0 }, Some(2_000)),
                ("fsync=yes&replicas=1", Acknowledge::Disk { replicas: 1 }, None),
            ] {
                let url: RedisUrl = format!("{start}{query}").parse().expect("a URL");
                let within = within.map(Duration::from_millis);
                assert_eq!(url.acknowledge.level, level, "{start}{query}");
                assert_eq!(url.acknowledge.within, within, "{start}{query}");
                assert_eq!(url.database, 1);
            }
        }
    }

    #[test]
    fn only_a_number_of_replicas_replaces_the_default() {
        for (query, is_kept) in [
            ("", true),
            ("fsync=yes", true),
            ("replicas=0", false),
            ("replicas=1", false),
            ("fsync=yes&replicas=0", false),
        ] {
            let url: RedisUrl = format!("redis://h?{query}").parse().expect("a URL");

            assert_eq!(url.acknowledge.awaits_online_replicas(), is_kept, "{query}");
        }
    }

    #[test]
    fn limit_has_a_unit_and_may_have_a_fraction() {
        let most = u64::from(u32::MAX);
        for (text, within) in [
            ("1.5s", Duration::from_millis(1_500)),
            ("2.5ms", Duration::from_micros(2_500)),
            ("1ms", Duration::from_millis(1)),
            ("+007s", Duration::from_secs(7)),
            ("4294967295ms", Duration::from_millis(most)),
            ("4294967295s", Duration::from_secs(most)),
        ] {
            let url = format!("redis://h?replicas=1&acknowledge_within={text}");

            let url: RedisUrl = url.parse().expect(text);

            assert_eq!(url.acknowledge.within, Some(within), "{text}");
        }
    }

    #[test]
    fn invalid_setting_is_named() {
        for (query, description) in [
            ("replicas=x", "replicas"),
            ("replicas=256", "replicas"),
            ("fsync=always", "fsync"),
            ("replicas=1&acknowledge_within=1", "acknowledge_within"),
            ("replicas=1&acknowledge_within=0ms", "acknowledge_within"),
            ("replicas=1&acknowledge_within=1.5", "acknowledge_within"),
            ("replicas=1&acknowledge_within=0.5ms", "at least 1ms"),
            ("replicas=1&acknowledge_within=4294967296s", "acknowledge_within"),
            ("replica=1", "'replicas'"),
        ] {
            let error = format!("redis://h?{query}").parse::<RedisUrl>().expect_err(query);
            assert!(error.to_string().contains(description), "{query}: {error}");
        }
    }
}
