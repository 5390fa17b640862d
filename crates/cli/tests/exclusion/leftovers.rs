//! Tests commands whose first process exits while the rest of its process group keeps running.

use fencelock_testkit::RedisServer;
use fencelock_testkit::process::{Signal, group_members, send};

use crate::support::exclusion::group;
use crate::support::{Fixture, LIMIT, finish};

/// A command and a child that both ignore TERM.
const IGNORES_TERM: &str = "trap '' TERM; (while :; do sleep 0.05; done) & echo inside $PPID; \
                        while :; do sleep 0.05; done";

#[test]
#[ignore = "slow"]
fn killing_leftovers_is_not_a_loss_needs_extended() {
    let server = RedisServer::start();
    let fixture = Fixture::on(&server);
    let witness = fixture.witness("job");

    // A renewal occurs during each grace period. It must not make the kill look like a lease
    // expiry. On a busy machine, it can be two seconds late before `run` stops the command.
    let flags = ["job", "--ttl", "10s", "--grace", "4s"];

    for _ in 0..6 {
        let mut run = fixture.run_inside(&witness, &flags, IGNORES_TERM);
        run.wait_for_stdout(LIMIT, "inside ");
        let group = group(&run).unwrap();
        send(group, Signal::KILL);
        let ended = finish(&mut run);
        assert_eq!(ended.code, 137, "{ended:?}");
        assert!(!ended.stderr.contains("not renewed in time"), "{ended:?}");
        assert_eq!(group_members(group), Vec::<u32>::new());
    }
    witness.check().assert_exclusive();
}
