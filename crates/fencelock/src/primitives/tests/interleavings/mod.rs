//! Runs a real client, including its keeper, on a memory store while shuttle schedules the threads.
//!
//! The clock moves only when a scenario moves it, so no timer hides a lost wakeup or a leaked lease:
//! both show as a deadlock. Shuttle does not explore weak memory orderings.

mod close;
mod lease;
mod queue;

use std::{
    sync::{Arc, Mutex},
    task::{Context, Waker},
    time::Duration,
};

use fencelock_core::LossReason;
use fencelock_store::{BoxFuture, ManualClock, MemoryStore};
use shuttle::{future::block_on, thread};

use crate::{
    client::Client,
    guard::{Guard, Held},
    types::{Error, sync::model},
};

const TTL: Duration = Duration::from_secs(30);

type Waiter = BoxFuture<'static, Result<Guard, Error>>;

struct Fixture {
    clock: ManualClock,
    store: MemoryStore,
    client: Client,
    holds: Mutex<Vec<Held>>,
}

/// Checks a scenario, and that it leaves the lock free and no queue or thread behind.
fn check(scenario: fn(&Fixture)) {
    // Subscriptions need a runtime's ID. This runtime is never driven, so its timers never fire.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.expect("a runtime");
    let _entered = runtime.enter();
    model::check(move || {
        let clock = ManualClock::new();
        let store = MemoryStore::manual(clock.clone());
        let client = Client::with_store(Arc::new(store.new_client()));
        let fixture = Fixture { clock, store, client, holds: Mutex::default() };
        scenario(&fixture);
        let client = &fixture.client;
        if !client.context().is_closed() {
            fixture.cycle(fixture.lock());
        }
        drain(client);
        assert_eq!(client.queues().count(), 0, "a queue was left behind");
    });
}

/// Waits for background releases, which dropping the client would wait for in real time.
fn drain(client: &Client) {
    block_on(client.context().keeper.drain(client.context(), Duration::MAX));
}

/// Polls a waiter once, so that it joins the queue.
fn queued(mut waiter: Waiter) -> Waiter {
    assert!(waiter.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    waiter
}

/// Returns an action that ends the guard's lease as the keeper would.
fn loss(guard: &Guard) -> impl FnOnce() + use<> {
    let (context, cell) = (Arc::clone(guard.context()), Arc::clone(guard.cell()));
    move || context.lose(&cell, LossReason::Expired)
}

impl Fixture {
    fn lock(&self) -> Waiter {
        let mutex = self.client.mutex("job").ttl(TTL);
        Box::pin(async move { mutex.lock().await })
    }

    /// Waits for a grant, and checks that every hold with a lower fencing token has ended.
    fn hold(&self, waiter: Waiter) -> Guard {
        let guard = block_on(waiter).expect("a grant");
        self.holds.lock().expect("no panic").push(guard.held());
        let mut holds = self.holds.lock().expect("no panic").clone();
        holds.sort_by_key(Held::fencing_token);
        for pair in holds.windows(2) {
            assert!(pair[0].fencing_token() < pair[1].fencing_token(), "a token was reused");
            assert!(!pair[0].is_valid(), "two holders");
        }
        guard
    }

    fn cycle(&self, waiter: Waiter) {
        block_on(self.hold(waiter).release());
    }

    /// Returns a holder that has reserved fencing tokens for the waiters behind it.
    fn holder_and_waiters<const N: usize>(&self) -> (Guard, [Waiter; N]) {
        let guard = self.hold(self.lock());
        let waiters = std::array::from_fn(|_| queued(self.lock()));
        while guard.cell().local.is_used_up() {
            thread::yield_now();
        }
        (guard, waiters)
    }
}
