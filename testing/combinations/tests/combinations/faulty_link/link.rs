//! Carries one client's requests to one server, with the faults that the `Store` contract allows.
//!
//! A request is overtaken or repeated only if its connection breaks. The call then either has an
//! unknown outcome, or a reply that admits to the other copy. Only a request that is never executed
//! fails with `NotDone`, and dropping a call recalls nothing.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fencelock::{
    store::{Clock, StoreError, StoreResult, WakeupSink},
    sync::Moment,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    network::{Message, Network},
    relay::Relay,
};
use crate::{run::IS_TRACED, scenario::ms};

/// A request that the server can execute at any time, and more than once.
pub(crate) struct Request<A> {
    pub(crate) method: &'static str,
    /// Takes the time by which the server must start.
    pub(crate) execute: Arc<dyn Fn(Moment) -> StoreResult<A> + Send + Sync>,
}

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Answered,
    /// It is late, and holds up the requests behind it.
    Stalled,
    ReplyDelayed,
    /// There is no connection, so it is never sent.
    Refused,
    /// The connection breaks before it arrives.
    Lost,
    /// The connection breaks after it arrives.
    ReplyLost,
    /// The call fails, and the old connection delivers the request later.
    Stray,
    /// It is lost, and the store sends it again later.
    Resent,
    /// Its reply is lost, and the store sends it again later.
    Repeated,
    /// The store sends it again, and the old connection delivers the first copy after the second.
    Echoed,
}

impl Fate {
    /// The faults that leave something unknown behind appear twice.
    const FAULTS: [Self; 11] = [
        Self::Stalled,
        Self::ReplyDelayed,
        Self::Refused,
        Self::Lost,
        Self::ReplyLost,
        Self::ReplyLost,
        Self::Stray,
        Self::Stray,
        Self::Resent,
        Self::Repeated,
        Self::Echoed,
    ];
    const DURING_OUTAGE: [Self; 4] = [Self::Refused, Self::Lost, Self::Lost, Self::Stray];

    fn is_sent_once(self) -> bool {
        !matches!(self, Self::Resent | Self::Repeated | Self::Echoed)
    }
}

/// The chance that a fault starts an outage of the link.
const OUTAGE_CHANCE: f64 = 0.1;
/// Ends a call that has no deadline, and whose connection has silently broken.
const LONGEST_SILENCE: Duration = ms(60_000);

#[derive(Debug)]
pub(crate) struct Link {
    network: Arc<Network>,
    clock: Clock,
    latency: Duration,
    /// When the latest request that keeps its order arrives.
    last_arrival: Mutex<Instant>,
    outage_end: Mutex<Instant>,
}

impl Link {
    pub(crate) fn new(network: &Arc<Network>, clock: &Clock, latency: Duration) -> Self {
        Self {
            network: Arc::clone(network),
            clock: clock.clone(),
            latency,
            last_arrival: Mutex::new(Instant::now()),
            outage_end: Mutex::new(Instant::now()),
        }
    }

    /// Returns a sink for the server, which sends its wakeups over the network to `sink`.
    pub(crate) fn relay_to(&self, sink: Arc<dyn WakeupSink>) -> Arc<Relay> {
        Arc::new(Relay::new(&self.network, sink, self.latency))
    }

    pub(crate) async fn call<A>(&self, request: Request<A>, by: Moment) -> StoreResult<A>
    where
        A: Send + 'static,
    {
        if self.clock.now() >= by {
            return Err(StoreError::unavailable("the request timed out before it was sent"));
        }

        let fate = self.draw_fate(request.method);
        if fate == Fate::Refused {
            self.clock.timeout_at(by, sleep(ms(1))).await;
            return Err(StoreError::unavailable("the connection was refused"));
        }

        let reply = self.send(&request, fate);
        let result = self.clock.timeout_at(by, self.receive(reply)).await;
        result.unwrap_or_else(|| Err(StoreError::unknown("the request timed out")))
    }

    fn draw_fate(&self, method: &str) -> Fate {
        let mut faults = self.network.faults();
        let mut outage_end = self.outage_end.lock().expect("no panic");

        if Instant::now() >= *outage_end {
            if !faults.strikes(method) {
                return Fate::Answered;
            }
            if !faults.happens(OUTAGE_CHANCE) {
                return faults.pick(&Fate::FAULTS);
            }
            *outage_end = Instant::now() + faults.delay();
        }
        faults.pick(&Fate::DURING_OUTAGE)
    }

    /// Sends every copy of a request, and returns the receiver of its reply if there will be one.
    fn send<A: Send + 'static>(&self, request: &Request<A>, fate: Fate) -> Option<Receiver<A>> {
        let now = Instant::now();
        let late = now + self.network.faults().delay();

        let (answered, unanswered) = match fate {
            Fate::Answered | Fate::ReplyDelayed => (Some(self.in_order(now)), None),
            Fate::Stalled => (Some(self.in_order(late)), None),
            Fate::Refused | Fate::Lost => (None, None),
            Fate::ReplyLost => (None, Some(self.in_order(now))),
            Fate::Stray => (None, Some(late)),
            Fate::Resent => (Some(late), None),
            Fate::Repeated => (Some(late), Some(self.in_order(now))),
            Fate::Echoed => (Some(self.in_order(now)), Some(late)),
        };

        if let Some(arrival) = unanswered {
            let execute = Arc::clone(&request.execute);
            let arrive = move || drop(execute(Moment::NEVER));
            self.network.send(arrival, Message::new(label(fate, arrival - now), arrive));
        }
        answered.map(|arrival| self.send_answered(request, fate, arrival))
    }

    fn send_answered<A>(&self, request: &Request<A>, fate: Fate, arrival: Instant) -> Receiver<A>
    where
        A: Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let network = Arc::clone(&self.network);
        let execute = Arc::clone(&request.execute);
        let way_back =
            if fate == Fate::ReplyDelayed { network.faults().delay() } else { self.latency };

        let arrive = move || {
            let result = execute(Moment::NEVER).map(|reply| reply.once(fate.is_sent_once()));
            let reply = Message::new(None, move || drop(sender.send(result)));
            network.send(Instant::now() + way_back, reply);
        };
        self.network.send(arrival, Message::new(label(fate, arrival - Instant::now()), arrive));
        receiver
    }

    /// Returns when a request arrives that cannot overtake the earlier ones.
    fn in_order(&self, earliest: Instant) -> Instant {
        let mut last_arrival = self.last_arrival.lock().expect("no panic");
        *last_arrival = earliest.max(*last_arrival);
        *last_arrival
    }

    async fn receive<A>(&self, reply: Option<Receiver<A>>) -> StoreResult<A> {
        if let Some(reply) = reply {
            return reply.await.expect("the network outlives its links");
        }

        let silence = self.network.faults().pick(&[ms(1), ms(1), LONGEST_SILENCE]);
        sleep(silence).await;
        Err(StoreError::unknown("the connection broke"))
    }
}

type Receiver<A> = oneshot::Receiver<StoreResult<A>>;

fn label(fate: Fate, age: Duration) -> Option<String> {
    IS_TRACED.then(|| format!("a request arrives after {age:?}: {fate:?}"))
}
