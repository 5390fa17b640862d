//! Detects compare-and-delete support: `DELEX key IFEQ value` in Redis 8.4 and later, or `DELIFEQ
//! key value` in Valkey 9 and later.
//!
//! Support is inferred from each connection's handshake, without an extra request. If the server
//! rejects the command anyway, it is not tried again.

use std::sync::atomic::{AtomicU8, Ordering};

use redis::Value;

use crate::protocol::command::Command;

/// The compare-and-delete command that a server supports, shared by all its connections.
#[derive(Debug, Default)]
pub(crate) struct CompareAndDelete(AtomicU8);

const UNKNOWN: u8 = 0;
const DELEX: u8 = 1;
const DELIFEQ: u8 = 2;

impl CompareAndDelete {
    /// Resets the state after a rejection, or for a new connection that may reach another server.
    pub(crate) fn forget(&self) {
        self.0.store(UNKNOWN, Ordering::Relaxed);
    }

    /// Infers support from the version in `INFO`.
    pub(crate) fn learn(&self, info: &Value) {
        let text = match info {
            Value::BulkString(bytes) => std::str::from_utf8(bytes).unwrap_or_default(),
            Value::SimpleString(text) | Value::VerbatimString { text, .. } => text,
            _ => return,
        };

        // Valkey also reports Redis version 7.2.
        let command = match (version(text, "valkey_version"), version(text, "redis_version")) {
            (Some(version), _) if version >= (9, 0) => DELIFEQ,
            (None, Some(version)) if version >= (8, 4) => DELEX,
            _ => return,
        };
        self.0.store(command, Ordering::Relaxed);
    }

    /// Returns whether the server is known to have the command.
    pub(crate) fn is_supported(&self) -> bool {
        self.0.load(Ordering::Relaxed) != UNKNOWN
    }

    /// Builds the command, if the server has one.
    pub(crate) fn delete(&self, key: &[u8], value: &[u8]) -> Option<Command> {
        const OVERHEAD_BYTES: usize = 64;

        let mut command = Command::with_capacity(4, key.len() + value.len() + OVERHEAD_BYTES);
        match self.0.load(Ordering::Relaxed) {
            DELEX => command.arg("DELEX").arg(key).arg("IFEQ").arg(value),
            DELIFEQ => command.arg("DELIFEQ").arg(key).arg(value),
            _ => return None,
        };
        Some(command)
    }
}

/// Returns the major and minor version in the field `name` of `INFO`.
fn version(info: &str, name: &str) -> Option<(u32, u32)> {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let mut parts = value.trim().split('.');
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn support_is_inferred_from_the_version() {
        let has = |info: &str| {
            let compare_and_delete = CompareAndDelete::default();
            compare_and_delete.learn(&Value::BulkString(info.as_bytes().to_vec()));
            compare_and_delete.0.into_inner()
        };
        for (info, what) in [
            ("redis_version:7.0.15\r\n", UNKNOWN),
            ("redis_version:8.2.9\r\n", UNKNOWN),
            ("redis_version:8.4.0\r\n", DELEX),
            ("redis_version:10.0.0\r\n", DELEX),
            ("redis_version:7.2.4\r\nvalkey_version:8.1.0\r\n", UNKNOWN),
            ("redis_version:7.2.4\r\nvalkey_version:9.0.0\r\n", DELIFEQ),
            ("redis_version:255.255.255\r\n", DELEX),
            ("redis_version:8\r\n", UNKNOWN),
            ("", UNKNOWN),
        ] {
            assert_eq!(has(info), what, "{info}");
        }
    }
}
