//! Runs every check against a subset of the peers, or against all with `FENCELOCK_SOAK=1`.

use std::fs;

use fencelock_interop::{
    checks::{Check, Iterations, Outcome},
    fixture::Fixture,
    peers::{PEERS, Peer},
    report,
};

fn whole() -> bool {
    std::env::var_os("FENCELOCK_SOAK").is_some_and(|value| value == "1")
}

/// Runs `check` with the selected peers in parallel, each on its own server.
fn with_peers(check: Check, select: fn(&Peer) -> bool) {
    let iterations = if whole() { Iterations::WHOLE } else { Iterations::SMALL };
    let peers: Vec<_> =
        PEERS.iter().filter(|peer| select(peer) && (whole() || peer.in_small)).collect();
    assert!(!peers.is_empty(), "these peers need FENCELOCK_SOAK=1");
    std::thread::scope(|scope| {
        for peer in peers {
            scope.spawn(move || {
                let outcome = check.make(&Fixture::start(peer), iterations);
                eprintln!("{}: {}: {outcome:?}", check.title(), peer.name);
                assert!(
                    matches!(outcome, Outcome::Holds | Outcome::Woken(_)),
                    "{check:?} did not run for {}: {outcome:?}",
                    peer.name
                );
            });
        }
    });
}

/// Defines a module that runs one check, with a test for each driver folder.
macro_rules! check {
    ($module:ident, $check:ident) => {
        check!($module, $check,
            needs_python "python" "needs Python",
            needs_node "node" "needs Node.js",
            needs_go "go" "needs Go",
            needs_spring "spring" "needs Java and Maven",
            needs_redisson "redisson" "needs Java and Maven",
            needs_php "php" "needs PHP and Symfony Lock"
        );
    };
    ($module:ident, $check:ident, $($test:ident $folder:literal $reason:literal),+) => {
        mod $module {
            use super::{Check, with_peers};

            $(
                #[test]
                #[ignore = $reason]
                fn $test() {
                    with_peers(Check::$check, |peer| peer.folder == $folder);
                }
            )+

            #[test]
            #[ignore = "needs FENCELOCK_SOAK=1"]
            fn other_peers_needs_soak() {
                with_peers(Check::$check, |peer| ![$($folder),+].contains(&peer.folder));
            }
        }
    };
}

check!(while_they_hold_we_are_refused_and_see_the_right_ttl, TheyHold);
check!(while_we_hold_they_are_refused, WeHold);
check!(their_release_wakes_our_waiter, WokenByThem);
check!(our_release_wakes_their_waiter, WokenByUs);
check!(a_late_release_of_either_leaves_the_lock_of_the_other_alone, LateRelease);
check!(in_contention_never_both_are_inside, Rounds);
check!(a_lock_of_a_dead_holder_is_the_others_when_its_lease_is_over, Death);

#[test]
fn the_readme_has_a_row_for_each_peer() {
    let readme = fs::read_to_string(report::path()).expect("the README");
    let stale = report::stale(&readme);
    assert!(stale.is_empty(), "run testing/interop/run --write: {stale:#?}");
}
