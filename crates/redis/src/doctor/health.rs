//! Checks a server's version, role, memory and clock. `None` means that `INFO` lacks the data.

use std::time::Duration;

use fencelock_core::StoreTime;
use fencelock_store::doctor::Check;

use super::{Setup, server::Server};
use crate::{dialects::Dialect, eviction};

/// The approximate memory use of one record with a short name.
const RECORD_BYTES: u64 = 210;

const MIB: u32 = 1024 * 1024;
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(1);

pub(super) fn version(server: &Server) -> Option<Check> {
    const NAME: &str = "version";
    const SUPPORTED: &str = "keep locks on Redis 7.0 or Valkey 7.2, or newer";

    if let Some(version) = server.reported("garnet_version") {
        // Garnet does not report whether `--lua-transaction-mode` is set.
        let detail = format!(
            "Garnet {version} does not run scripts atomically by default, so it can grant a lock \
             twice"
        );
        return Some(Check::fail(NAME, detail, SUPPORTED));
    }

    let (product, version) = server.product()?;
    let major_minor = server.version()?;
    let is_too_old = major_minor < (7, 0);

    Some(match imitation(server) {
        None if is_too_old => {
            Check::fail(NAME, format!("{product} {version} is too old"), SUPPORTED)
        }
        None => Check::ok(NAME, format!("{product} {version}")),
        Some(name) if is_too_old => {
            let detail = format!("{name} imitates {product} {version}, which is too old");
            Check::fail(NAME, detail, SUPPORTED)
        }
        Some(name) => Check::warn(NAME, format!("{name} is not supported"), SUPPORTED),
    })
}

/// Returns the real name and version of a server that imitates Redis.
fn imitation(server: &Server) -> Option<String> {
    for (name, field) in [("Dragonfly", "dragonfly_version"), ("Kvrocks", "kvrocks_version")] {
        if let Some(version) = server.reported(field) {
            return Some(format!("{name} {version}"));
        }
    }
    None
}

pub(super) fn role(setup: &Setup<'_>, server: &Server) -> Option<Check> {
    let scheme = setup.scheme();
    let address = &server.address;

    let wrong = |role: &str, instead: &str| {
        Check::fail("role", format!("the server is {role}"), format!("use {instead}"))
    };

    if server.mode() == Some("sentinel") {
        return Some(wrong("a Sentinel", &format!("{scheme}+sentinel://{address}/SERVICE")));
    }
    if server.mode() == Some("cluster") && !setup.is_cluster() {
        return Some(wrong("part of a cluster", &format!("{scheme}+cluster://{address}")));
    }

    let role = server.reported("role")?;
    if role == "master" {
        return Some(Check::ok("role", "primary"));
    }

    let primary = match server.info("master_host").zip(server.info("master_port")) {
        Some((host, port)) => format!("its primary, {host}:{port}"),
        None => "its primary".to_owned(),
    };
    Some(wrong("a replica", &primary))
}

/// Returns `maxmemory` or `maxmemory_policy` from `INFO`, or else from `CONFIG`.
fn memory_setting<'s>(server: &'s Server, field: &str) -> Option<&'s str> {
    server.info(field).or_else(|| server.config(&field.replace('_', "-")))
}

pub(super) fn eviction(setup: &Setup<'_>, server: &Server) -> Option<Check> {
    const NAME: &str = "eviction";
    const COST: &str = "the fix makes a full server refuse new data, so a cache needs another \
        server for its locks, the same for every client";

    let fix = server.advice.configure("maxmemory-policy noeviction");
    if let Some(policy) = eviction::policy(|field| memory_setting(server, field)) {
        let detail = format!("{policy} can evict a held lock and admit a second holder; {COST}");
        let check = if setup.url.accepts_eviction { Check::warn } else { Check::fail };
        return Some(check(NAME, detail, fix));
    }

    Some(match memory_setting(server, "maxmemory_policy") {
        Some("noeviction") => Check::ok(NAME, "the policy is noeviction"),
        Some(policy) => Check::ok(NAME, format!("{policy} has no effect until maxmemory is set")),
        None => {
            let evicted = server.number("evicted_keys")?;
            if evicted == 0 {
                return None;
            }

            let detail = format!("the policy is hidden, but {evicted} keys were evicted; {COST}");
            Check::warn(NAME, detail, fix)
        }
    })
}

pub(super) fn hidden_eviction(server: &Server) -> Check {
    let mut check = server.or_unknown("eviction", None);
    check.detail = format!("the server is used, although it may evict locks: {}", check.detail);
    check
}

pub(super) fn memory(setup: &Setup<'_>, server: &Server) -> Option<Check> {
    if server.refuses("OOM") && server.info("maxmemory").is_none() {
        return Some(Check::fail("memory", "full: writes are refused", "raise maxmemory"));
    }

    let exempt = server.number("mem_not_counted_for_evict").unwrap_or(0);
    let used = server.number("used_memory")?.saturating_sub(exempt);
    let limit: u64 = memory_setting(server, "maxmemory")?.parse().ok()?;
    let free = limit.saturating_sub(used);

    let mut detail = match limit {
        0 => format!("{} used, no limit", size(used)),
        _ => format!("{} of {} free, for {} names", size(free), size(limit), free / RECORD_BYTES),
    };
    if setup.dialect == Dialect::Native {
        let retain = setup.request.retain.as_duration();
        detail += &format!("; a name keeps about {RECORD_BYTES} bytes for {retain:?} after use");
    }

    let used_mib = used.div_ceil(u64::from(MIB));
    let fix = server.advice.configure(&format!("maxmemory {}mb", 2 * used_mib));
    let condition = "apply the fix only if the machine has that much memory";

    Some(if limit > 0 && free == 0 {
        Check::fail("memory", format!("full: {detail}; {condition}"), fix)
    } else if free < limit / 10 {
        Check::warn("memory", format!("over 90% full: {detail}; {condition}"), fix)
    } else {
        Check::ok("memory", detail)
    })
}

fn size(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(MIB))
}

pub(super) fn clock(server: &Server) -> Option<Check> {
    let micros = server.number("server_time_usec")?;
    let time = StoreTime::from_micros(micros);

    // Only the part of the offset that the round trip cannot explain counts.
    let (offset, direction) = if time > server.sampled.end {
        (time.saturating_since(server.sampled.end), "ahead of")
    } else {
        (server.sampled.start.saturating_since(time), "behind")
    };

    let detail = format!("{offset:.1?} {direction} this machine");
    Some(if offset.is_zero() {
        Check::ok("clock", "matches this machine to within a round trip")
    } else if offset <= MAX_CLOCK_OFFSET {
        Check::ok("clock", detail)
    } else {
        Check::warn(
            "clock",
            detail + "; a clock step or failover can end leases early",
            "on both machines, while no lock is held: timedatectl set-ntp true",
        )
    })
}
