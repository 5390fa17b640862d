//! Tests when a scoped stream acquires and releases its lock, and the order of its cleanup.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    task::{Context, Poll, Waker},
};

use fencelock::{Error, LossReason, config::Renew, testing::Operation};
use futures_util::{Stream, StreamExt as _, stream};

use crate::support::{Simulation, poll_once, secs, until};

/// Polls once.
fn poll<S: Stream + Unpin>(items: &mut S) -> Poll<Option<S::Item>> {
    Pin::new(items).poll_next(&mut Context::from_waker(Waker::noop()))
}

/// Returns an endless stream of numbers that sets `dropped` when it is dropped.
fn numbers(dropped: &Arc<AtomicBool>) -> impl Stream<Item = u32> + Unpin + use<> {
    struct Flag(Arc<AtomicBool>);
    impl Drop for Flag {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let flag = Flag(Arc::clone(dropped));
    stream::iter(0..).map(move |number| {
        let _kept = &flag;
        number
    })
}

#[tokio::test]
async fn first_poll_acquires_and_creates_the_stream() {
    let sim = Simulation::new();
    let made = AtomicU32::new(0);
    let mutex = sim.mutex("job");
    let mut items = mutex.run_stream(|held| {
        made.fetch_add(1, Ordering::SeqCst);
        assert!(sim.is_held("job") && held.is_valid());
        stream::iter([held.fencing_token()])
    });
    // The stream does not borrow its builder.
    drop(mutex);
    tokio::task::yield_now().await;
    assert_eq!((made.load(Ordering::SeqCst), sim.faulty.calls(Operation::Acquire)), (0, 0));
    assert!(items.next().await.unwrap().unwrap().is_some());
    assert_eq!(made.load(Ordering::SeqCst), 1);
    assert!(items.next().await.is_none());
    assert!(!sim.is_held("job"), "the lock is free when the call returns");
    assert_eq!(sim.keeper_counts(), (0, 0));
    assert!(items.next().await.is_none(), "the end is final");
}

/// The lock stays held after the first item, and through pauses that are longer than the TTL.
#[tokio::test]
async fn lock_is_held_between_slow_items() {
    let sim = Simulation::new();
    let (send, mut receive) = tokio::sync::mpsc::unbounded_channel::<&str>();
    let source = stream::poll_fn(move |cx| receive.poll_recv(cx));
    let mut items = sim.mutex("job").ttl(secs(9)).run_stream(|_held| source);
    let first = sim.holder_token("job");
    assert!(first.is_none());
    for round in 0..4 {
        assert!(poll(&mut items).is_pending(), "the source has no item yet");
        let holder = sim.holder_token("job");
        for _ in 0..10 {
            let left = sim.ttl_left("job");
            sim.clock.advance(secs(3));
            until("the lease is renewed", || sim.ttl_left("job") > left.saturating_sub(secs(3)))
                .await;
        }
        send.send("item").unwrap();
        assert!(matches!(poll(&mut items), Poll::Ready(Some(Ok("item")))), "round {round}");
        assert_eq!(sim.holder_token("job"), holder, "the grant is unchanged");
    }
    drop(send);
    assert!(items.next().await.is_none());
    assert!(!sim.is_held("job"));
}

#[tokio::test]
async fn loss_drops_the_stream_and_is_the_last_item() {
    let sim = Simulation::new();
    let dropped = Arc::new(AtomicBool::new(false));
    let mutex = sim.mutex("job").ttl(secs(9));
    let mut items = mutex.run_stream(|_held| numbers(&dropped));
    assert_eq!(items.next().await.unwrap().unwrap(), 0);
    sim.delete("job");
    let next = sim.hold_as_other("job");
    sim.clock.advance(secs(3));
    until("the keeper notices the loss", || sim.keeper_counts().0 == 0).await;
    // The source has more items, but must not be polled.
    let error = items.next().await.unwrap().unwrap_err();
    assert_eq!(error.loss_reason(), Some(LossReason::Taken), "{error}");
    assert!(dropped.load(Ordering::SeqCst), "the stream is dropped before the loss is reported");
    assert!(items.next().await.is_none());
    assert_eq!(sim.holder_token("job"), Some(next.to_hex().to_vec()));
}

#[tokio::test]
async fn loss_wakes_a_pending_consumer() {
    let sim = Simulation::new();
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let consumer = tokio::spawn(async move {
        let mut items = mutex.run_stream(|_held| stream::pending::<u32>());
        let first = items.next().await;
        (first, items.next().await.is_none())
    });
    until("the lock is held", || sim.is_held("job")).await;
    sim.clock.advance(secs(9));
    let (first, is_over) = consumer.await.unwrap();
    assert!(first.unwrap().unwrap_err().is_lost() && is_over);
}

#[tokio::test]
async fn item_produced_after_the_expiry_is_discarded() {
    let sim = Simulation::new();
    let clock = sim.clock.clone();
    let mutex = sim.mutex("job").ttl(secs(9)).renewal(Renew::Manual);
    let mut items = mutex.run_stream(|_held| {
        stream::iter(1..=3).inspect(move |&number| {
            if number == 2 {
                clock.advance(secs(9));
            }
        })
    });
    assert_eq!(items.next().await.unwrap().unwrap(), 1);
    assert!(items.next().await.unwrap().unwrap_err().is_lost());
    assert!(items.next().await.is_none());
}

#[tokio::test]
async fn release_that_finds_the_lock_taken_is_the_last_item() {
    let sim = Simulation::new();
    let mut items = sim.mutex("job").ttl(secs(9)).run_stream(|_held| stream::iter([1]));
    assert_eq!(items.next().await.unwrap().unwrap(), 1);
    sim.delete("job");
    let _next = sim.hold_as_other("job");
    let error = items.next().await.unwrap().unwrap_err();
    assert_eq!(error.loss_reason(), Some(LossReason::Taken));
    assert!(items.next().await.is_none());
}

#[tokio::test]
async fn run_stream_continues_after_an_err_item() {
    let sim = Simulation::new();
    let rows = [Ok(1), Err("wrong"), Ok(3)];
    let mut items = sim.mutex("job").run_stream(|_held| stream::iter(rows));
    for row in rows {
        assert_eq!(items.next().await.unwrap().unwrap(), row);
        assert!(sim.is_held("job"));
    }
    assert!(items.next().await.is_none());
}

/// The error type of an application's stream.
#[derive(Debug)]
enum Failure {
    Lock(Error),
    Row(&'static str),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Lock(error)
    }
}

#[tokio::test]
async fn try_stream_releases_before_yielding_its_error() {
    let sim = Simulation::new();
    let rows = || stream::iter([Ok(1), Err(Failure::Row("wrong")), Ok(3)]);
    let mut items = sim.mutex("job").run_try_stream(|_held| rows());
    assert!(matches!(items.next().await, Some(Ok(1))));
    assert!(sim.is_held("job"));
    assert!(matches!(items.next().await, Some(Err(Failure::Row("wrong")))));
    assert!(!sim.is_held("job"));
    assert_eq!(sim.keeper_counts(), (0, 0));
    assert!(items.next().await.is_none());

    // If the stream fails and the lock is lost, each gets its own item.
    let mut items = sim.mutex("job").run_try_stream(|_held| rows());
    assert!(matches!(items.next().await, Some(Ok(1))));
    sim.delete("job");
    let _next = sim.hold_as_other("job");
    assert!(matches!(items.next().await, Some(Err(Failure::Row("wrong")))));
    assert!(matches!(items.next().await, Some(Err(Failure::Lock(error))) if error.is_lost()));
    assert!(items.next().await.is_none());
}

#[tokio::test]
async fn failed_acquire_is_the_only_item() {
    let sim = Simulation::new();
    let _other = sim.hold_as_other("job");
    let mutex = sim.mutex("job").wait(secs(0));
    let mut items =
        mutex.run_stream(|_held| -> stream::Empty<u32> { panic!("the work must not run") });
    assert!(items.next().await.unwrap().unwrap_err().is_wait_expired());
    assert!(items.next().await.is_none());
    let mut rows = mutex.run_try_stream(|_held| -> stream::Empty<Result<u32, Failure>> {
        panic!("the work must not run")
    });
    assert!(matches!(rows.next().await, Some(Err(Failure::Lock(_)))));
    assert!(rows.next().await.is_none());
}

#[tokio::test]
async fn panic_releases_the_lock_and_ends_the_stream() {
    let sim = Simulation::new();
    let mut items = sim.mutex("job").run_stream(|_held| {
        stream::iter(1..=3).inspect(|&number| assert!(number < 2, "deliberate panic"))
    });
    assert_eq!(items.next().await.unwrap().unwrap(), 1);
    assert!(catch_unwind(AssertUnwindSafe(|| poll(&mut items))).is_err());
    until("the lock is free", || !sim.is_held("job")).await;
    assert!(items.next().await.is_none(), "the stream ends without a second panic");
}

#[tokio::test]
async fn inner_stream_is_dropped_before_the_release() {
    let sim = Simulation::new();
    let sim = Arc::new(sim);
    /// Records whether the lock is still held when this value is dropped.
    struct DropProbe(Arc<Simulation>, Arc<AtomicBool>);
    impl Drop for DropProbe {
        fn drop(&mut self) {
            self.1.store(self.0.is_held("job"), Ordering::SeqCst);
        }
    }
    let was_held = Arc::new(AtomicBool::new(false));
    let probe = DropProbe(Arc::clone(&sim), Arc::clone(&was_held));
    let mut items = sim.mutex("job").run_stream(|_held| {
        stream::iter(0..).inspect(move |_| {
            let _kept = &probe;
        })
    });
    assert_eq!(items.next().await.unwrap().unwrap(), 0);
    drop(items);
    assert!(was_held.load(Ordering::SeqCst), "the inner stream is dropped before the release");
    sim.advance_until(secs(2), "the lock is free", || !sim.is_held("job")).await;
}

#[tokio::test]
async fn nesting_is_detected_only_inside_the_stream() {
    let sim = Simulation::new();
    let (client, inner) = (sim.client.clone(), sim.client.clone());
    let mut items = sim.mutex("job").run_stream(|_held| {
        stream::iter(1..=2).then(move |_| {
            let client = client.clone();
            async move { client.mutex("job").lock().await.map(drop).unwrap_err().is_already_held() }
        })
    });
    assert!(items.next().await.unwrap().unwrap());
    // The consumer is outside the scope, so it sees an ordinary busy lock.
    let attempt = poll_once(inner.mutex("job").try_lock()).expect("the store replies at once");
    assert!(attempt.unwrap_err().is_busy());
    assert!(items.next().await.unwrap().unwrap());
    assert!(items.next().await.is_none());
    // A stream inside of a run is nested, too.
    let outer = sim.mutex("job");
    let nested = outer.run(|_held| {
        let mut items = inner.mutex("job").run_stream(|_held| stream::iter([1]));
        async move { items.next().await.unwrap().unwrap_err().is_already_held() }
    });
    assert!(nested.await.unwrap());
}

#[tokio::test]
async fn set_across_slots_is_held_until_its_stream_ends() {
    let sim = Simulation::new();
    let set = sim.client.mutexes(["a", "b"]).across_slots();
    let mut items = set.run_stream(|held| stream::iter([held.fencing_token()]));
    assert!(items.next().await.unwrap().unwrap().is_some());
    assert!(sim.is_held("a") && sim.is_held("b"));
    assert!(items.next().await.is_none());
    assert!(!sim.is_held("a") && !sim.is_held("b"));

    let mut items = set.run_stream(|_held| stream::iter([1]));
    assert_eq!(items.next().await.unwrap().unwrap(), 1);
    sim.delete("b");
    let _next = sim.hold_as_other("b");
    assert!(items.next().await.unwrap().unwrap_err().is_lost());
    assert!(items.next().await.is_none());
}
