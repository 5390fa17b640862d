//! Tests the polling order that `Mutex::run` documents. The Python binding holds a lock as a
//! suspended `run`, whose work publishes its view at the first poll and ends at the second.

use std::{
    future::poll_fn,
    pin::Pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    task::Poll,
};

use fencelock::{Error, Held, LossReason, config::Renew, sync::LeaseState};

use crate::support::{Simulation, poll_once, secs, started, until, within};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Mutex,
    Writer,
    Reader,
    Permits,
}

const KINDS: [Kind; 4] = [Kind::Mutex, Kind::Writer, Kind::Reader, Kind::Permits];

/// A `run` that is not being polled, and whose work has been polled once.
struct Suspended {
    run: Pin<Box<dyn Future<Output = Result<(), Error>>>>,
    view: Held,
    /// How often the work has been polled. The work owns the only other reference.
    polls: Arc<AtomicU32>,
}

impl Suspended {
    /// Waits behind another holder, and then suspends work that ends at its poll number `last`.
    async fn start(sim: &Simulation, kind: Kind, renewal: Renew, last: u32) -> Self {
        let (polls, called) = (Arc::new(AtomicU32::new(0)), Arc::new(OnceLock::new()));
        let (counter, slot) = (Arc::clone(&polls), Arc::clone(&called));
        // The work never asks to be woken.
        let work = move |view: Held| {
            slot.get_or_init(|| view);
            poll_fn(move |_| match counter.fetch_add(1, Ordering::SeqCst) + 1 {
                count if count == last => Poll::Ready(()),
                _ => Poll::Pending,
            })
        };
        let (client, other) = (&sim.client, sim.other());
        let mutex = client.mutex("job").ttl(secs(30)).renewal(renewal);
        let rwlock = client.rwlock("job").ttl(secs(30)).renewal(renewal);
        let pool = client.semaphore("job", 2).ttl(secs(30)).renewal(renewal);
        let mut run = Box::pin(async move {
            match kind {
                Kind::Mutex => mutex.run(work).await,
                Kind::Writer => rwlock.run_write(work).await,
                Kind::Reader => rwlock.run_read(|held| work(held.into_held())).await,
                Kind::Permits => pool.run_many(2, |held| work(held.into_held())).await,
            }
        });

        let (writer, permit) = match kind {
            Kind::Permits => (None, Some(other.semaphore("job", 2).acquire().await.unwrap())),
            _ => (Some(other.mutex("job").lock().await.unwrap()), None),
        };
        until("the call is queued", || poll_once(&mut run).is_none() && sim.waiting("job") == 1)
            .await;
        assert!(called.get().is_none(), "{kind:?} was called before the grant");
        drop((writer, permit));
        let granted = poll_fn(|cx| {
            assert!(run.as_mut().poll(cx).is_pending(), "{kind:?}");
            called.get().cloned().map_or(Poll::Pending, Poll::Ready)
        });
        let view = within(granted).await;
        let suspended = Self { run, view, polls };
        assert_eq!(suspended.polls(), 1, "{kind:?} is polled once by the poll that calls it");
        suspended
    }

    fn polls(&self) -> u32 {
        self.polls.load(Ordering::SeqCst)
    }

    /// Resumes the call, which must drop the work unpolled and report `reason`.
    async fn assert_lost(mut self, reason: LossReason) {
        assert_eq!(Arc::strong_count(&self.polls), 2, "the work exists until the next poll");
        let error = within(&mut self.run).await.unwrap_err();
        assert_eq!(error.loss_reason(), Some(reason));
        assert_eq!((self.polls(), Arc::strong_count(&self.polls)), (1, 1));
    }
}

#[tokio::test]
async fn each_poll_polls_the_work_once_and_the_last_releases() {
    for kind in KINDS {
        let sim = Simulation::connected().await;
        let mut call = Suspended::start(&sim, kind, Renew::Auto, 4).await;
        for expected in [2, 3] {
            assert!(poll_once(&mut call.run).is_none(), "{kind:?}");
            assert_eq!((call.polls(), sim.is_held("job")), (expected, true), "{kind:?}");
        }
        within(&mut call.run).await.unwrap();
        assert_eq!((call.polls(), sim.is_held("job")), (4, false), "{kind:?}");
    }
}

#[tokio::test]
async fn lease_is_renewed_between_polls() {
    for kind in KINDS {
        let sim = Simulation::connected().await;
        let mut call = Suspended::start(&sim, kind, Renew::Auto, 2).await;
        // A hand-off grants a claim of three seconds, so the first renewal is due early.
        for step in [1, 10, 10, 10] {
            sim.clock.advance(secs(step));
            until("the lease is renewed", || call.view.validity_left() > secs(25)).await;
        }
        assert_eq!(call.polls(), 1, "{kind:?}");
        within(&mut call.run).await.unwrap();
    }
}

#[tokio::test]
async fn lost_lease_is_checked_before_the_work() {
    for kind in KINDS {
        let sim = Simulation::connected().await;
        let call = Suspended::start(&sim, kind, Renew::Manual, 2).await;
        sim.clock.advance(secs(30));
        assert_eq!(call.view.state(), LeaseState::Lost(LossReason::Expired), "{kind:?}");
        call.assert_lost(LossReason::Expired).await;
    }
}

#[tokio::test]
async fn close_releases_only_after_the_work_is_dropped() {
    for kind in KINDS {
        let sim = Simulation::connected().await;
        let call = Suspended::start(&sim, kind, Renew::Auto, 2).await;
        // The keeper releases this lock in the pass that would also release the other.
        let _control = sim.mutex("control").lock().await.unwrap();
        let closing = started(sim.client.clone().close()).await;
        assert_eq!(within(call.view.lost()).await, LossReason::Closed, "{kind:?}");
        until("the control is released", || !sim.is_held("control")).await;
        assert!(sim.is_held("job"), "{kind:?}");
        call.assert_lost(LossReason::Closed).await;
        within(closing).await;
        sim.advance_until(secs(2), "the lock is released", || !sim.is_held("job")).await;
    }
}
