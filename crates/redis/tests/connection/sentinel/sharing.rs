//! Tests that replicated shared locks survive a Sentinel failover and still exclude other clients.

use crate::support::{inspect, name, store_at, token, ttl, within};
use fencelock_core::{
    AcquireRequest, Acquired, Grant, Inspection, Mode, Owner, ReleaseRequest, Released,
    RenewRequest, Renewed, Token,
};
use fencelock_redis::{Dialect, RedisStore};
use fencelock_store::Store;
use fencelock_testkit::Replicated;

/// How long a failover may take on an overloaded machine.
const FAILOVER_MS: u64 = 60_000;

fn owned(owner: &str) -> Mode {
    Mode::Owned(Owner::new(owner.as_bytes()).expect("an owner"))
}

async fn send_acquire(store: &RedisStore, at: &str, token: Token, mode: &Mode) -> Acquired {
    let mut request = AcquireRequest::new(name(at), token, ttl(300_000));
    request.mode = mode.clone();
    store.acquire(&request, within(store, FAILOVER_MS)).await.expect("a primary replies").answer
}

async fn take(store: &RedisStore, at: &str, token: Token, mode: &Mode) -> Grant {
    match send_acquire(store, at, token, mode).await {
        Acquired::Granted(grant) => grant,
        other => panic!("{at} by {mode:?}: {other:?}"),
    }
}

async fn release(store: &RedisStore, at: &str, token: Token) -> Released {
    let request = ReleaseRequest::new(name(at), token);
    store.release(&request, within(store, FAILOVER_MS)).await.expect("a primary replies").answer
}

/// Acquires two shares of each kind, replicates them and kills the primary.
#[tokio::test]
async fn shares_survive_a_failover_and_still_exclude() {
    let service = Replicated::start(1);
    let store = store_at(&service.url(), Dialect::Native);
    let permits = Mode::Permits { permits: 2, limit: 5 };
    // Each name with the mode of its holders, a compatible mode and a conflicting one.
    let names = [
        ("readers", Mode::Shared, Mode::Shared, Mode::Exclusive),
        (
            "permits",
            permits,
            Mode::Permits { permits: 1, limit: 5 },
            Mode::Permits { permits: 2, limit: 5 },
        ),
        ("owned", owned("me"), owned("me"), owned("another")),
    ];
    let mut holds = Vec::new();
    for (at, mode, ..) in &names {
        for holder in [token(), token()] {
            let grant = take(&store, at, holder, mode).await;
            holds.push((*at, holder, grant.fence.token().expect("a fencing token")));
        }
    }
    let old = service.primary();
    old.await_replication(1);
    old.kill();

    for (at, holder, _) in &holds {
        let renewal = [RenewRequest::new(name(at), *holder, ttl(300_000))];
        let by = within(&store, FAILOVER_MS);
        let renewed = store.renew(&renewal, by).await.expect("a primary replies").answer;
        assert!(matches!(renewed[0], Renewed::Extended { .. }), "{at}: {renewed:?}");
    }
    service.await_failover_from(old.port());
    for (at, _, compatible, conflicting) in &names {
        let Inspection::Held(holder) = inspect(&store, at).await else {
            panic!("{at} is not held")
        };
        assert_eq!(holder.sharing.expect("a shared lock").holders, 2, "{at}");
        let refused = send_acquire(&store, at, token(), conflicting).await;
        assert!(matches!(refused, Acquired::Busy(_)), "{at}: {refused:?}");
        let third = token();
        let number =
            take(&store, at, third, compatible).await.fence.token().expect("a fencing token");
        let of_name = holds.iter().filter(|(held, ..)| held == at);
        let highest = of_name.map(|(.., number)| *number).max().expect("two holders");
        match compatible {
            Mode::Owned(_) => assert_eq!(number, highest, "one owner has one fencing token"),
            _ => assert!(number > highest, "{at}: {number} after {highest}"),
        }
        holds.push((at, third, number));
    }
    for (at, holder, _) in &holds {
        assert_eq!(release(&store, at, *holder).await, Released::Held, "{at}");
    }
    for (at, .., conflicting) in &names {
        let highest =
            holds.iter().filter(|(held, ..)| held == at).map(|(.., number)| *number).max();
        let next = take(&store, at, token(), conflicting).await;
        assert!(next.fence.token() > highest, "{at}: {next:?} after {highest:?}");
    }
}
