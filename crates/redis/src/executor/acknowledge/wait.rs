//! Asks a primary how many replicas or disks have a round's writes, and reads its reply.

use std::{sync::atomic::Ordering, time::Duration};

use fencelock_core::Moment;
use fencelock_store::{StoreError, StoreErrorKind};
use futures_util::future::join;
use redis::Value;

use super::round::Round;
use crate::{
    connection::{Response, replicas},
    protocol::{
        command::Command,
        reply,
        request::{Order, Request, Resend},
        route::Route,
    },
};

/// The advice given when too few replicas acknowledge.
const REPLICA_ADVICE: &str = "keep the replicas running and connected";

/// A reply to `WAIT` or `WAITAOF`.
pub(super) struct Counted {
    pub(super) response: Response,
    /// The position of the command on its connection.
    pub(super) position: u64,
    /// How long the server was allowed to wait.
    pub(super) limit: Duration,
    /// If the count fell short, the server has waited at least until this time.
    pub(super) waited_until: Moment,
}

impl Round<'_> {
    /// Waits for `write` and earlier ones to be acknowledged, and returns the server's last count.
    ///
    /// A replica that reads a write together with the primary's question answers before it syncs,
    /// and then not for up to a second. Each blocking command asks once, so `WAIT` goes first and
    /// holds `WAITAOF` back until the replicas have the write. They share a round trip, and each
    /// gets half of the time.
    pub(super) async fn count(&self, write: &Response) -> Result<Counted, StoreError> {
        let limit = self.limit();
        let route = &write.route;
        if !self.rounds.awaits_disk() {
            return self.wait(route, limit).await;
        }
        if self.replicas == 0 {
            return self.wait_for_disks(route, limit).await;
        }

        let half = limit / 2;
        let (is_lagging, counted) =
            join(self.is_lagging(write, half), self.wait_for_disks(route, half)).await;
        let mut counted = counted?;

        // `WAIT` did not use up its half. If it was refused, this is the second question.
        if !is_lagging && check_disks(&counted.response.value, self.replicas).is_err() {
            counted = self.wait_for_disks(route, half).await?;
        }
        Ok(Counted { limit, ..counted })
    }

    /// Sends `WAIT`, and returns whether it reached `limit`. A refusal is no error, because
    /// `WAITAOF` alone gives the same guarantee.
    async fn is_lagging(&self, write: &Response, limit: Duration) -> bool {
        let refused_on = &self.rounds.wait_refused_on;
        if refused_on.load(Ordering::Relaxed) == write.connection {
            return false;
        }

        match self.wait(&write.route, limit).await {
            Ok(counted) => check_replicas(&counted.response.value, self.replicas).is_err(),
            Err(error) if error.kind() == StoreErrorKind::Unavailable => false,
            Err(_) => {
                refused_on.store(write.connection, Ordering::Relaxed);
                false
            }
        }
    }

    /// Sends `WAIT`, which the server ends after `limit`.
    pub(super) async fn wait(&self, route: &Route, limit: Duration) -> Result<Counted, StoreError> {
        let mut command = Command::with_capacity(3, 48);
        command.arg("WAIT");
        self.block(command, route, limit).await
    }

    /// Sends `WAITAOF`, which the server ends after `limit`.
    async fn wait_for_disks(&self, route: &Route, limit: Duration) -> Result<Counted, StoreError> {
        let mut command = Command::with_capacity(4, 48);
        command.arg("WAITAOF").arg(1_u64);
        self.block(command, route, limit).await
    }

    /// Adds the number of replicas and the timeout to a blocking command, and sends it.
    async fn block(
        &self,
        mut command: Command,
        route: &Route,
        limit: Duration,
    ) -> Result<Counted, StoreError> {
        let millis = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
        // A timeout of zero would block forever.
        command.arg(u64::from(self.replicas)).arg(millis.max(1));
        let mut request = request_to(route, command);

        let waited_until = self.clock.now().saturating_add(limit);
        let response = self.servers.send(&mut request, self.clock, self.by).await?;
        Ok(Counted { response, position: request.position, limit, waited_until })
    }

    /// Returns how many replicas are online now, if the server that sent `earlier` is still a primary.
    pub(super) async fn recount(&self, earlier: &Response) -> Option<u8> {
        let mut request = request_to(&earlier.route, replicas::query());
        let info = self.servers.send(&mut request, self.clock, self.by).await.ok()?;

        if info.connection != earlier.connection {
            return None;
        }
        replicas::count_online(&info.value)
    }
}

fn request_to(route: &Route, command: Command) -> Request {
    let mut request = Request::command(command, Resend::Never, Order::Any);
    request.route = route.clone();
    request
}

/// Checks that a reply to `WAITAOF` counts the primary and `required` replicas.
pub(super) fn check_disks(counted: &Value, required: u8) -> Result<(), String> {
    let [primary, replicas] = reply::list(counted).unwrap_or_default() else {
        return Err("the WAITAOF reply is not a pair of counts".to_owned());
    };
    let primary = read_count(primary)?;
    let replicas = read_count(replicas)?;
    let primary_has_synced = primary >= 1;
    let replicas_have_synced = replicas >= i64::from(required);

    if primary_has_synced && replicas_have_synced {
        Ok(())
    } else if primary_has_synced {
        Err(format!("{replicas} replica(s) wrote it to disk; {REPLICA_ADVICE}"))
    } else if replicas_have_synced {
        Err("the primary has not written it to disk".to_owned())
    } else {
        Err(format!(
            "the primary has not written it to disk, and only {replicas} replica(s) have; \
             {REPLICA_ADVICE}"
        ))
    }
}

/// Checks that a reply to `WAIT` counts `required` replicas.
pub(super) fn check_replicas(counted: &Value, required: u8) -> Result<(), String> {
    let replicas = read_count(counted)?;
    if replicas < i64::from(required) {
        return Err(format!("only {replicas} of {required} replied in time; {REPLICA_ADVICE}"));
    }
    Ok(())
}

pub(super) fn read_count(value: &Value) -> Result<i64, String> {
    reply::number(value)
        .map_err(|_| "the WAIT or WAITAOF reply contains an invalid count".to_owned())
}
