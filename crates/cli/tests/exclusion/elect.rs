//! Tests that another of three candidates takes over when the leader is killed, frozen or stopped.

use std::time::{Duration, Instant};

use fencelock_testkit::process::{Signal, cont, stop_between_transactions};
use fencelock_testkit::{Process, RedisServer, Witness, eventually};

use crate::support::exclusion::{check_tokens, serial};
use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

const LEAD: &str =
    "echo $FENCELOCK_FENCING_TOKEN >>tokens; echo inside; while :; do sleep 0.2; done";
const TTL: Duration = Duration::from_secs(2);
/// The time that a candidate may need to wake, acquire and start its command on a busy machine.
const SLACK: Duration = Duration::from_secs(8);

/// The electors, and how often each has led.
struct Electors<'a> {
    fixture: &'a Fixture,
    witness: &'a Witness,
    electors: Vec<(Process, usize)>,
}

impl<'a> Electors<'a> {
    fn three(fixture: &'a Fixture, witness: &'a Witness) -> Self {
        let mut electors = Self { fixture, witness, electors: Vec::new() };
        for _ in 0..3 {
            electors.add();
        }
        electors
    }

    /// Starts another candidate, and waits until it leads or is queued.
    fn add(&mut self) {
        let mut command = self.fixture.command(["elect", "job", "--ttl", "2s", "--"]);
        command.args(self.witness.argv("elect")).args(["sh", "-c", LEAD]);
        let mut elector = Process::spawn(command);
        if self.electors.is_empty() {
            elector.wait_for_stdout(LIMIT, "inside");
        } else {
            wait_for_stderr(&mut elector, "waiting for lock `job`");
        }
        self.electors.push((elector, 0));
    }

    /// Waits for a new term, and returns its leader's index and the time it was observed.
    fn next_term(&mut self) -> (usize, Instant) {
        let mut found = None;
        eventually(LIMIT, "another term", || {
            found = self
                .electors
                .iter()
                .position(|(elector, led)| elector.stdout().matches("inside").count() > *led);
            found.is_some()
        });
        let index = found.unwrap();
        self.electors[index].1 += 1;
        (index, Instant::now())
    }

    /// Terminates the candidates, then the leader.
    fn end(mut self, leader: usize) {
        let (last, _) = self.electors.remove(leader);
        for mut elector in self.electors.into_iter().map(|(elector, _)| elector).chain([last]) {
            elector.signal(Signal::TERM);
            let ended = finish(&mut elector);
            assert_eq!(ended.code, 143, "{ended:?}");
        }
    }
}

fn assert_in_order(fixture: &Fixture, witness: &Witness, terms: usize) {
    let verdict = witness.check();
    verdict.assert_exclusive();
    assert_eq!(verdict.entries, terms);
    assert_eq!(check_tokens(&fixture.read("tokens")), Ok(terms));
}

/// Asserts that a killed, frozen or terminated leader has exactly one successor, with a higher
/// term. The witness stays occupied while any process of a command is alive.
fn assert_leaders_are_replaced(fixture: &Fixture) {
    let _turn = serial();
    let witness = fixture.witness("job");
    let mut electors = Electors::three(fixture, &witness);
    let (mut leader, _) = electors.next_term();
    let mut terms = 1;
    for _ in 0..3 {
        let (mut killed, _) = electors.electors.remove(leader);
        let at = Instant::now();
        killed.signal(Signal::KILL);
        let (next, seen) = electors.next_term();
        let took = seen.saturating_duration_since(at);
        println!("killed: followed after {took:?}, ttl {TTL:?}");
        assert!(took < TTL + SLACK, "{took:?}");
        leader = next;
        terms += 1;
        electors.add();
    }
    for _ in 0..3 {
        let (mut stopped, _) = electors.electors.remove(leader);
        let at = Instant::now();
        stopped.signal(Signal::TERM);
        let (next, seen) = electors.next_term();
        println!("stopped: followed after {:?}", seen.saturating_duration_since(at));
        let ended = finish(&mut stopped);
        assert_eq!(ended.code, 143, "{ended:?}");
        leader = next;
        terms += 1;
        electors.add();
    }
    for _ in 0..2 {
        let frozen = electors.electors[leader].0.pid();
        stop_between_transactions(frozen);
        let (next, _) = electors.next_term();
        assert_ne!(next, leader);
        // It comes back as a candidate.
        cont(frozen);
        let frozen = &mut electors.electors[leader].0;
        wait_for_stderr(frozen, "campaigning again");
        leader = next;
        terms += 1;
    }
    electors.end(leader);
    assert_in_order(fixture, &witness, terms);
}

#[test]
fn leader_is_replaced_on_sqlite() {
    assert_leaders_are_replaced(&Fixture::new());
}

#[test]
fn leader_is_replaced_on_redis() {
    let server = RedisServer::start();
    assert_leaders_are_replaced(&Fixture::on(&server));
}
