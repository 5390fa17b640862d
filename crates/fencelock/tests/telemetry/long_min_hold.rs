//! Tests a `min_hold` that exceeds the maximum TTL of real servers, and the warning about it.

use std::time::Duration;

use fencelock::{Client, Released, admin::Inspection, config::RestartGuard};

use crate::{
    capture,
    support::{TIMEOUT, quorum_builder, quorum_servers, secs, take},
};

const MAX_TTL: Duration = secs(600);

/// Releases a lock at once. Returns for how long the store keeps it, and the number of warnings.
async fn release(client: &Client, name: &str, min_hold: Duration) -> (Duration, usize) {
    let guard = take(client.mutex(name).min_hold(min_hold)).await;
    assert_eq!(guard.release().await, Released::Held, "{name}");
    let Ok(Inspection::Held(holder)) = client.inspect(name).await else { panic!("{name} is free") };

    let lock = format!(r#""lock": "{name}""#);
    let is_warning = |line: &&str| line.contains("maximum TTL") && line.contains(&lock);
    (holder.remaining.unwrap(), capture::text().lines().filter(is_warning).count())
}

#[tokio::test]
async fn lock_is_kept_for_the_maximum_ttl_with_a_warning_only_if_min_hold_is_longer() {
    capture::install();
    let servers = quorum_servers(MAX_TTL).await;
    let quorum = || quorum_builder(&servers).max_ttl(MAX_TTL);
    let single = || Client::builder(servers[0].url()).request_timeout(TIMEOUT);
    let uptime = RestartGuard::Uptime(MAX_TTL);

    let clients = [
        ("quorum", quorum().build()),
        ("redisson", quorum().dialect("redisson").build()),
        ("nodes", quorum().max_ttl(MAX_TTL * 2).restart_guard(uptime).build()),
        ("uptime", single().restart_guard(uptime).build()),
        ("strict", single().restart_guard(RestartGuard::Strict(MAX_TTL)).build()),
    ];
    for (kind, client) in clients {
        let client = client.unwrap();
        for (min_hold, expected_warnings) in [(MAX_TTL, 0), (MAX_TTL * 6, 1)] {
            let name = format!("min-hold:{kind}:{expected_warnings}");
            let (kept, warnings) = release(&client, &name, min_hold).await;

            assert!(kept > MAX_TTL - secs(60) && kept < MAX_TTL + secs(1), "{name}: {kept:?}");
            assert_eq!(warnings, expected_warnings, "{name}");
        }
    }
}
