//! Counts the round trips of an acquire, and of its release if it is granted.
//!
//! The counts come from the server's log. A transaction takes two round trips if it locks rows
//! first, and otherwise one, which [`new_names`](crate::new_names) checks by withholding replies.

use std::time::Duration;

use fencelock_core::{AcquireRequest, Acquired, Mode, Released};
use fencelock_postgres::PostgresStore;
use fencelock_store::{Store, rt};
use fencelock_testkit::{PgBouncer, Postgres, Proxy};

use crate::support::{
    acquire, cycle, enqueue, inspect, locking_request, locking_transactions, logged_problems,
    ready, release, request, soon, store, take, url_behind, waiter,
};

/// What has happened to a name before the request.
#[derive(Clone, Copy, Debug)]
enum Step {
    WeUseIt,
    AnotherUsesIt,
    AnotherHoldsIt,
    AnotherReadsIt,
    AnotherWaits,
    WeFindItBusy,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Try,
    Wait,
    Read,
    TryTwoNames,
    /// The only acquire of a client, as in `fencelock run`.
    WaitAsNewClient,
}

/// The round trips of a client that guesses that an unknown name has no row, and of any other.
const CASES: &[(&[Step], Call, usize, usize)] = &[
    (&[], Call::Try, 2, 3),
    (&[], Call::Wait, 2, 3),
    (&[Step::WeUseIt], Call::Wait, 2, 2),
    (&[Step::AnotherUsesIt], Call::Wait, 3, 3),
    (&[Step::WeUseIt, Step::AnotherUsesIt], Call::Try, 3, 3),
    (&[Step::WeUseIt, Step::AnotherUsesIt], Call::Wait, 3, 3),
    (&[Step::AnotherHoldsIt], Call::Try, 1, 2),
    (&[Step::AnotherReadsIt], Call::Try, 1, 2),
    (&[Step::AnotherHoldsIt, Step::AnotherWaits], Call::Try, 1, 2),
    (&[Step::WeUseIt, Step::AnotherHoldsIt], Call::Try, 1, 1),
    (&[Step::AnotherHoldsIt, Step::WeFindItBusy], Call::Try, 2, 2),
    (&[Step::AnotherHoldsIt], Call::Wait, 3, 2),
    (&[Step::WeUseIt, Step::AnotherHoldsIt], Call::Wait, 3, 3),
    (&[Step::AnotherHoldsIt, Step::WeFindItBusy], Call::Wait, 2, 2),
    (&[Step::AnotherReadsIt], Call::Read, 3, 3),
    (&[Step::AnotherHoldsIt], Call::TryTwoNames, 2, 2),
    (&[Step::AnotherHoldsIt], Call::WaitAsNewClient, 2, 2),
    (&[Step::AnotherUsesIt], Call::WaitAsNewClient, 3, 3),
];

/// How a client reaches the server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Nearby,
    Distant,
    Pooled,
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn requests_take_the_expected_round_trips_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    check_cases(&server, &server.url(), Route::Nearby).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn distant_requests_take_the_expected_round_trips_needs_extended_needs_postgres() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let proxy = Proxy::before_stream(server.port());
    proxy.delay_replies(Duration::from_millis(11));
    check_cases(&server, &url_behind(&proxy), Route::Distant).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer"]
async fn requests_take_the_expected_round_trips_needs_pgbouncer() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let pooler = PgBouncer::start(&server);
    check_cases(&server, &pooler.url(), Route::Pooled).await;
}

#[tokio::test]
#[ignore = "needs PgBouncer 1.21"]
async fn prepared_statements_add_no_round_trip_needs_pgbouncer121() {
    let server = Postgres::builder().setting("log_statement", "all").start();
    let pooler = PgBouncer::start_keeping_statements(&server, &[]);
    let url = format!("{}?prepared_statements=true", pooler.url());
    check_cases(&server, &url, Route::Pooled).await;
}

async fn check_cases(server: &Postgres, url: &str, route: Route) {
    // The limit of 10 ms applies to a store's fastest reply, so load cannot change its route.
    let ours = if route == Route::Distant { store(url) } else { ready(store(url)).await };
    let clients = Clients { server, url, ours, other: store(url) };
    let _ = take(&clients.ours, "first").await;

    let mut wrong = Vec::new();
    for &(steps, call, nearby, elsewhere) in CASES {
        let expected = if route == Route::Nearby { nearby } else { elsewhere };

        // A statement that the machine delays misses its range of time, and costs a round trip.
        let mut counts = Vec::new();
        let is_settled = |counts: &[usize]| counts.ends_with(&[expected; 2]);
        while counts.len() < 40 && !is_settled(&counts) {
            counts.push(clients.count(steps, call).await);
        }

        if !is_settled(&counts) {
            wrong.push(format!("{call:?} after {steps:?}: {counts:?}, not {expected}"));
        }
    }

    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(logged_problems(server), [""; 0]);
}

struct Clients<'a> {
    server: &'a Postgres,
    url: &'a str,
    ours: PostgresStore,
    other: PostgresStore,
}

impl Clients<'_> {
    async fn count(&self, steps: &[Step], call: Call) -> usize {
        let lock = format!("job:{}", rt::fresh_listener());
        for &step in steps {
            self.prepare(step, &lock).await;
        }

        let client = match call {
            Call::WaitAsNewClient => store(self.url),
            _ => self.ours.clone(),
        };
        let request = request_for(call, &lock);

        // A reply to a later request shows that a client's sweep has ended.
        for store in [&self.ours, &self.other, &client] {
            let _ = store.connect(soon(store)).await.unwrap();
        }

        let before = self.round_trips();
        if let Acquired::Granted(_) = acquire(&client, &request).await.unwrap() {
            assert_eq!(release(&client, &lock, request.token).await, Released::Held);
        }

        let _ = inspect(&client, &lock).await;
        let inspections = 1;
        self.round_trips() - before - inspections
    }

    async fn prepare(&self, step: Step, lock: &str) {
        match step {
            Step::WeUseIt => cycle(&self.ours, lock).await,
            Step::AnotherUsesIt => cycle(&self.other, lock).await,
            Step::AnotherHoldsIt => {
                let _ = take(&self.other, lock).await;
            }
            Step::AnotherReadsIt => {
                let answer = acquire(&self.other, &request_for(Call::Read, lock)).await;
                assert!(matches!(answer, Ok(Acquired::Granted(_))), "{answer:?}");
            }
            Step::AnotherWaits => {
                enqueue(&self.other, &waiter(lock, None)).await;
            }
            Step::WeFindItBusy => {
                let answer = acquire(&self.ours, &request(lock)).await;
                assert!(matches!(answer, Ok(Acquired::Busy(_))), "{answer:?}");
            }
        }
    }

    /// Returns the round trips so far, without sweeps and a new waiter's count of connections.
    fn round_trips(&self) -> usize {
        let log = self.server.log();
        let transactions = log.matches("BEGIN ISOLATION LEVEL").count();
        let housekeeping = log.matches("TABLESAMPLE").count() + log.matches("rolconnlimit").count();
        transactions + locking_transactions(self.server) - housekeeping
    }
}

fn request_for(call: Call, lock: &str) -> AcquireRequest {
    let mut request = request(lock);
    match call {
        Call::Try => {}
        Call::Wait | Call::WaitAsNewClient => request = waiter(lock, None),
        Call::Read => request.mode = Mode::Shared,
        Call::TryTwoNames => request = locking_request(lock),
    }
    request
}
