//! Tests contending runs during slot migration and node failure. Every run must succeed, with no
//! overlap, no lost increment and increasing fencing tokens.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use fencelock_testkit::{RedisCluster, Witness, eventually};

use crate::support::exclusion::{check_tokens, is_soak, serial};
use crate::support::{Finished, Fixture, LIMIT, finish};

const NAME: &str = "counter";

/// Increments the counter and records its fencing token.
const ADD: &str = "read n <number; echo $((n+1)) >number; echo $FENCELOCK_FENCING_TOKEN >>tokens";

/// Runs that contend for one lock until they are stopped.
struct Contest<'a> {
    fixture: &'a Fixture,
    witness: &'a Witness,
    stop: AtomicBool,
    ended: Mutex<Vec<Finished>>,
}

impl<'a> Contest<'a> {
    fn new(fixture: &'a Fixture, witness: &'a Witness) -> Self {
        fs::write(fixture.path("number"), "0\n").unwrap();
        Self { fixture, witness, stop: AtomicBool::new(false), ended: Mutex::default() }
    }

    /// Runs `processes` contenders while `happens` executes.
    fn during(&self, processes: usize, happens: impl FnOnce() + Send) {
        /// Stops the contenders even if a step panics.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Release);
            }
        }
        thread::scope(|scope| {
            let _stop = Stop(&self.stop);
            for _ in 0..processes {
                scope.spawn(|| {
                    while !self.stop.load(Ordering::Acquire) {
                        let words = [NAME, "-q", "--ttl", "10s", "--wait", "60s"];
                        let ended = finish(&mut self.fixture.run_inside(self.witness, &words, ADD));
                        self.ended.lock().unwrap_or_else(PoisonError::into_inner).push(ended);
                    }
                });
            }
            happens();
        });
    }

    /// Waits for `more` additional successful runs.
    fn wait_for_runs(&self, more: usize) {
        let well = || {
            let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
            ended.iter().filter(|ended| ended.code == 0).count()
        };
        let enough = well() + more;
        eventually(LIMIT, &format!("{more} more runs succeed"), || well() >= enough);
    }

    /// Checks exclusion, fencing tokens and the counter, and returns the failed runs.
    fn check(&self) -> Vec<Finished> {
        let mut ended = std::mem::take(&mut *self.ended.lock().unwrap());
        let verdict = self.witness.check();
        assert_eq!(verdict.overlaps, Vec::<String>::new());
        let tokens = check_tokens(&self.fixture.read("tokens")).expect("fencing tokens only grow");
        println!("{} runs, {} entries", ended.len(), verdict.entries);
        assert_eq!(self.fixture.read("number"), format!("{tokens}\n"), "no addition is lost");
        ended.retain(|ended| ended.code != 0);
        ended
    }
}

/// Moves the slot three times, or twenty times with eight processes in a soak run.
#[test]
#[ignore = "slow"]
fn slot_migration_loses_no_updates_needs_extended() {
    let _serial = serial();
    let (moves, processes) = if is_soak() { (20, 8) } else { (3, 4) };
    let cluster = RedisCluster::start();
    let fixture = Fixture::at(&cluster.url());
    let witness = fixture.witness("witness");
    let contest = Contest::new(&fixture, &witness);
    let slot = cluster.slot(format!("fencelock:{NAME}").as_bytes());
    contest.during(processes, || {
        contest.wait_for_runs(2);
        for _ in 0..moves {
            let to = (cluster.primary(slot) + 1) % 3;
            cluster.begin_move(slot, to);
            contest.wait_for_runs(1);
            cluster.migrate_keys(slot, to);
            contest.wait_for_runs(2);
            cluster.end_move(slot, to);
            contest.wait_for_runs(2);
        }
    });
    let failed = contest.check();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// A primary is killed and its replica takes over. Waiters survive the failover, including those
/// that start during it.
#[test]
fn tokens_increase_across_a_failover() {
    let _serial = serial();
    let cluster = RedisCluster::builder().replicas(1).node_timeout(Duration::from_secs(2)).start();
    let fixture = Fixture::at(&cluster.url());
    let witness = fixture.witness("witness");
    let contest = Contest::new(&fixture, &witness);
    let slot = cluster.slot(format!("fencelock:{NAME}").as_bytes());
    if cluster.primary(slot) != 0 {
        cluster.move_slot(slot, 0);
    }
    contest.during(4, || {
        contest.wait_for_runs(10);
        cluster.servers()[0].kill();
        eventually(LIMIT, "the replica has taken over", || cluster.serves(3, slot));
        contest.wait_for_runs(10);
    });
    let failed = contest.check();
    // A holder may lose the lock, but waiters keep waiting.
    for ended in &failed {
        assert_eq!(ended.code, 79, "{ended:?}");
    }
    println!("{} runs failed during the failover: {failed:#?}", failed.len());
}
