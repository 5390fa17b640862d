//! Tests that a stream dropped at any poll leaves nothing behind.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use fencelock::{Error, Released, blocking};
use futures_util::{Stream, StreamExt as _, stream};

use crate::{
    scoped::apis::{TIMEOUT, TTL},
    support::{BlockingPair, millis, until_blocking},
};

/// A stream that is not woken within this time is assumed to be blocked on another client.
const QUIET: Duration = Duration::from_millis(25);
const MAX_POLLS: usize = 24;

/// A waker that sends on a channel.
struct Woken(mpsc::Sender<()>);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        let _unread = self.0.send(());
    }
}

/// Whether a stream finished before it was dropped.
#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// The stream was dropped early.
    Dropped,
    Finished,
}

/// Polls a stream up to `polls` times, waiting for a wakeup or [`QUIET`] in between, and drops it.
fn poll_then_drop<T>(
    mut items: impl Stream<Item = Result<T, Error>> + Unpin,
    polls: usize,
    mut before: impl FnMut(usize),
) -> Progress {
    let (sender, wakeups) = mpsc::channel();
    let waker = Waker::from(Arc::new(Woken(sender)));
    for poll in 0..polls {
        before(poll);
        match Pin::new(&mut items).poll_next(&mut Context::from_waker(&waker)) {
            Poll::Ready(None) => return Progress::Finished,
            Poll::Ready(Some(item)) => drop(item.expect("the call succeeds")),
            Poll::Pending => {
                let _quiet = wakeups.recv_timeout(QUIET);
            }
        }
    }
    Progress::Dropped
}

/// Asserts that the other client can acquire the lock promptly and that the first is drained.
fn assert_free(pair: &BlockingPair, what: &str) {
    let guard = pair.other.mutex("job").ttl(TTL).wait(TIMEOUT).lock();
    assert_eq!(guard.expect(what).release(), Released::Held, "{what}");
    until_blocking(&format!("the client is drained: {what}: {:?}", pair.own), || {
        let shown = format!("{:?}", pair.own);
        ["leases: 0", "pending: 0", "queues: 0", "routes: 0"]
            .iter()
            .all(|none| shown.contains(none))
    });
}

/// Returns a stream that yields between items and sets `gone` when dropped.
fn items(gone: &Arc<AtomicBool>) -> impl Stream<Item = u32> + Unpin + use<> {
    struct DropFlag(Arc<AtomicBool>);
    impl Drop for DropFlag {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let gone = DropFlag(Arc::clone(gone));
    Box::pin(stream::unfold((0, gone), |(number, gone)| async move {
        tokio::task::yield_now().await;
        (number < 3).then_some((number, (number + 1, gone)))
    }))
}

#[test]
fn dropped_stream_leaves_nothing() {
    let pairs = BlockingPair::all_with_timeout(Duration::from_secs(1));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let _inside = runtime.enter();
    for pair in &pairs {
        let mutex = pair.own.as_async().mutex("job").ttl(TTL).hold_after_cancel(millis(20));
        for polls in 0..MAX_POLLS {
            let what = format!("{} polls {polls}", pair.own.store_display());
            let gone = Arc::new(AtomicBool::new(false));
            let mut was_started = false;
            let stream = mutex.run_stream(|_held| {
                was_started = true;
                items(&gone)
            });

            let progress = poll_then_drop(stream, polls, |_| {});

            assert_eq!(gone.load(Ordering::SeqCst), was_started, "{what}");
            assert_free(pair, &what);
            if progress == Progress::Finished {
                break;
            }
            assert!(polls + 1 < MAX_POLLS, "the stream did not end: {what}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn stream_dropped_while_waiting_leaves_no_entry_needs_extended() {
    let pairs = BlockingPair::all_with_timeout(Duration::from_secs(1));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let _inside = runtime.enter();
    for pair in &pairs {
        let mutex = pair.own.as_async().mutex("job").ttl(TTL);
        for release_at in [0, 1, 3, usize::MAX] {
            for polls in 0..7 {
                let what = format!("{} {release_at} of {polls}", pair.own.store_display());
                let mut holder = Some(pair.taken_by_other("job"));
                let items = mutex.run_stream(|_held| stream::iter(1..=3).chain(stream::pending()));
                let progress = poll_then_drop(items, polls, |poll| {
                    if poll == release_at {
                        let released = holder.take().map(blocking::Guard::release);
                        assert_eq!(released, Some(Released::Held));
                    }
                });
                assert_eq!(progress, Progress::Dropped, "{what}");
                if let Some(guard) = holder {
                    until_blocking("the queue is empty", || pair.waiting("job") == 0);
                    assert_eq!(guard.release(), Released::Held, "{what}");
                }
                assert_free(pair, &what);
            }
        }
    }
}
