//! Recognises the cluster's own nodes, because a former node's address can go to another server.
//!
//! A server belongs to the cluster if its slot map shares a node ID with the client's last one, or has
//! the same addresses. Loopback addresses from a remote seed do not count, because each host could
//! have its own cluster there. The seeds are not checked: they define the cluster, which may be
//! rebuilt behind them.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use fencelock_store::{StoreErrorKind, rt::IgnorePoison};
use redis::Value;

use super::{map::SlotMap, nodes::endpoint_of};
use crate::{
    error::{self, Failure},
    protocol::route::Address,
};

/// A standalone server's error for any `CLUSTER` command contains this.
pub(super) const STANDALONE: &str = "cluster support disabled";

/// The nodes of the last slot map, including those never contacted.
pub(super) struct Membership {
    members: Mutex<Members>,
    has_remote_seed: bool,
}

#[derive(Default)]
struct Members {
    ids: BTreeSet<String>,
    addresses: BTreeSet<Address>,
}

impl Membership {
    pub(super) fn new(seeds: &[Address]) -> Self {
        let has_remote_seed = !seeds.iter().all(is_local);
        Self { members: Mutex::default(), has_remote_seed }
    }

    pub(super) fn learn(&self, map: &SlotMap) {
        *self.members() = Members { ids: map.ids.clone(), addresses: map.members.clone() };
    }

    pub(super) fn addresses(&self) -> BTreeSet<Address> {
        self.members().addresses.clone()
    }

    /// Fails if the reply of `asked` to `CLUSTER SLOTS` does not describe this cluster.
    pub(super) fn check(&self, slots: &Value, asked: &str, at: &str) -> Result<(), Failure> {
        if let Value::ServerError(refusal) = slots {
            let text = refusal.details().unwrap_or_default();
            return check_refusal(refusal.code(), text, at);
        }

        match SlotMap::read(slots, asked) {
            Ok(map) if self.matches(&map) => Ok(()),
            _ => Err(stranger(at, "its slot map has no known node")),
        }
    }

    fn matches(&self, map: &SlotMap) -> bool {
        let members = self.members();
        let shares_an_id = !members.ids.is_disjoint(&map.ids);

        let is_ambiguous = self.has_remote_seed && map.members.iter().any(is_local);

        // Proxies that imitate a cluster may each invent their own IDs.
        shares_an_id || (members.addresses == map.members && !is_ambiguous)
    }

    fn members(&self) -> MutexGuard<'_, Members> {
        self.members.lock().ignore_poison()
    }
}

fn is_local(address: &Address) -> bool {
    endpoint_of(address).is_local()
}

fn check_refusal(code: &str, text: &str, at: &str) -> Result<(), Failure> {
    if text.contains(STANDALONE) {
        return Err(stranger(at, "it is a standalone server"));
    }

    let failure = error::from_server(code, text, at);
    if failure.kind == StoreErrorKind::Unavailable {
        // The server is loading or busy, so a later connection must ask again.
        return Err(failure);
    }

    // Refusing a server that withholds its map would require the permission on every node.
    Ok(())
}

/// Builds a failure that makes the client refresh its map, as an unreachable node does.
fn stranger(at: &str, cause: &str) -> Failure {
    let message = format!(
        "{at} does not belong to the cluster; check that the URL names a current node, and that \
         the nodes announce their own addresses"
    );
    Failure { message, ..error::unreachable(at, cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a reply with one slot for each port and node ID.
    fn slots(host: &str, nodes: &[(i64, &str)]) -> Value {
        let text = |text: &str| Value::BulkString(text.into());
        let ranges = nodes.iter().map(|&(port, id)| {
            let node = Value::Array(vec![text(host), Value::Int(port), text(id)]);
            Value::Array(vec![Value::Int(port), Value::Int(port), node])
        });
        Value::Array(ranges.collect())
    }

    /// Returns whether a client of `seed` accepts a node, if all nodes announce `host`.
    fn accepts_at(seed: &str, host: &str, known: &[(i64, &str)], reply: &[(i64, &str)]) -> bool {
        let membership = Membership::new(&[seed.into()]);
        membership.learn(&SlotMap::read(&slots(host, known), seed).expect("a map"));
        membership.check(&slots(host, reply), &format!("{host}:1"), "the node").is_ok()
    }

    fn accepts(known: &[(i64, &str)], reply: &[(i64, &str)]) -> bool {
        accepts_at("host:1", "host", known, reply)
    }

    #[test]
    fn loopback_addresses_from_a_remote_seed_identify_no_cluster() {
        let known = [(1, "a"), (2, "b")];
        let other = [(1, "x"), (2, "y")];

        assert!(!accepts_at("host:1", "127.0.0.1", &known, &other));
        assert!(accepts_at("host:1", "127.0.0.1", &known, &known));
        assert!(accepts_at("localhost:1", "127.0.0.1", &known, &other));
    }

    #[test]
    fn member_shares_one_id_or_every_address() {
        let known = [(1, "a"), (2, "b")];

        assert!(accepts(&known, &[(3, "b"), (4, "c")]));
        assert!(accepts(&known, &[(1, "x"), (2, "y")]));
        assert!(!accepts(&known, &[(1, "x"), (3, "y")]));
        assert!(!accepts(&known, &[]));
    }

    #[test]
    fn empty_id_identifies_no_node() {
        assert!(accepts(&[(1, "")], &[(1, "")]));
        assert!(!accepts(&[(1, "")], &[(2, "")]));
    }

    #[test]
    fn server_that_cannot_answer_yet_is_not_trusted() {
        for code in ["LOADING", "BUSY"] {
            assert!(check_refusal(code, "", "the node").is_err(), "{code}");
        }
    }
}
