//! Tests that a lease is passed to a local waiter only if the store still has it as granted.

use std::{cell::Cell, time::Duration};

use fencelock::{
    Guard, Mutex, RwLock,
    testing::{Fault, Operation},
};
use futures_util::future::join_all;
use tokio::task::yield_now;

use crate::support::{Simulation, TestStore, poll_once, secs, started, until, within};

const TTL: Duration = secs(30);
const HOUR: Duration = secs(3_600);

/// Runs `turn` repeatedly in several tasks, which is enough for barging waiters to queue.
async fn contend(turn: impl AsyncFn()) {
    let task = async |_| {
        for _ in 0..15 {
            turn().await;
        }
    };
    join_all((0..4).map(task)).await;
}

fn in_each_order(mutex: Mutex) -> [Mutex; 3] {
    [mutex.clone().barging(), mutex.clone().strict_fifo(), mutex]
}

/// Mixes writers that downgrade with plain mutexes, which could inherit their leases too.
async fn assert_downgraded_lease_is_not_passed(store: &TestStore) {
    let rival = store.tolerant_client();
    let assert_exclusive = async || {
        yield_now().await;
        let reader = rival.rwlock("prices").barging().try_read().await;
        let error = reader.expect_err("a reader joined an exclusive holder");
        assert!(error.is_busy(), "{error}");
    };

    for mutex in in_each_order(store.tolerant_client().mutex("prices")) {
        let lock = RwLock::from_mutex(mutex.clone());
        contend(async || {
            let writer = within(lock.write()).await.unwrap();
            assert_exclusive().await;
            writer.downgrade().await.unwrap().release().await;

            let guard = within(mutex.lock()).await.unwrap();
            assert_exclusive().await;
            guard.release().await;
        })
        .await;
    }
}

#[tokio::test]
async fn downgraded_lease_is_not_passed() {
    for store in TestStore::all() {
        assert_downgraded_lease_is_not_passed(&store).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn downgraded_lease_is_not_passed_needs_extended_needs_postgres() {
    assert_downgraded_lease_is_not_passed(&TestStore::postgres()).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow"]
async fn lease_with_a_raised_fencing_token_is_not_passed_needs_extended() {
    let cluster = fencelock_testkit::RedisCluster::start();
    let client =
        fencelock::Client::builder(cluster.url()).request_timeout(secs(10)).build().unwrap();
    let highest = Cell::new(None);
    let assert_rises = |token: Option<fencelock::FencingToken>| {
        assert!(token > highest.replace(token), "the fencing token did not rise");
    };

    // The part that is acquired first gets the lower token, which is then raised.
    for name in ["a", "b"] {
        for set in in_each_order(client.mutexes(["a", "b"])) {
            let set = set.across_slots();
            let lock_both = async || {
                let guard = within(set.lock()).await.unwrap();
                assert_rises(guard.fencing_token());
                guard.release().await;
            };
            let lock_one = async || {
                let guard = within(client.mutex(name).lock()).await.unwrap();
                assert_rises(guard.fencing_token());
                guard.release().await;
            };

            tokio::join!(contend(lock_both), contend(lock_one));
        }

        // The other name has its own sequence.
        highest.set(None);
    }
}

/// Returns how many contending holders inherited the lease of the previous one.
async fn passes(mutex: &Mutex) -> u32 {
    let passes = Cell::new(0);
    let last_lease = Cell::new(String::new());
    contend(async || {
        let guard = within(mutex.lock()).await.unwrap();
        if last_lease.replace(guard.token_hash()) == guard.token_hash() {
            passes.set(passes.get() + 1);
        }

        yield_now().await;
        guard.release().await;
    })
    .await;
    passes.get()
}

#[tokio::test]
async fn plain_mutex_is_passed_unless_its_order_is_strict() {
    let sim = Simulation::connected().await;
    assert!(passes(&sim.mutex("default")).await > 30);
    assert!(passes(&sim.mutex("barging").barging()).await > 30);
    assert_eq!(passes(&sim.mutex("strict").strict_fifo()).await, 0);
}

#[tokio::test]
async fn term_of_an_election_is_not_passed_in_any_order() {
    let sim = Simulation::connected().await;
    for mutex in in_each_order(sim.client.election("leader").mutex("host")) {
        assert_eq!(passes(&mutex).await, 0);
    }
}

/// Lets a holder of `ttl` act while a task waits for [`TTL`]. Returns `true` if that task inherits
/// the lease, and asserts that it gets no more time than it asked for.
async fn is_passed_after(ttl: Duration, act: impl AsyncFnOnce(&Simulation, &Guard)) -> bool {
    let sim = Simulation::connected().await;
    let holder = sim.mutex("job").ttl(ttl);
    let first = holder.lock().await.unwrap();
    let lease = first.token_hash();

    // Only a waiter that fits the lease makes the client reserve the fencing tokens for a pass.
    let fitting = started(holder.lock()).await;
    until("a range is reserved", || sim.faulty.calls(Operation::Renew) == 1).await;
    let mutex = sim.mutex("job").ttl(TTL);
    let waiter = started(mutex.lock()).await;
    drop(fitting);

    act(&sim, &first).await;
    first.release().await;

    let second = within(waiter).await.unwrap();
    assert!(sim.ttl_left("job") <= TTL, "the waiter got {:?}", sim.ttl_left("job"));
    second.token_hash() == lease
}

#[tokio::test]
async fn lease_is_passed_after_a_renewal_for_its_own_ttl() {
    assert!(is_passed_after(TTL, async |_, guard| guard.renew(TTL).await.unwrap()).await);
}

#[tokio::test]
async fn lease_is_not_passed_after_a_long_renewal_and_a_short_one() {
    let is_passed = is_passed_after(TTL, async |_, guard| {
        guard.renew(HOUR).await.unwrap();
        guard.renew(TTL).await.unwrap();
    });
    assert!(!is_passed.await);
}

#[tokio::test]
async fn long_lease_is_not_passed_after_a_short_renewal() {
    assert!(!is_passed_after(HOUR, async |_, guard| guard.renew(TTL).await.unwrap()).await);
}

#[tokio::test]
async fn lease_is_not_passed_after_a_cancelled_long_renewal() {
    let is_passed = is_passed_after(TTL, async |sim, guard| {
        sim.faulty.inject(Operation::Renew, Fault::LostReply);
        assert!(poll_once(guard.renew(HOUR)).is_none());
        assert_eq!(sim.ttl_left("job"), HOUR);
    });
    assert!(!is_passed.await);
}
