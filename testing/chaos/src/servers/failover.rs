//! Moves locks between servers by failover or resharding.

use std::thread::sleep;

use fencelock_testkit::{RedisServer, preload::Isolation};

use super::{Servers, execute, reports};
use crate::{
    target::HOT,
    time::{Time, ms, now, wait_for},
};

impl Servers {
    /// Disables automatic failover and shortens the Sentinel's timers.
    pub(super) fn configure_sentinel(&self, sentinel: &RedisServer) {
        execute(
            sentinel,
            "SENTINEL SET fencelock down-after-milliseconds 600000 failover-timeout 10000",
        );
        // The first Sentinel leads every failover. The others would demote its new primary if they
        // heard nothing for four of their own periods, so they keep the default.
        let period = if sentinel.port() == self.sentinels()[0].port() { 200 } else { 2000 };
        execute(sentinel, &format!("SENTINEL DEBUG publish-period {period}"));
        execute(sentinel, "SENTINEL DEBUG info-period 200 tilt-period 1000");
    }

    pub(crate) fn replicated(&self) -> (&RedisServer, &RedisServer) {
        self.pair().expect("the topology has a replica")
    }

    pub(crate) fn restart_sentinels(&self) {
        for sentinel in self.sentinels() {
            sentinel.restart();
            self.configure_sentinel(sentinel);
        }
    }

    /// Runs `action` with Sentinel's default announcement period, which leaves a former primary
    /// writable for at least eight seconds.
    pub(crate) fn with_default_timers(&self, action: impl FnOnce()) {
        for sentinel in self.sentinels() {
            execute(sentinel, "SENTINEL DEBUG publish-period 2000");
        }
        action();
        self.settle();
        self.sentinels().iter().for_each(|sentinel| self.configure_sentinel(sentinel));
    }

    /// Requests a failover and returns once the replica is promoted.
    pub(crate) fn planned_failover(&self) {
        let (_, replica) = self.replicated();
        let mut retry_at = now();
        wait_for("the planned failover", || {
            if reports(replica, "role:master") {
                return true;
            }
            // Servers refuse while they catch up, and abandon a failover that takes too long.
            if now() >= retry_at {
                let reply = match self.sentinels().first() {
                    Some(sentinel) => sentinel.try_cli(&["SENTINEL", "FAILOVER", "fencelock"]),
                    None => replica.try_cli(&["CLUSTER", "FAILOVER"]),
                };
                retry_at = now() + ms(if reply.is_ok() { 6000 } else { 200 });
            }
            false
        });
    }

    /// Waits until every client knows that the replica is online.
    pub(crate) fn await_known_replica(&self) {
        let (primary, _) = self.replicated();
        // A replica is online once it has acknowledged a write.
        wait_for("an online replica", || {
            reports(primary, "state=online") && !reports(primary, ",offset=0,")
        });

        // A client relies on its last count of replicas for up to four seconds.
        sleep(ms(4000));
    }

    /// Stops the replica behind a write that fills the sockets' buffers. It stays online, but every
    /// later write remains on the primary. Returns the primary and the replica.
    pub(crate) fn stall_replica(&self) -> (&RedisServer, &RedisServer) {
        const MORE_THAN_THE_BUFFERS: usize = 16_000_000;

        let (primary, replica) = self.replicated();
        let key = format!("{HOT}:bulk");
        let value = "x".repeat(MORE_THAN_THE_BUFFERS);

        replica.freeze();
        primary.try_cli(&["SET", &key, &value]).expect("the primary has the hot slot");
        (primary, replica)
    }

    /// Follows `stall_replica`. Kills the primary at `crash_at`, and awaits the failover.
    pub(crate) fn crash_at(&self, crash_at: Time, primary: &RedisServer, replica: &RedisServer) {
        sleep(crash_at.saturating_sub(now()));

        primary.kill();
        replica.resume();
        self.await_automatic_failover(primary, replica);
    }

    /// Kills the primary after it has dropped its replica, and returns it.
    pub(crate) fn crash_failover(&self) -> &RedisServer {
        let (primary, replica) = self.replicated();
        execute(replica, "CONFIG SET masteruser nobody masterauth wrong");
        execute(primary, "CLIENT KILL TYPE replica");
        sleep(ms(600));
        primary.kill();
        replica.cli(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]);
        self.await_automatic_failover(primary, replica);
        primary
    }

    pub(crate) fn pause_failover(&self) {
        let (primary, replica) = self.replicated();
        primary.freeze();
        self.await_automatic_failover(primary, replica);
        primary.resume();
        wait_for("the demotion", || reports(primary, "role:slave"));
    }

    /// Cuts the primary off from its replica and the Sentinels, until `isolated_failover` ends.
    pub(crate) fn stop_replication(&self) {
        switch_default_user(self.replicated().0, "off");
    }

    /// Follows `stop_replication`. Cuts the primary off from all other servers, and keeps it so until
    /// its replica is promoted and `while_split` has returned.
    pub(crate) fn isolated_failover<T>(&self, while_split: impl FnOnce() -> T) -> T {
        let (primary, replica) = self.replicated();
        let isolation = Isolation::new(primary);
        self.await_automatic_failover(primary, replica);

        let result = while_split();
        assert!(reports(primary, "role:master"), "the isolated primary was demoted");

        switch_default_user(primary, "on");
        drop(isolation);
        wait_for("the demotion", || reports(primary, "role:slave"));
        result
    }

    fn await_automatic_failover(&self, primary: &RedisServer, replica: &RedisServer) {
        let promoted = || wait_for("the automatic failover", || reports(replica, "role:master"));
        if let Self::Sentinel(service) = self {
            // With a single candidate, the vote cannot split.
            let candidate = &service.sentinels()[0];
            execute(candidate, "SENTINEL SET fencelock down-after-milliseconds 1000");
            promoted();
            self.configure_sentinel(candidate);
            service.await_failover_from(primary.port());
        } else {
            execute(replica, "CONFIG SET cluster-replica-no-failover no");
            promoted();
            execute(replica, "CONFIG SET cluster-replica-no-failover yes");
        }
    }

    /// Moves the busiest slot to another primary and back, calling `moved` after each move.
    pub(crate) fn reshard(&self, mut moved: impl FnMut()) {
        let Self::Cluster(cluster) = self else { panic!("only a cluster has slots") };
        let slot = cluster.slot(HOT.as_bytes());
        for to in [2, cluster.primary(slot)] {
            self.settle();
            let source = &cluster.servers()[cluster.primary(slot)];
            cluster.begin_move(slot, to);
            sleep(ms(250));
            let port = cluster.servers()[to].port();
            wait_for("the slot's keys to move", || {
                let keys = execute(source, &format!("CLUSTER GETKEYSINSLOT {slot} 10000"));
                let keys: Vec<Vec<u8>> = redis::from_redis_value(keys).expect("a list of keys");
                let mut migrate = redis::cmd("MIGRATE");
                migrate.arg(("127.0.0.1", port, "", 0, 10_000, "KEYS")).arg(&keys);
                // On a slow machine the cluster can be down briefly. The next turn retries.
                let _ = migrate.exec(&mut source.connect());
                keys.is_empty()
            });
            sleep(ms(250));
            cluster.end_move(slot, to);
            // The next move needs a higher epoch than this one, so every server must know it.
            wait_for("the servers to agree on the slot", || {
                let views: Vec<_> = cluster.servers().iter().map(slot_owners).collect();
                views.iter().all(|view| *view == views[0])
            });
            moved();
        }
    }
}

/// Replicas and Sentinels use the client port, but only they connect as the default user.
fn switch_default_user(server: &RedisServer, state: &str) {
    execute(server, &format!("ACL SETUSER default {state}"));
    execute(server, "CLIENT KILL USER default");
}

/// Returns the ID, epoch and slots of each primary, as `server` sees them.
fn slot_owners(server: &RedisServer) -> Vec<String> {
    let nodes: String = redis::from_redis_value(execute(server, "CLUSTER NODES")).expect("text");
    let rows = nodes.lines().map(|line| line.split(' ').collect::<Vec<_>>());
    let owners = rows.filter(|row| row.len() > 8);
    let mut owners: Vec<_> =
        owners.map(|row| format!("{:?}", (row[0], row[6], &row[8..]))).collect();
    owners.sort();
    owners
}
