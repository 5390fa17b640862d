//! Tests that each acquire and each `run` has one span that records its outcome.

use fencelock::{
    store::StoreErrorKind,
    testing::{Fault, Operation},
};

use crate::{
    capture::{ClosedSpan, install, spans_of},
    support::{Simulation, failure_of, poll_once, secs, take, until},
};

fn only(lock: &str, name: &str) -> ClosedSpan {
    let mut spans: Vec<ClosedSpan> =
        spans_of(lock).into_iter().filter(|span| span.name == name).collect();
    assert_eq!(spans.len(), 1, "{name} of {lock}: {spans:?}");
    spans.remove(0)
}

fn field<'a>(span: &'a ClosedSpan, name: &str) -> &'a str {
    span.fields.get(name).map_or("", String::as_str)
}

#[tokio::test]
async fn acquire_span_records_all_fields() {
    install();
    let sim = Simulation::connected().await;
    let guard = sim.mutex("span:granted").lock().await.unwrap();
    let span = only("span:granted", "fencelock.acquire");
    assert_eq!(field(&span, "store"), "faulty(memory:)");
    assert_eq!(field(&span, "attempt"), "1");
    assert_eq!(field(&span, "fencing"), guard.fencing_token().unwrap().to_string());
    assert_eq!(field(&span, "outcome"), "granted");
    assert_eq!(span.parent, None);
}

#[tokio::test]
async fn failed_acquire_records_its_outcome_and_no_token() {
    install();
    let sim = Simulation::connected().await;
    let guard = take(sim.mutex("span:held").ttl(secs(60))).await;
    let others = || sim.mutex("span:held").ttl(secs(60));
    assert!(others().try_lock().await.unwrap_err().is_busy());
    others().wait(fencelock::Wait::Never).lock().await.unwrap_err();
    {
        let waits = others();
        assert!(poll_once(waits.lock()).is_none());
    }
    sim.faulty.inject(Operation::Acquire, Fault::Fail(StoreErrorKind::Full));
    failure_of(others().try_lock().await);
    let spans = spans_of("span:held");
    let outcomes: Vec<&str> = spans.iter().map(|span| field(span, "outcome")).collect();
    assert_eq!(outcomes, ["granted", "busy", "busy", "dropped", "unavailable"]);
    let fenced = spans.iter().filter(|span| !field(span, "fencing").is_empty());
    assert_eq!(fenced.count(), 1);
    drop(guard);
}

#[tokio::test]
async fn run_span_contains_the_acquire_and_the_work() {
    install();
    let sim = Simulation::connected().await;
    let mutex = sim.mutex("span:run");
    let inside =
        mutex.run(|_| async { tracing::Span::current().metadata().map(|span| span.name()) });
    assert_eq!(inside.await.unwrap(), Some("fencelock.run"));
    let run = only("span:run", "fencelock.run");
    assert_eq!(field(&run, "outcome"), "done");
    assert!(field(&run, "fencing").parse::<u64>().is_ok(), "{run:?}");
    let acquire = only("span:run", "fencelock.acquire");
    assert_eq!(acquire.parent, Some("fencelock.run"));
}

#[tokio::test]
async fn run_span_of_a_guard_contains_only_the_work() {
    install();
    let sim = Simulation::connected().await;
    let guard = sim.mutex("span:guard run").lock().await.unwrap();
    let fencing_token = u64::from(guard.fencing_token().unwrap());

    let work = |_| async { tracing::Span::current().metadata().map(|span| span.name()) };
    let inside = guard.run(work).await.unwrap();

    let run = only("span:guard run", "fencelock.run");
    assert_eq!(inside, Some("fencelock.run"));
    assert_eq!(field(&run, "outcome"), "done");
    assert_eq!(field(&run, "fencing"), fencing_token.to_string());
    assert_eq!(only("span:guard run", "fencelock.acquire").parent, None);
}

#[tokio::test]
async fn only_exclusive_locks_record_a_fencing_token() {
    install();
    let sim = Simulation::connected().await;
    let client = &sim.client;
    client.rwlock("span:read").run_read(|_| async {}).await.unwrap();
    client.rwlock("span:write").run_write(|_| async {}).await.unwrap();
    client.semaphore("span:permit", 2).run(|_| async {}).await.unwrap();
    client.reentrant("span:owned", "me").run(|_| async {}).await.unwrap();
    for (lock, is_fenced) in
        [("span:read", false), ("span:write", true), ("span:permit", false), ("span:owned", true)]
    {
        for kind in ["fencelock.run", "fencelock.acquire"] {
            let span = only(lock, kind);
            assert_eq!(!field(&span, "fencing").is_empty(), is_fenced, "{kind} of {lock}");
        }
        assert_eq!(field(&only(lock, "fencelock.run"), "outcome"), "done");
    }
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_run_has_one_span() {
    use fencelock::blocking;

    install();
    let client = blocking::connect("memory:").unwrap();
    let inner = client.mutex("span:inner");
    client.rwlock("span:thread").run_write(|_| drop(inner.lock().unwrap())).unwrap();
    let run = only("span:thread", "fencelock.run");
    assert_eq!(field(&run, "outcome"), "done");
    assert!(!field(&run, "fencing").is_empty());
    for lock in ["span:thread", "span:inner"] {
        assert_eq!(only(lock, "fencelock.acquire").parent, Some("fencelock.run"), "{lock}");
    }
    let (one, other) = ("span:thread's set 1", "span:thread's set 2");
    client.mutexes([one, other]).across_slots().run(|_| ()).unwrap();
    assert!(!field(&only(&set_of(one, other), "fencelock.run"), "fencing").is_empty());
    let parts = ["span:thread's 1", "span:thread's 2"];
    client.all_of(parts.map(|part| client.mutex(part).into())).run(|_| ()).unwrap();
    assert_eq!(field(&only(&set_of(parts[0], parts[1]), "fencelock.run"), "outcome"), "done");
}

#[tokio::test]
async fn lost_or_dropped_run_records_its_outcome() {
    install();
    let sim = Simulation::connected().await;
    let endless = sim.mutex("span:lost").max_hold(secs(1)).ttl(secs(9));
    let work = tokio::spawn(async move { endless.run(|_| std::future::pending::<()>()).await });
    until("the lock is held", || sim.is_held("span:lost")).await;
    sim.clock.advance(secs(1));
    assert!(work.await.unwrap().unwrap_err().is_lost());
    assert_eq!(field(&only("span:lost", "fencelock.run"), "outcome"), "lost");

    {
        let endless = sim.mutex("span:dropped");
        assert!(poll_once(endless.run(|_| std::future::pending::<()>())).is_none());
    }
    assert_eq!(field(&only("span:dropped", "fencelock.run"), "outcome"), "dropped");
}

#[tokio::test]
async fn run_across_slots_has_one_span() {
    install();
    let sim = Simulation::connected().await;
    let set = sim.client.mutexes(["span:b", "span:a"]).across_slots();
    set.run(|held| async move { assert!(held.is_valid()) }).await.unwrap();
    let lock = set_of("span:a", "span:b");
    let run = only(&lock, "fencelock.run");
    assert_eq!(field(&run, "outcome"), "done");
    assert!(field(&run, "fencing").parse::<u64>().is_ok(), "{run:?}");
    // The memory store acquires the set as one part.
    assert_eq!(only(&lock, "fencelock.acquire").parent, Some("fencelock.run"));
}

#[tokio::test]
async fn composite_run_has_one_span() {
    install();
    let sim = Simulation::connected().await;
    let parts = || {
        let mutex = fencelock::sync::Part::from(sim.mutex("span:part b"));
        [mutex, fencelock::sync::Part::read(&sim.client.rwlock("span:part a"))]
    };
    sim.client.all_of(parts()).run(|held| async move { held.is_valid() }).await.unwrap();
    let run = only(&set_of("span:part a", "span:part b"), "fencelock.run");
    assert_eq!((field(&run, "outcome"), field(&run, "fencing")), ("done", ""));
    assert!(field(&run, "store").contains("memory"), "{run:?}");
    for part in ["span:part a", "span:part b"] {
        assert_eq!(only(part, "fencelock.acquire").parent, Some("fencelock.run"), "{part}");
    }
}

/// Formats two names as a set.
fn set_of(first: &str, second: &str) -> String {
    use fencelock::{LockName, sync::Names};

    let names = [first, second].map(|name| LockName::new(name).unwrap());
    Names::new(names).unwrap().to_string()
}
