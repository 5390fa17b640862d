//! Waits for replicas or disks to acknowledge a grant.
//!
//! After a grant, a separate connection runs `confirm.lua` and then `WAIT` or `WAITAOF`. If too few
//! acknowledgements arrive in time, the acquire releases the lock and fails. The connection is
//! separate because `WAIT` blocks every later command: with a stopped replica, unrelated locks
//! would be delayed by the whole timeout. Only a store's first grant accepts a brief delay, so that
//! a process that locks once need not wait for a second connection.
//!
//! `WAIT` covers only writes made by its own connection, so `confirm.lua` makes a write that
//! changes nothing. Replication preserves order, so a replica that has this write also has the
//! grant. This also covers leases created by another client's hand-off or by an earlier copy of the
//! request.
//!
//! One task per runtime and server acknowledges grants in [rounds](round). Grants that arrive during
//! a round form the next one, so a grant waits for at most two rounds under any load.
//!
//! A round may last as long as a lease, and its connection may be silent. The next round therefore
//! starts early once one of its grants has spent half of its time waiting. Each write has its own
//! grant's deadline, because only a timeout makes the pool replace a connection. Rounds may overlap
//! on one connection, since a `WAIT` covers all earlier writes.
//!
//! The acknowledgement must come from the server process that made the grant. It is rejected if the
//! server does not identify its incarnation.

mod errors;
mod round;
mod sync_policy;
mod wait;

use std::{
    mem::take,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use fencelock_core::{Incarnation, LockName, Moment};
use fencelock_store::{
    Clock, Reply, StoreError,
    fork::Lazy,
    rt::{
        self, IgnorePoison,
        sync::{mpsc, oneshot},
    },
};

use self::{round::Round, sync_policy::SyncPolicy};
use super::Executor;
use crate::{
    config::url::Acknowledge,
    protocol::{
        command::Command,
        request::{Order, Request, Resend},
        script::{Script, script},
    },
    topology::Topology,
};

static CONFIRM: Lazy<Script> = script!("confirm.lua");

/// Queues grants for acknowledgement at one level.
#[derive(Debug)]
pub(crate) struct Acknowledgement {
    rounds: Arc<Rounds>,
    /// The queue of each task. Dropping a queue ends its task.
    queues: Mutex<Vec<(QueueId, mpsc::UnboundedSender<Pending>)>>,
    /// Whether the next round may block the connection that made its grant. Only the first one may.
    may_block_caller: AtomicBool,
}

/// The runtime and the granting server that the grants of one round have in common.
type QueueId = (rt::RuntimeId, Option<Incarnation>);

/// What a request has done to a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// It is part of a grant, so a failover that loses it admits a second holder at once.
    Grant,
    /// It is a renewal, a downgrade, a new limit or a read, which only a strict level covers.
    Other,
}

/// Whether the grant's key must still exist when it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    Required,
    Optional,
}

/// A grant that waits for a round.
struct Pending {
    write: Request,
    key: Key,
    incarnation: Option<Incarnation>,
    /// How many replicas to wait for.
    replicas: u8,
    /// When the primary's reply arrived.
    granted_at: Moment,
    /// The deadline of the caller's whole operation.
    by: Moment,
    /// When its round must start, even if the previous one has not ended.
    start_by: Moment,
    result: oneshot::Sender<Result<(), StoreError>>,
}

/// The settings and connections shared by all rounds.
#[derive(Debug)]
struct Rounds {
    level: Acknowledge,
    within: Duration,
    /// One connection per runtime, so the keeper's renewals do not queue behind callers.
    connections: Topology,
    sync_policy: SyncPolicy,
    /// The last connection on which the server refused the optional `WAIT` before `WAITAOF`.
    wait_refused_on: AtomicU64,
    /// The servers that lack `WAIT`, and therefore grant alone at the default level.
    without_wait: Mutex<Vec<Incarnation>>,
}

impl Acknowledgement {
    /// Beyond this, the oldest queue is dropped, because each restart of a server adds one.
    const QUEUES_MAX: usize = 256;

    /// The longest timeout for which the first round may block the connection that made its grant.
    const BRIEF: Duration = Duration::from_millis(500);

    /// A request that took longer has spent time on connecting or on a stall.
    const SLOWEST_ROUND_TRIP: Duration = Duration::from_millis(500);

    pub(crate) fn new(
        level: Acknowledge,
        within: Duration,
        connections: Topology,
        is_in_quorum: bool,
    ) -> Self {
        let rounds = Rounds {
            level,
            within,
            connections,
            sync_policy: SyncPolicy::new(),
            wait_refused_on: AtomicU64::new(u64::MAX),
            without_wait: Mutex::default(),
        };

        // A quorum's node has too little time to spare, and a sync needs a round trip of its own.
        let may_block_caller = within <= Self::BRIEF && !is_in_quorum && !rounds.awaits_disk();
        Self {
            rounds: Arc::new(rounds),
            queues: Mutex::default(),
            may_block_caller: may_block_caller.into(),
        }
    }

    /// Returns whether the user has chosen the replicas or disks that must acknowledge.
    pub(crate) fn is_strict(&self) -> bool {
        self.rounds.level != Acknowledge::OnlineReplicas
    }

    /// Returns the time that a call needs for two whole rounds: the one in progress, and its own,
    /// which may use three quarters of the rest. That is 7/3 of the limit, rounded up.
    ///
    /// The default level needs none, because it must not lengthen short waits on a lone server. It
    /// has a [`grace`](Self::grace) instead.
    pub(crate) fn time_needed(&self) -> Duration {
        if self.is_strict() { self.rounds.within.saturating_mul(5) / 2 } else { Duration::ZERO }
    }

    pub(crate) fn close(&self) {
        self.rounds.connections.close();
    }

    /// Returns whether the change that `reply` reports needs this acknowledgement.
    pub(crate) fn covers<A>(&self, change: Change, reply: &Reply<A>) -> bool {
        if self.is_strict() {
            return true;
        }

        let Some(replicated) = &reply.replicated else { return false };
        change == Change::Grant && !self.rounds.lacks_wait(&replicated.primary)
    }

    /// Returns how long the default level may take for a grant whose request took `round_trip`, even
    /// beyond the caller's deadline. A shorter wait could not excuse a silent replica.
    ///
    /// That covers the round in progress and the grant's own, each of which the server's timer can
    /// prolong, and the round trips to open the separate connection.
    pub(crate) fn grace(&self, round_trip: Duration) -> Duration {
        if self.is_strict() {
            return Duration::ZERO;
        }

        let rounds = self.rounds.within.saturating_mul(3);
        rounds.saturating_add(round_trip.min(Self::SLOWEST_ROUND_TRIP) * 6)
    }

    /// Waits for the grant of `name` to be acknowledged, reserving an eighth of the remaining time
    /// for cleanup. An error does not undo the grant.
    pub(crate) async fn confirm<A>(
        &self,
        executor: &Executor,
        name: &LockName,
        key: Key,
        reply: &Reply<A>,
        by: Moment,
    ) -> Result<(), StoreError> {
        let clock = &executor.clock;
        let mut write = executor.script_on(&CONFIRM, std::iter::once(name), 0, 0);
        // A replica rejects `WAIT`.
        write.skip_role_check();

        let (result, acknowledged) = oneshot::channel();
        let (incarnation, replicas) = self.source_of(reply);
        let granted_at = clock.now();
        let time_left = by.saturating_since(granted_at);
        let start_by = granted_at.saturating_add(time_left / 2);
        let grant = Pending { write, key, incarnation, replicas, granted_at, by, start_by, result };

        let acknowledged = async {
            self.submit(grant, executor).await;
            acknowledged.await
        };

        // The last eighth is left for the caller to release an unacknowledged grant.
        let limit = time_left / 8 * 7;
        match clock.timeout_at(granted_at.saturating_add(limit), acknowledged).await {
            Some(Ok(result)) => result,
            _ => Err(self.rounds.missing(limit, "the request timed out").cut_short()),
        }
    }

    /// Returns the server that sent `reply`, and how many of its replicas to wait for.
    fn source_of<A>(&self, reply: &Reply<A>) -> (Option<Incarnation>, u8) {
        match (self.rounds.level, &reply.replicated) {
            (Acknowledge::Replicas(replicas) | Acknowledge::Disk { replicas }, _) => {
                (reply.incarnation.clone(), replicas)
            }
            (_, Some(replicated)) => (Some(replicated.primary.clone()), replicated.replicas),
            (_, None) => (reply.incarnation.clone(), 0),
        }
    }

    /// Queues a grant, or gives the store's first one a round on the connection that made it.
    async fn submit(&self, grant: Pending, executor: &Executor) {
        let clock = &executor.clock;
        if !self.may_block_caller.swap(false, Ordering::Relaxed) {
            self.enqueue(grant, clock);
            return;
        }

        // Without a grace, a distant server's next grant would have no time to open the connection.
        if self.is_strict() {
            rt::try_spawn(Arc::clone(&self.rounds).connect(clock.clone()));
        }
        Box::pin(self.rounds.round(&executor.connections, vec![grant], clock)).await;
    }

    /// Passes a grant to the task for this runtime and its server. Without a task it is dropped,
    /// which fails its caller.
    fn enqueue(&self, grant: Pending, clock: &Clock) {
        let Some(runtime) = rt::runtime_id() else { return };
        let id = (runtime, grant.incarnation.clone());
        let mut queues = self.queues.lock().ignore_poison();
        queues.retain(|(_, queue)| !queue.is_closed());

        if let Some((_, queue)) = queues.iter().find(|(known, _)| *known == id) {
            let _ = queue.send(grant);
            return;
        }

        if queues.len() >= Self::QUEUES_MAX {
            queues.remove(0);
        }

        let (queue, receiver) = mpsc::unbounded_channel();
        rt::try_spawn(Arc::clone(&self.rounds).run(receiver, clock.clone()));
        let _ = queue.send(grant);
        queues.push((id, queue));
    }
}

impl Rounds {
    /// How long the separate connection may take to open ahead of its first round.
    const CONNECT_WITHIN: Duration = Duration::from_secs(5);

    fn awaits_disk(&self) -> bool {
        matches!(self.level, Acknowledge::Disk { .. })
    }

    fn lacks_wait(&self, server: &Incarnation) -> bool {
        self.without_wait.lock().ignore_poison().contains(server)
    }

    /// Opens the separate connection. Unlike `PING`, `HELLO` needs no permission.
    async fn connect(self: Arc<Self>, clock: Clock) {
        let mut command = Command::new("HELLO");
        command.arg("3");
        let mut request = Request::command(command, Resend::Never, Order::Any);

        // If this fails, the next round connects again and reports the cause.
        let by = clock.now().saturating_add(Self::CONNECT_WITHIN);
        let _ = self.connections.send(&mut request, &clock, by).await;
    }

    async fn run(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<Pending>, clock: Clock) {
        let mut grants = Vec::new();
        loop {
            if grants.is_empty() {
                let received = queue.recv_many(&mut grants, usize::MAX).await;
                if received == 0 {
                    return;
                }
            }
            grants.retain(|grant| !grant.result.is_closed());

            let mut round = {
                let rounds = Arc::clone(&self);
                let clock = clock.clone();
                let grants = take(&mut grants);
                Box::pin(async move { rounds.round(&rounds.connections, grants, &clock).await })
            };

            let next_is_due = async {
                let mut due = Moment::NEVER;
                // This ends when the most urgent grant is due, or when the queue closes.
                while let Some(Some(grant)) = clock.timeout_at(due, queue.recv()).await {
                    due = due.min(grant.start_by);
                    grants.push(grant);
                }
            };

            let round_has_ended = rt::first(&mut round, next_is_due).await.is_some();
            if !round_has_ended {
                rt::try_spawn(round);
            }

            while let Ok(grant) = queue.try_recv() {
                grants.push(grant);
            }
        }
    }

    /// Acknowledges `grants` through `servers`, and sends each its result.
    async fn round(&self, servers: &Topology, grants: Vec<Pending>, clock: &Clock) {
        if let Some(round) = Round::new(self, servers, clock, &grants) {
            round.acknowledge(grants).await;
        }
    }
}
