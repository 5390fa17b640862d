//! Runs the conformance suite on a single server.

use std::cell::Cell;

use fencelock_redis::Dialect;
use fencelock_store::{
    Store as _,
    conformance::{differential, sharing, stale},
};
use proptest::{prelude::*, test_runner::TestRunner};

use crate::harness::Server;

mod native {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Native), lacks: []);
}

mod plain {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Plain), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        wakeups, shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redislock {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Redislock), lacks: [
        fencing, writes_fences, remembers_tokens, store_time, queue, revoke, conditional, wakeups,
        shared, downgrade, owned, permits, latch, barrier, all_modes,
    ]);
}

mod redisson {
    use super::*;

    fencelock_store::conformance_suite!(Server::new(Dialect::Redisson), lacks: [
        fencing, writes_fences, metadata, remembers_tokens, store_time, queue, revoke, conditional,
        shared, downgrade, permits, latch, barrier, all_modes,
    ]);
}

/// Covers the dialects that have no suite of their own, too.
#[tokio::test]
async fn stale_holder_cannot_affect_its_successor_in_any_dialect() {
    let mut harness = Server::new(Dialect::Native);
    for &dialect in Dialect::ALL {
        println!("{dialect}");
        harness.dialect = dialect;
        let can = harness.store().capabilities().modes;
        assert!(can.exclusive || can.permits || can.latch, "no case covers {dialect}");
        if can.exclusive {
            stale::a_stale_writer_cannot_affect_its_successor(&harness).await;
        }
        if can.shared {
            stale::a_stale_reader_cannot_affect_its_successor(&harness).await;
        }
        if can.owned {
            stale::a_stale_hold_cannot_affect_the_same_owners_next_lock(&harness).await;
        }
        if can.permits {
            stale::a_stale_permit_cannot_affect_its_successor(&harness).await;
        }
        if can.latch {
            stale::a_stale_count_down_cannot_affect_the_next_latch(&harness).await;
        }
    }
}

#[tokio::test]
async fn redisson_permits_refuses_another_limit() {
    let harness = Server::new(Dialect::RedissonPermits);
    sharing::a_request_must_fit_the_stored_limit_and_its_own(&harness).await;
}

/// A slow machine cuts sequences short, so rounds repeat until enough operations were compared.
#[test]
fn plain_dialect_matches_the_lock_table() {
    // A complete round has about 800 operations.
    const MIN_COMPARED: usize = 500;
    const MAX_ROUNDS: usize = 20;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let harness = Server::new(Dialect::Plain);
    let store = harness.store();
    let config =
        ProptestConfig { cases: 40, source_file: Some(file!()), ..ProptestConfig::default() };
    let compared = Cell::new(0);
    for _ in 0..MAX_ROUNDS {
        let mut runner = TestRunner::new(config.clone());
        let outcome = runner.run(&differential::operations(), |operations| {
            let count = runtime.block_on(differential::run(&harness, &store, &operations));
            compared.set(compared.get() + count.map_err(TestCaseError::fail)?);
            Ok(())
        });
        outcome.unwrap_or_else(|error| panic!("{error}"));
        if compared.get() >= MIN_COMPARED {
            return;
        }
    }
    panic!("only {} operations were compared in {MAX_ROUNDS} rounds", compared.get());
}
