//! Rejects `appendfsync everysec` on the server versions whose `WAITAOF` then answers too early.

use std::sync::atomic::{AtomicU64, Ordering};

use fencelock_core::Moment;
use fencelock_store::{Clock, StoreError, StoreErrorKind};

use crate::{
    error::{self, Failure},
    notice,
    protocol::{
        command::Command,
        reply,
        request::{Order, Request, Resend},
    },
    topology::Topology,
};

const HIDDEN: &str = "this server confirms a grant before it is on disk unless appendfsync is always; \
    check that setting, or grant +config|get so that fencelock can";

/// Checks a server's `appendfsync` setting.
#[derive(Debug)]
pub(super) struct SyncPolicy {
    /// The last connection on which the server refused `CONFIG GET`.
    hidden_on: AtomicU64,
}

impl SyncPolicy {
    pub(super) fn new() -> Self {
        Self { hidden_on: AtomicU64::new(u64::MAX) }
    }

    /// Fails if the setting is `everysec`. A server that hides it only draws a warning, because the
    /// documented ACL does not include `CONFIG`.
    pub(super) async fn check(
        &self,
        server: &Topology,
        connection: u64,
        clock: &Clock,
        by: Moment,
    ) -> Result<(), Failure> {
        if self.hidden_on.load(Ordering::Relaxed) == connection {
            return Ok(());
        }

        let mut command = Command::new("CONFIG");
        command.arg("GET").arg("appendfsync");
        let mut request = Request::command(command, Resend::Idempotent, Order::Any);

        let settings = match server.send(&mut request, clock, by).await {
            Ok(response) => response.value,
            Err(error) if !is_unanswered(&error) => redis::Value::Nil,
            Err(_) => {
                return Err(Failure {
                    kind: StoreErrorKind::NotAcknowledged,
                    message: format!(
                        "{} accepted a write, but did not report appendfsync",
                        server.at()
                    ),
                    ..error::unreachable("", "")
                });
            }
        };

        let first_setting = settings.as_map_iter().and_then(|mut settings| settings.next());
        let policy = match first_setting {
            Some((_name, value)) => reply::bytes(value).ok(),
            None => None,
        };
        match policy {
            Some(b"everysec") => Err(Failure {
                kind: StoreErrorKind::Config,
                message: format!(
                    "{} confirms a grant before it is on disk, as its version does with appendfsync \
                     everysec; set appendfsync always, which slows every write on the server, or \
                     remove fsync=yes",
                    server.at()
                ),
                ..error::unreachable("", "")
            }),
            Some(_) => Ok(()),
            None => {
                self.hidden_on.store(connection, Ordering::Relaxed);
                notice::once(server.at(), HIDDEN);
                Ok(())
            }
        }
    }
}

fn is_unanswered(error: &StoreError) -> bool {
    matches!(error.kind(), StoreErrorKind::Unavailable | StoreErrorKind::Closed)
}
