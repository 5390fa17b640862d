//! Runs one cell of the yardstick, with the real client or with the naive one.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use fencelock::{Client, LockName};
use fencelock_core::{AcquireRequest, Acquired, ReleaseRequest, Ttl};
use fencelock_store::{Store, rt};
use tokio::{
    runtime::Builder,
    task::{JoinSet, LocalSet},
    time::sleep,
};

use crate::{
    network::{Connection, Network},
    remote::{self, Remote},
    scenario::{Link, Service, StoreKind, ms},
    server::Commit,
};

/// How long the store is fast in a [`Shape::Step`].
const BEFORE_STEP: Duration = Duration::from_secs(3);
/// How long the client then has to adapt before its calls count.
const ADAPTATION: Duration = Duration::from_secs(27);
const MEASUREMENT: Duration = Duration::from_secs(10);
const HOLD: Duration = Duration::from_millis(5);
/// The real client's default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// A store, and callers that each lock one new name after another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub(super) store: StoreKind,
    pub(super) slow: Slow,
    pub(super) shape: Shape,
    pub(super) latency: Duration,
    /// Requests a second. An abandoned request still uses it.
    pub(super) capacity: Option<u32>,
    pub(super) callers: u32,
}

/// What has the latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Slow {
    Network,
    Grants,
    Batches,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Constant,
    /// Each delay varies by up to half.
    Jitter,
    /// The client first learns that the store is fast.
    Step,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    /// Sends one request to one server, and waits one request timeout.
    Naive,
    Real {
        wait: Option<Duration>,
    },
}

/// The calls that ended during the measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    pub(super) granted: u32,
    pub(super) failed: u32,
    /// The longest that a request waited at the server in the whole run.
    pub(super) backlog: Duration,
}

impl Tally {
    fn count(&mut self, is_granted: bool) {
        if is_granted {
            self.granted += 1;
        } else {
            self.failed += 1;
        }
    }

    /// Calls that never end count as a total failure.
    pub(super) fn percent_failed(self) -> u32 {
        (self.failed * 100).checked_div(self.failed + self.granted).unwrap_or(100)
    }
}

impl Cell {
    pub(super) fn run(self, caller: Caller, seed: u64) -> Tally {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        LocalSet::new().block_on(&runtime.expect("a runtime"), self.measure(caller, seed))
    }

    async fn measure(self, caller: Caller, seed: u64) -> Tally {
        let network = Network::with_link(self.store, self.nearby_link(), seed);
        if self.shape != Shape::Step {
            self.slow_down(&network);
        }

        let load = Rc::new(Load::new(&network, self, caller));
        let mut tasks = JoinSet::new();
        for number in 0..self.callers {
            tasks.spawn_local(Rc::clone(&load).keep_calling(number));
        }

        sleep(BEFORE_STEP).await;
        self.slow_down(&network);
        sleep(ADAPTATION).await;
        load.tally.take();
        sleep(MEASUREMENT).await;
        let backlog = network.state().servers[0].longest_backlog;
        let tally = Tally { backlog, ..load.tally.take() };

        assert!(tasks.try_join_next().is_none(), "a caller panicked");
        network.state().is_over = true;
        tasks.shutdown().await;
        load.client.clone().close().await;
        tally
    }

    fn nearby_link(self) -> Link {
        let each = self.capacity.map_or(Duration::ZERO, |capacity| ms(1_000) / capacity);
        let jitter = if self.shape == Shape::Jitter { 0.5 } else { 0.0 };
        Link { round_trip: ms(2), outbound: 0.5, jitter, service: Service::OneByOne(each) }
    }

    fn slow_down(self, network: &Network) {
        let mut state = network.state();
        match self.slow {
            Slow::Network => state.link.round_trip = self.latency,
            Slow::Grants => state.commit = Commit::Each(self.latency),
            Slow::Batches => state.commit = Commit::Batched(self.latency),
        }
    }
}

/// What the callers of one run share.
struct Load {
    caller: Caller,
    client: Client,
    server: Remote,
    longest_pause: Duration,
    tally: RefCell<Tally>,
}

impl Load {
    fn new(network: &Arc<Network>, cell: Cell, caller: Caller) -> Self {
        Self {
            caller,
            client: remote::client(network, 0, cell.store),
            server: Remote::new(network, Connection { client: 0, server: 0 }, cell.store),
            longest_pause: if cell.callers > 100 { ms(3_000) } else { ms(600) },
            tally: RefCell::default(),
        }
    }

    async fn keep_calling(self: Rc<Self>, number: u32) {
        for index in 0..u32::MAX {
            sleep(rt::jitter(self.longest_pause)).await;

            let name = LockName::new(format!("{number}:{index}")).expect("a name");
            match self.caller {
                Caller::Naive => self.naive_call(name).await,
                Caller::Real { wait } => self.real_call(name, wait).await,
            }
        }
    }

    async fn naive_call(&self, name: LockName) {
        let deadline = || self.server.clock().now().saturating_add(REQUEST_TIMEOUT);
        let token = rt::fresh_token();
        let ttl = Ttl::new(ms(30_000)).expect("a ttl");

        let request = AcquireRequest::new(name.clone(), token, ttl);
        let reply = self.server.acquire(&request, deadline()).await;
        let is_granted = reply.is_ok_and(|reply| matches!(reply.answer, Acquired::Granted(_)));
        self.tally.borrow_mut().count(is_granted);

        // A request that timed out may have been granted too.
        sleep(HOLD).await;
        let _ = self.server.release(&ReleaseRequest::new(name, token), deadline()).await;
    }

    async fn real_call(&self, name: LockName, wait: Option<Duration>) {
        let mut mutex = self.client.mutex(name);
        if let Some(wait) = wait {
            mutex = mutex.wait(wait);
        }

        let result = mutex.lock().await;
        self.tally.borrow_mut().count(result.is_ok());

        if let Ok(guard) = result {
            sleep(HOLD).await;
            guard.release().await;
        }
    }
}
