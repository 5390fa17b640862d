//! Checks that clients and replicas can still authenticate after a failover.

use fencelock_store::{doctor::Check, shell::quoted};
use futures_util::future::join_all;

use super::{
    advice::CREDENTIALS,
    server::{Server, address, field},
};
use crate::config::url::RedisUrl;

/// Explains a failed connection to a replica. `primary` is one that accepted the connection.
pub(super) fn replica_failure(mut check: Check, url: &RedisUrl, primary: Option<&Server>) -> Check {
    check.detail = format!("replica {}: {}", address(url), check.detail);
    if let Some(primary) = primary
        && check.fix.as_deref() == Some(CREDENTIALS)
    {
        check.detail += "; all locks stop if it is promoted";
        check.fix = Some(format!(
            "users are not replicated, so create this user on that replica with the same password \
             and rules; see {}",
            primary.advice.command("ACL LIST")
        ));
    }
    check.tolerated()
}

/// Warns if a primary would lack the password that it needs as a replica.
pub(super) async fn rejoin(primary: &Server, replicas: &[Server]) -> Option<Check> {
    let masterauth = setting(primary, "masterauth").await?;
    if !masterauth.is_empty() {
        return None;
    }

    let mut queries = Vec::new();
    for replica in replicas {
        queries.push(setting(replica, "requirepass"));
        queries.push(setting(replica, "masterauth"));
    }
    queries.push(setting(primary, "requirepass"));

    let passwords = join_all(queries).await;
    let has_no_password = passwords.into_iter().flatten().all(|password| password.is_empty());
    if has_no_password {
        return None;
    }

    // The report must not contain a password. The shell stops if the variable is unset.
    let mut settings = r#"masterauth "${REPLICATION_PASSWORD:?}""#.to_owned();
    if let Some(replica) = replicas.first()
        && let Some(user) = setting(replica, "masteruser").await
        && !user.is_empty()
    {
        settings += &format!(" masteruser {}", quoted(&user));
    }

    let detail = format!(
        "{}: without masterauth, it cannot rejoin as a replica after a failover",
        primary.address
    );
    Some(Check::warn("failover", detail, primary.advice.configure(&settings)))
}

/// Reads a setting on demand, so that other checks never fetch a password.
async fn setting(server: &Server, name: &str) -> Option<String> {
    let reply = server.probe.call(&["CONFIG", "GET", name]).await.ok()?;
    field(&reply, name).map(str::to_owned)
}
