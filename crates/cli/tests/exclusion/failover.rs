//! A holder and its waiters during a Sentinel failover.

use fencelock_testkit::{Process, Replicated, eventually};

use crate::support::exclusion::{check_tokens, group};
use crate::support::{Fixture, LIMIT, finish, wait_for_stderr};

/// Records its fencing token and holds the lock briefly.
const VISIT: &str = "echo $FENCELOCK_FENCING_TOKEN >>tokens; sleep 0.02";

#[test]
fn holder_and_waiters_survive() {
    let service = Replicated::start(1);
    let fixture = Fixture::at(&service.url());
    let witness = fixture.witness("job");
    let flags = ["job", "--ttl", "20s", "-v"];
    let hold = "echo $FENCELOCK_FENCING_TOKEN >>tokens; echo inside $PPID; \
                while [ ! -e go ]; do sleep 0.01; done";
    let mut holder = fixture.run_inside(&witness, &flags, hold);
    holder.wait_for_stdout(LIMIT, "inside ");
    let mut waiters: Vec<Process> =
        (0..3).map(|_| fixture.run_inside(&witness, &flags, VISIT)).collect();
    for waiter in &mut waiters {
        wait_for_stderr(waiter, "waiting for lock `job`");
    }
    let old = service.primary();
    old.await_replication(1);
    old.kill();
    service.await_failover_from(old.port());
    let renewals = holder.stderr().matches("renewed").count();
    eventually(LIMIT, "a renewal at the new primary", || {
        assert_eq!(holder.exited(), None, "{}", holder.stderr());
        holder.stderr().matches("renewed").count() > renewals
    });
    assert!(waiters.iter().all(|waiter| group(waiter).is_none()));
    std::fs::write(fixture.path("go"), "").unwrap();
    for process in std::iter::once(&mut holder).chain(&mut waiters) {
        let ended = finish(process);
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    let verdict = witness.check();
    verdict.assert_exclusive();
    assert_eq!(verdict.entries, 4);
    assert_eq!(check_tokens(&fixture.read("tokens")), Ok(4));
}
