//! Tests fault injection with `FaultyStore`.

use std::{sync::Arc, time::Duration};

use fencelock_store::{
    Clock, Fault, FaultyStore, ManualClock, MemoryStore, Operation, Outcome, Store as _,
    StoreErrorKind,
    conformance::Subscriber,
    core::{
        AcquireRequest, Acquired, InspectRequest, Inspection, Moment, RevokeRequest, Revoked,
        Token, Ttl, Wakeup,
    },
    rt,
};

use crate::support::{SECOND, name, poll};

fn faulty() -> (FaultyStore<MemoryStore>, ManualClock) {
    let clock = ManualClock::new();
    (FaultyStore::new(MemoryStore::manual(clock.clone())), clock)
}

fn request() -> AcquireRequest {
    AcquireRequest::new(name("k"), Token::from_bytes([1; 16]), Ttl::new(SECOND).expect("a ttl"))
}

fn in_a_second(clock: &ManualClock) -> Moment {
    clock.now().saturating_add(SECOND)
}

fn is_held(store: &FaultyStore<MemoryStore>) -> bool {
    let now = store.inner().store_now();
    let seen =
        store.inner().with_table(|table| table.inspect(&InspectRequest::new(name("k")), now));
    matches!(seen, Inspection::Held(_))
}

#[test]
fn calls_without_a_fault_succeed_and_are_counted() {
    let (store, clock) = faulty();
    let reply = rt::block_on(store.acquire(&request(), in_a_second(&clock))).expect("a reply");
    assert!(matches!(reply.answer, Acquired::Granted(_)));
    assert_eq!((store.calls(Operation::Acquire), store.calls(Operation::Release)), (1, 0));
    assert_eq!(store.clone().calls(Operation::Acquire), 1);
}

#[test]
fn failed_call_is_not_executed() {
    let (store, clock) = faulty();
    store.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Full));
    let error = rt::block_on(store.acquire(&request(), in_a_second(&clock)))
        .expect_err("the fault fails the call");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Full, Outcome::NotDone));
    assert!(!is_held(&store));
}

#[test]
fn lost_request_and_lost_reply_time_out_as_unknown() {
    for (fault, executed) in [(Fault::LostRequest, false), (Fault::LostReply, true)] {
        let (store, clock) = faulty();
        store.inject(Operation::Acquire, fault);
        let request = request();
        let mut call = store.acquire(&request, in_a_second(&clock));
        assert!(poll(&mut call).is_none());
        assert_eq!(is_held(&store), executed);
        clock.advance(SECOND - Duration::from_nanos(1));
        assert!(poll(&mut call).is_none());
        clock.advance(Duration::from_nanos(1));
        let error = poll(&mut call)
            .expect("the deadline has passed")
            .expect_err("the fault fails the call");
        let seen = (error.kind(), error.outcome());
        assert_eq!(seen, (StoreErrorKind::Unavailable, Outcome::Unknown));
    }
}

#[test]
fn held_call_continues_when_resumed() {
    for (fault, before) in [(Fault::HoldRequest, false), (Fault::HoldReply, true)] {
        let (store, clock) = faulty();
        store.inject(Operation::Acquire, fault);
        let request = request();
        let mut call = store.acquire(&request, in_a_second(&clock));
        assert!(poll(&mut call).is_none());
        assert_eq!(is_held(&store), before);
        store.clone().resume();
        let reply = poll(&mut call).expect("the call was resumed").expect("a reply");
        assert!(matches!(reply.answer, Acquired::Granted(_)));
        assert!(is_held(&store));
    }
}

#[test]
fn call_held_past_its_deadline_is_unknown() {
    for (fault, executed) in [(Fault::HoldRequest, false), (Fault::HoldReply, true)] {
        let (store, clock) = faulty();
        store.inject(Operation::Acquire, fault);
        let mut req = request();
        req.ttl = Ttl::MAX;
        let mut call = store.acquire(&req, in_a_second(&clock));
        assert!(poll(&mut call).is_none());
        clock.advance(SECOND);
        let error = poll(&mut call)
            .expect("the deadline has passed")
            .expect_err("the fault fails the call");
        assert_eq!(error.outcome(), Outcome::Unknown);
        store.resume();
        assert_eq!(is_held(&store), executed);
    }
}

#[test]
fn planned_faults_apply_in_order_before_the_default() {
    let (store, clock) = faulty();
    store.inject_all(Some(Fault::Fail(StoreErrorKind::Denied)));
    store.inject(Operation::Inspect, Fault::Fail(StoreErrorKind::Full));
    store.inject(Operation::Inspect, Fault::Pass);
    let inspect = InspectRequest::new(name("k"));
    let kinds: Vec<_> = (0..4)
        .map(|round| {
            if round == 3 {
                store.inject_all(None);
            }
            let result = rt::block_on(store.inspect(&inspect, in_a_second(&clock)));
            result.err().map(|error| error.kind())
        })
        .collect();
    assert_eq!(kinds, [Some(StoreErrorKind::Full), None, Some(StoreErrorKind::Denied), None]);
    let connected = rt::block_on(store.connect(in_a_second(&clock)));
    assert!(connected.is_ok(), "a fault applies only to its own operation");
}

#[test]
fn faults_apply_to_listen_and_revoke() {
    let (store, clock) = faulty();
    let by = in_a_second(&clock);
    store.inject(Operation::Listen, Fault::Fail(StoreErrorKind::Denied));
    let subscriber = Arc::new(Subscriber::default());
    let error = rt::block_on(store.listen(Arc::clone(&subscriber) as _, by))
        .expect_err("the fault fails the call");
    assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Denied, Outcome::NotDone));
    let subscription =
        rt::block_on(store.listen(Arc::clone(&subscriber) as _, by)).expect("a subscription");
    let mut req = request();
    req.listener = Some(subscription.listener);
    let _ = rt::block_on(store.acquire(&req, by)).expect("a reply");
    let revoke = RevokeRequest::new(name("k"));
    store.inject(Operation::Revoke, Fault::LostRequest);
    store.inject(Operation::Revoke, Fault::LostReply);
    for count in [0, 1] {
        let mut call = store.revoke(&revoke, in_a_second(&clock));
        assert!(poll(&mut call).is_none());
        assert_eq!(subscriber.received(), vec![Wakeup::Revoked(req.token); count]);
        drop(call);
    }
    let reply = rt::block_on(store.revoke(&revoke, in_a_second(&clock))).expect("a reply");
    assert!(matches!(reply.answer, Revoked::Requested(_)), "{reply:?}");
    assert_eq!((store.calls(Operation::Listen), store.calls(Operation::Revoke)), (2, 3));
    // A subscription whose reply is lost fails at its deadline.
    store.inject(Operation::Listen, Fault::LostReply);
    let mut call = store.listen(Arc::clone(&subscriber) as _, in_a_second(&clock));
    assert!(poll(&mut call).is_none());
    clock.advance(SECOND);
    assert!(poll(&mut call).expect("the deadline has passed").is_err());
}

#[test]
fn other_methods_forward_to_the_inner_store() {
    let (store, _) = faulty();
    assert_eq!(store.capabilities(), store.inner().capabilities());
    assert!(matches!(store.clock(), Clock::Manual(_)));
    assert_eq!(store.to_string(), "faulty(memory:)");
    rt::block_on(store.close());
    let error = rt::block_on(store.connect(Moment::NEVER)).expect_err("the store is closed");
    assert_eq!(error.kind(), StoreErrorKind::Closed);
}
