//! Makes the write for every grant of a round, and judges them all by one count of replicas.
//!
//! `WAIT` shares the round trip of the writes. It counts only if it has followed them all on their
//! connection, which a redirection, a reconnection or a flushed script cache can prevent. Another
//! one is sent in that case.

use std::time::Duration;

use fencelock_core::Moment;
use fencelock_store::{Clock, StoreError, rt::IgnorePoison};
use futures_util::future::{OptionFuture, join, join_all};

use super::{
    Key, Pending, Rounds,
    errors::{DEFAULT_ADVICE, RECONNECTED},
    wait::{Counted, check_disks, check_replicas, read_count},
};
use crate::{
    config::url::Acknowledge,
    connection::Response,
    error::{self, Failure},
    protocol::reply,
    topology::Topology,
};

/// The requests that acknowledge some grants of one server.
pub(super) struct Round<'a> {
    pub(super) rounds: &'a Rounds,
    pub(super) servers: &'a Topology,
    pub(super) clock: &'a Clock,
    /// How many replicas to wait for.
    pub(super) replicas: u8,
    /// The latest deadline of its grants.
    pub(super) by: Moment,
}

/// A grant and the reply to its write.
struct Written {
    grant: Pending,
    write: Response,
}

impl<'a> Round<'a> {
    /// Returns `None` if there are no grants.
    pub(super) fn new(
        rounds: &'a Rounds,
        servers: &'a Topology,
        clock: &'a Clock,
        grants: &[Pending],
    ) -> Option<Self> {
        let replicas = grants.iter().map(|grant| grant.replicas).max()?;
        let by = grants.iter().map(|grant| grant.by).max()?;
        Some(Self { rounds, servers, clock, replicas, by })
    }

    /// Returns how long the server may wait from now, which leaves time for its reply.
    pub(super) fn limit(&self) -> Duration {
        let time_left = self.by.saturating_since(self.clock.now());
        self.rounds.within.min(time_left / 4 * 3)
    }

    /// Acknowledges `grants`, and sends each its result.
    pub(super) async fn acknowledge(&self, mut grants: Vec<Pending>) {
        let limit = self.limit();
        let route = grants[0].write.route.clone();
        let pipelined = (!self.rounds.awaits_disk()).then(|| self.wait(&route, limit));
        let writes = grants
            .iter_mut()
            .map(|grant| self.servers.send(&mut grant.write, self.clock, grant.by));
        let (writes, pipelined) = join(join_all(writes), OptionFuture::from(pipelined)).await;

        if let Some(Err(error)) = &pipelined
            && self.rounds.level == Acknowledge::OnlineReplicas
            && error::is_missing_command(error, "wait")
        {
            self.accept_without_wait(grants);
            return;
        }

        let mut written = Vec::new();
        for (grant, write) in grants.into_iter().zip(writes) {
            match self.check_write(&grant, write, limit) {
                Ok(write) => written.push(Written { grant, write }),
                Err(error) => finish(grant, Err(error)),
            }
        }
        let Some(last) = written.last() else { return };

        let count = async {
            match pipelined {
                Some(Ok(counted)) if has_followed(&counted, &written) => Ok(counted),
                _ => self.count(&last.write).await,
            }
        };
        // The setting can change at any time, and reading it shares the round trip.
        let (policy, counted) = join(self.check_sync_policy(&last.write), count).await;

        match (counted, policy) {
            (Ok(counted), Ok(())) => self.judge(written, &counted).await,
            (Ok(_), Err(failure)) => fail_all(written, &failure.into()),
            (Err(error), _) => fail_all(written, &self.rounds.failed(limit, error)),
        }
    }

    /// Accepts the grants of a server that cannot wait for its replicas, now and from now on.
    fn accept_without_wait(&self, grants: Vec<Pending>) {
        let server = grants[0].incarnation.clone();
        self.rounds.without_wait.lock().ignore_poison().extend(server);

        for grant in grants {
            finish(grant, Ok(()));
        }
    }

    /// Checks that the granting server made the write, and returns its reply.
    fn check_write(
        &self,
        grant: &Pending,
        write: Result<Response, StoreError>,
        limit: Duration,
    ) -> Result<Response, StoreError> {
        // The replies of `confirm.lua`.
        const WROTE_EXISTING_KEY: i64 = 1;
        const WROTE_ABSENT_KEY: i64 = 2;

        let rounds = self.rounds;
        let write = write.map_err(|error| rounds.failed(limit, error))?;
        let is_written = match reply::number(&write.value) {
            Ok(WROTE_EXISTING_KEY) => true,
            Ok(WROTE_ABSENT_KEY) => grant.key == Key::Optional,
            _ => false,
        };
        if !is_written {
            return Err(rounds.missing(limit, "the lease has already ended"));
        }

        match (&grant.incarnation, &write.server_info.incarnation) {
            (Some(granted), Some(wrote)) if granted == wrote => Ok(write),
            (Some(_), Some(_)) => Err(rounds.missing(limit, RECONNECTED)),
            _ => Err(rounds.missing_run_id(limit, &write.server_info)),
        }
    }

    /// Fails if the server that made `write` would report it on disk too early.
    async fn check_sync_policy(&self, write: &Response) -> Result<(), Failure> {
        if !self.rounds.awaits_disk() || !write.server_info.confirms_before_sync {
            return Ok(());
        }

        let policy = &self.rounds.sync_policy;
        policy.check(self.servers, write.connection, self.clock, self.by).await
    }

    /// Sends each grant the result of the count that followed its write.
    async fn judge(&self, written: Vec<Written>, counted: &Counted) {
        let mut replicas = self.replicas;

        // A replica that has stopped since it was counted will never answer.
        if self.rounds.level == Acknowledge::OnlineReplicas
            && written.iter().any(|it| self.check_count(&it.grant, counted, replicas).is_err())
            && let Some(online) = self.recount(&counted.response).await
        {
            replicas = online;
        }

        for Written { grant, write } in written {
            // `WAIT` covers only the writes of its own connection.
            let result = if write.connection == counted.response.connection {
                self.check_count(&grant, counted, replicas)
            } else {
                Err(RECONNECTED.to_owned())
            };
            finish(grant, result.map_err(|why| self.rounds.missing(counted.limit, &why)));
        }
    }

    /// Checks that enough of `replicas` have the grant. The error describes the shortfall.
    fn check_count(&self, grant: &Pending, counted: &Counted, replicas: u8) -> Result<(), String> {
        let count = &counted.response.value;
        match self.rounds.level {
            Acknowledge::Disk { .. } => check_disks(count, replicas),
            Acknowledge::OnlineReplicas => {
                // A wait that was cut short does not excuse a replica that would answer in time.
                let timeout = grant.granted_at.saturating_add(self.rounds.within);
                let has_timed_out = counted.waited_until >= timeout;
                if has_timed_out && read_count(count)? > 0 {
                    return Ok(());
                }
                check_replicas(count, replicas).map_err(|why| format!("{why}{DEFAULT_ADVICE}"))
            }
            Acknowledge::None | Acknowledge::Replicas(_) => check_replicas(count, replicas),
        }
    }
}

/// Returns whether the count was submitted after every write, on the same connection.
fn has_followed(counted: &Counted, written: &[Written]) -> bool {
    written.iter().all(|Written { grant, write }| {
        write.connection == counted.response.connection && grant.write.position < counted.position
    })
}

fn fail_all(written: Vec<Written>, error: &StoreError) {
    for Written { grant, .. } in written {
        finish(grant, Err(error.clone()));
    }
}

fn finish(grant: Pending, result: Result<(), StoreError>) {
    // The caller may have been cancelled.
    let _ = grant.result.send(result);
}
