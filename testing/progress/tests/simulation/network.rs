//! The servers, and the delayed and faulty messages between them and the clients.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fencelock_core::{Moment, StoreNow, StoreTime};
use fencelock_store::{Clock, rt};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::{sync::Notify, task::yield_now, time::advance};

use crate::{
    scenario::{Link, Scenario, Service, StoreKind, ms},
    server::{Commit, Server},
};

/// An event may return an action, which runs once the network is unlocked.
type Event = Box<dyn FnOnce(&mut State, Moment) -> Option<Action> + Send>;
pub(crate) type Action = Box<dyn FnOnce() + Send>;

pub(crate) struct Network {
    pub(crate) clock: Clock,
    pub(crate) start: Moment,
    state: Mutex<State>,
    changed: Notify,
}

pub(crate) struct State {
    pub(crate) link: Link,
    pub(crate) commit: Commit,
    pub(crate) servers: Vec<Server>,
    pub(crate) is_refusing: bool,
    pub(crate) loses_replies: bool,
    /// Set after the run, so that the clients' threads end.
    pub(crate) is_over: bool,
    /// The number of requests so far, counting those to a quorum once.
    pub(crate) requests: u64,
    /// When the last request was sent to any server.
    pub(crate) last_sent: Moment,
    pub(crate) random: StdRng,
    events: BTreeMap<(Moment, u64), Event>,
    scheduled: u64,
    /// The last delivery in each direction of each connection, which keeps its messages in order.
    delivered: BTreeMap<(Connection, Direction), Moment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Connection {
    pub(crate) client: usize,
    pub(crate) server: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    ToServer,
    ToClient,
}

pub(crate) fn store_now(now: Moment) -> StoreNow {
    StoreNow::same(StoreTime::from_micros(now.as_nanos() / 1_000))
}

impl Network {
    /// Starts a network on the current runtime. It has no latency yet if clients could not connect.
    pub(crate) fn start(scenario: &Scenario) -> Arc<Self> {
        let (round_trip, service) = (Duration::ZERO, Service::OneByOne(Duration::ZERO));
        let instant = Link { round_trip, service, ..scenario.link };
        let link = if scenario.is_beyond_first_timeout() { instant } else { scenario.link };
        Self::with_link(scenario.store, link, scenario.seed)
    }

    /// Starts the servers of `store` on the current runtime.
    pub(crate) fn with_link(store: StoreKind, link: Link, seed: u64) -> Arc<Self> {
        let servers = if store == StoreKind::Quorum { 3 } else { 1 };
        let state = State {
            link,
            commit: Commit::Instant,
            servers: (0..servers).map(|_| Server::new(store)).collect(),
            is_refusing: false,
            loses_replies: false,
            is_over: false,
            requests: 0,
            last_sent: Moment::START,
            random: StdRng::seed_from_u64(!seed),
            events: BTreeMap::new(),
            scheduled: 0,
            delivered: BTreeMap::new(),
        };
        let clock = Clock::Tokio(rt::danger_simulate(seed));
        let (start, state) = (clock.now(), Mutex::new(state));
        let network = Arc::new(Self { clock, start, state, changed: Notify::new() });
        tokio::spawn(Arc::clone(&network).deliver());
        network
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no event panics")
    }

    /// Applies a change that may schedule events.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut State, Moment) -> T) -> T {
        let result = change(&mut self.state(), self.clock.now());
        self.changed.notify_one();
        result
    }

    async fn deliver(self: Arc<Self>) {
        loop {
            let (next, action) = self.state().run_one(self.clock.now());
            match (next, action) {
                (_, Some(action)) => action(),
                (Some(next), None) => self.sleep_until(next).await,
                (None, None) => {}
            }
        }
    }

    /// Sleeps until `next`, or until an event is added.
    async fn sleep_until(&self, next: Moment) {
        let changed = self.changed.notified();
        if next.saturating_since(self.clock.now()) >= ms(1) {
            self.clock.timeout_at(next, changed).await;
        } else if rt::first(changed, yield_now()).await.is_none() {
            // Tokio's timers would round this up to a millisecond.
            advance(next.saturating_since(self.clock.now())).await;
        }
    }
}

impl State {
    /// Runs the first event if it is due. Otherwise returns when it will be.
    fn run_one(&mut self, now: Moment) -> (Option<Moment>, Option<Action>) {
        match self.events.first_entry() {
            Some(first) if first.key().0 <= now => {
                let ((due, _), event) = first.remove_entry();
                (None, event(self, due))
            }
            first => (Some(first.map_or(Moment::NEVER, |first| first.key().0)), None),
        }
    }

    pub(crate) fn schedule(
        &mut self,
        due: Moment,
        event: impl FnOnce(&mut Self, Moment) -> Option<Action> + Send + 'static,
    ) {
        self.scheduled += 1;
        self.events.insert((due, self.scheduled), Box::new(event));
    }

    /// Runs `event` when a message that is sent at `now` arrives.
    pub(crate) fn transmit(
        &mut self,
        route: (Connection, Direction),
        now: Moment,
        event: impl FnOnce(&mut Self, Moment) -> Option<Action> + Send + 'static,
    ) {
        let Link { round_trip, outbound, jitter, .. } = self.link;
        let share = if route.1 == Direction::ToServer { outbound } else { 1.0 - outbound };
        let factor = 1.0 + jitter * self.random.random_range(-1.0..1.0);
        let last = self.delivered.entry(route).or_default();
        *last = now.saturating_add(round_trip.mul_f64(share * factor)).max(*last);
        let due = *last;
        self.schedule(due, event);
    }

    /// Sends a reply once the server has committed. Other replies can overtake it meanwhile.
    pub(crate) fn reply(&mut self, connection: Connection, now: Moment, deliver: Action) {
        let route = (connection, Direction::ToClient);
        let vary = |span: Duration| {
            span.mul_f64(1.0 + self.link.jitter * self.random.random_range(-1.0..1.0))
        };
        let committed = self.servers[connection.server].commit(self.commit, now, vary);

        if committed == now {
            return self.transmit(route, now, |_, _| Some(deliver));
        }
        self.schedule(committed, move |state, now| {
            state.transmit(route, now, |_, _| Some(deliver));
            None
        });
    }

    /// Ends every subscription, as a broken connection does.
    pub(crate) fn break_subscriptions(&mut self, now: Moment) {
        let sinks: Vec<_> = self.servers.iter_mut().flat_map(Server::drop_subscribers).collect();
        self.schedule(now, |_, _| Some(Box::new(|| sinks.into_iter().for_each(|it| it.broken()))));
    }
}
