//! Refuses new grants on a server that may evict the keys of held locks.
//!
//! Every other request still works there, so that a running holder keeps its lock.

use fencelock_store::StoreErrorKind;

use crate::error::{self, Failure};

/// The URL parameter that accepts such a server.
pub(crate) const ACCEPT: &str = "danger_accept_eviction";

/// Returns the eviction policy from `INFO memory` if it can remove a lock.
///
/// Lock keys have a TTL, so the `volatile-*` policies evict them too. A server that does not report
/// its memory limit is assumed to have one, as Redis Cloud does.
pub(crate) fn policy<'a>(field: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
    let policy = field("maxmemory_policy")?;
    let has_limit = field("maxmemory") != Some("0");
    if !has_limit || policy == "noeviction" {
        return None;
    }
    Some(policy.to_owned())
}

/// Builds the failure of a grant on the server `at`, which has this policy.
pub(crate) fn refusal(at: &str, policy: &str) -> Failure {
    let message = format!(
        "{at} has maxmemory-policy {policy}, which can evict a held lock and admit a second \
         holder; set it to noeviction; if this server is a cache, move every client's locks to \
         another one instead, because a full cache would refuse writes; if two holders only waste \
         work, add {ACCEPT}=true to the URL"
    );
    Failure { kind: StoreErrorKind::Config, message, ..error::unreachable(at, "") }
}
