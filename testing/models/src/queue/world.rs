//! The global state: clients, network and store.

use std::hash::{Hash, Hasher};

use fencelock_core::{
    AcquireRequest, Acquired, EnqueueRequest, ForceReleaseRequest, HandOff, LockName, LockTable,
    Moment, ReleaseRequest, Released, RenewRequest, Renewed, Rules, StoreTime, Wakeup,
};

use super::{
    Event, Fault, Queue,
    client::{Client, Operation, Phase, Reply, Request, claim, ttl},
};
use crate::common::{self, encode_record, encode_token, listener, micros, name, store_now, token};

/// A wakeup in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantWakeup {
    /// The hand-off that the wakeup reports.
    pub hand_off: HandOff,
}

type Connection = common::Connection<Request, Reply, GrantWakeup>;

/// The global state. States that differ only in absolute time are equal.
#[derive(Clone, Debug)]
pub struct World {
    now: StoreTime,
    table: LockTable,
    name: LockName,
    /// The clients.
    pub clients: Vec<Client>,
    connections: Vec<Connection>,
    /// Whether a tick has passed since each client sent its request.
    is_old: Vec<bool>,
    losses: u8,
    crashes: u8,
    /// The fencing token of the latest holder.
    last_started: u64,
    /// Whether a client started holding with a fencing token that was too low.
    pub went_back: bool,
    /// The number of ticks for which the lock has been free with a live waiter queued.
    pub idle_ticks: u8,
}

impl World {
    /// Returns the bound on `idle_ticks`: a two-second poll interval on a slow clock plus the
    /// request, and the same again for each loss.
    #[must_use]
    pub const fn most_idle_ticks(queue: &Queue) -> u8 {
        4 + 4 * queue.losses
    }

    pub(super) fn new(queue: &Queue) -> Self {
        let count = queue.rates.len();
        Self {
            now: StoreTime::from_micros(1_000_000_000),
            table: LockTable::new(Rules::default()),
            name: name(),
            clients: vec![Client::new(); count],
            connections: vec![Connection::IDLE; count],
            is_old: vec![false; count],
            losses: queue.losses,
            crashes: queue.crashes,
            last_started: 0,
            went_back: false,
            idle_ticks: 0,
        }
    }

    /// Counts the clients that believe they hold the lock.
    #[must_use]
    pub fn holders(&self) -> usize {
        self.clients.iter().filter(|client| client.is_valid()).count()
    }

    /// Returns the latest holder's fencing token, which also counts the grants up to it.
    #[must_use]
    pub fn last_started(&self) -> u64 {
        self.last_started
    }

    /// Returns whether a refusal is in flight, which means that a handed-off lease expired.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        let refused = |reply: &Reply| matches!(reply, Reply::Acquired(Acquired::Refused(_), _));
        self.connections.iter().any(|connection| connection.reply.as_ref().is_some_and(refused))
    }

    pub(super) fn list_events(&self, queue: &Queue, events: &mut Vec<Event>) {
        let is_idle = |client: &Client| client.is_over() || client.phase == Phase::Idle;
        let mut may_tick = !self.clients.iter().all(is_idle);
        for (index, (client, connection)) in self.clients.iter().zip(&self.connections).enumerate()
        {
            if connection.late.is_some() {
                events.push(Event::ExecuteLate(index));
            }
            if client.is_over() {
                continue;
            }
            if client.may_acquire() {
                events.push(Event::Ask(index));
            }
            if connection.request.is_some() {
                events.push(Event::Execute(index));
                if self.losses > 0 {
                    events.push(Event::DelayRequest(index));
                }
            }
            if connection.reply.is_some() {
                events.push(Event::Answer(index));
                if self.losses > 0 {
                    events.push(Event::LoseAnswer(index));
                }
            }
            if client.has_timed_out() {
                events.push(Event::TimeOut(index));
            }
            if connection.wakeup.is_some() && client.phase == Phase::Waiting {
                events.push(Event::Hear(index));
            }
            if client.may_claim() {
                events.push(Event::Claim(index));
            }
            let gives_up = client.phase == Phase::Waiting && queue.give_up;
            if gives_up || matches!(client.phase, Phase::Holding { .. }) {
                events.push(Event::GiveBack(index));
            }
            if self.crashes > 0 && client.phase != Phase::Idle {
                events.extend([Event::Die(index), Event::Vanish(index)]);
            }
            let is_due = connection.is_busy() && self.is_old[index];
            may_tick &= !(client.is_urgent() || is_due);
        }
        if may_tick {
            events.push(Event::Tick);
        }
    }

    pub(super) fn handle(&mut self, queue: &Queue, event: Event) {
        match event {
            Event::Ask(index) => self.send(index, Operation::Acquire),
            Event::Claim(index) => self.send(index, Operation::Renew),
            Event::GiveBack(index) => self.send(index, Operation::Release),
            Event::Execute(index) => {
                let request = self.connections[index].request.take().expect("it was sent");
                let reply = self.execute(queue, index, request);
                self.connections[index].reply = Some(reply);
            }
            Event::DelayRequest(index) => {
                self.losses -= 1;
                self.connections[index].late = self.connections[index].request.take();
            }
            Event::ExecuteLate(index) => {
                let request = self.connections[index].late.take().expect("it was sent");
                let _reply = self.execute(queue, index, request);
            }
            Event::Answer(index) => {
                let reply = self.connections[index].reply.take().expect("a reply is in flight");
                let started = self.clients[index].handle_reply(reply, queue.attempts, queue.fault);
                self.record_start(started);
            }
            Event::LoseAnswer(index) => {
                self.losses -= 1;
                self.connections[index].reply = None;
            }
            Event::TimeOut(index) => {
                self.clients[index].handle_time_out(queue.attempts);
                self.connections[index].abandon_request();
            }
            Event::Hear(index) => {
                let wakeup = self.connections[index].wakeup.take().expect("there is a message");
                let client = &mut self.clients[index];
                if wakeup.hand_off.token == token(index, client.attempt) {
                    let started = client.handle_wakeup(&wakeup.hand_off, queue.fault);
                    self.record_start(started);
                }
            }
            Event::Die(index) => {
                self.die(index);
                self.table.set_gone(listener(index));
            }
            Event::Vanish(index) => self.die(index),
            Event::Tick => self.tick(queue),
        }
        // Only waiting clients receive wakeups.
        for (client, connection) in self.clients.iter().zip(&mut self.connections) {
            if client.phase != Phase::Waiting {
                connection.wakeup = None;
            }
        }
    }

    fn send(&mut self, index: usize, operation: Operation) {
        self.connections[index].send(self.clients[index].send(operation));
        self.is_old[index] = false;
    }

    fn die(&mut self, index: usize) {
        self.crashes -= 1;
        self.connections[index].abandon_request();
        self.connections[index].wakeup = None;
        self.clients[index].phase = Phase::Dead;
        self.clients[index].pending = None;
    }

    fn execute(&mut self, queue: &Queue, index: usize, request: Request) -> Reply {
        let now = store_now(self.now);
        let (name, token) = (self.name.clone(), token(index, request.attempt));
        let reply = match request.verb {
            Operation::Acquire => {
                let mut request = AcquireRequest::new(name, token, ttl());
                request.listener = Some(listener(index));
                request.place = Some(EnqueueRequest::new(claim(), Client::TICK * 9));
                Reply::Acquired(self.table.acquire(&request, now), self.now)
            }
            Operation::Renew => {
                let request = RenewRequest::new(name, token, ttl());
                Reply::Renewed(self.table.renew(&[request], now).remove(0))
            }
            Operation::Release if queue.fault == Some(Fault::ReleaseOfAnything) => {
                let _ = self.table.force_release(&ForceReleaseRequest::new(name), now);
                Reply::Released(Released::Held)
            }
            Operation::Release => {
                Reply::Released(self.table.release(&ReleaseRequest::new(name, token), now))
            }
        };
        for (to, wakeup) in self.table.take_wakeups() {
            // Other wakeups are only hints.
            let Wakeup::Granted(hand_off) = wakeup else { continue };
            let to = usize::try_from(to.as_u64()).expect("the number of a client");
            if !self.clients[to].is_over() {
                self.connections[to].wakeup = Some(GrantWakeup { hand_off });
            }
        }
        reply
    }

    fn record_start(&mut self, started: Option<u64>) {
        if let Some(fence) = started {
            self.went_back |= fence <= self.last_started;
            self.last_started = self.last_started.max(fence);
        }
    }

    fn tick(&mut self, queue: &Queue) {
        self.now = self.now.saturating_add(Client::TICK);
        for (client, quarters) in self.clients.iter_mut().zip(&queue.rates) {
            client.clock = client.clock.saturating_add(Client::TICK / 4 * u32::from(*quarters));
        }
        self.is_old = self.connections.iter().map(Connection::is_busy).collect();
        self.idle_ticks = if self.is_idle() { self.idle_ticks.saturating_add(1) } else { 0 };
    }

    /// Returns whether the lock is free although a live waiter is queued.
    fn is_idle(&self) -> bool {
        let now = store_now(self.now);
        let is_free = !self.table.record(&self.name).is_some_and(|record| record.is_live(now));
        is_free
            && self.table.wait_queue(&self.name).any(|place| {
                place.listener.is_some_and(|listener| {
                    let index = usize::try_from(listener.as_u64()).expect("a client");
                    self.clients[index].phase == Phase::Waiting
                })
            })
    }

    /// Encodes the relevant state. Times are relative to the present, and clamped once they are too
    /// old to matter.
    fn view(&self) -> Vec<u64> {
        let mut view = Vec::with_capacity(32 * self.clients.len());
        view.push(u64::from(self.went_back));
        view.extend([self.losses, self.crashes, self.idle_ticks].map(u64::from));
        view.push(self.last_started);
        if let Some(record) = self.table.record(&self.name) {
            view.extend(encode_record(record, self.now));
            view.push(u64::MAX);
        }
        for place in self.table.wait_queue(&self.name) {
            let age = self.now.saturating_since(place.seen);
            view.extend([encode_token(place.token), micros(age.min(place.live + Client::TICK))]);
        }
        for ((client, connection), is_old) in
            self.clients.iter().zip(&self.connections).zip(&self.is_old)
        {
            view.push(u64::MAX);
            view_client(&mut view, client, self.now);
            view_wire(&mut view, connection, *is_old, self.now);
        }
        view
    }
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Eq for World {}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.view().hash(state);
    }
}

fn view_client(view: &mut Vec<u64>, client: &Client, now: StoreTime) {
    let until = |moment: Moment| micros(moment.saturating_since(client.clock));
    let since = |moment: Moment| micros(client.clock.saturating_since(moment));
    let phase = match client.phase {
        Phase::Idle => [0, 0],
        Phase::Waiting => [1, 0],
        Phase::Holding { deadline, claimed } => [2 + u64::from(claimed), until(deadline)],
        Phase::Leaving => [4, 0],
        Phase::Done => [5, 0],
        Phase::Dead => [6, 0],
    };
    view.extend(phase);
    view.extend([u64::from(client.attempt), u64::from(client.started_by_message)]);
    if client.is_over() {
        return;
    }
    if let Some((request, sent)) = client.pending {
        view.extend([1, code(request), since(sent)]);
    }
    if let Some((seen, sent)) = client.place {
        view.extend([2, micros(now.saturating_since(seen)), since(sent)]);
    }
    if let Some(timer) = client.timer {
        view.extend([3, until(timer)]);
    }
    if client.phase == Phase::Waiting {
        view.push(since(client.last_asked));
    }
}

fn view_wire(view: &mut Vec<u64>, connection: &Connection, is_old: bool, now: StoreTime) {
    if let Some(request) = connection.request {
        view.extend([11, code(request), u64::from(is_old)]);
    }
    if let Some(request) = connection.late {
        view.extend([12, code(request)]);
    }
    if let Some(reply) = &connection.reply {
        view.extend([13, u64::from(is_old)]);
        view_reply(view, reply, now);
    }
    if let Some(GrantWakeup { hand_off }) = &connection.wakeup {
        let fence = hand_off.fencing_token.map_or(0, |token| token.as_u64());
        let ages = [hand_off.seen, hand_off.at].map(|at| micros(now.saturating_since(at)));
        view.extend([14, encode_token(hand_off.token), fence, ages[0], ages[1]]);
    }
}

fn view_reply(view: &mut Vec<u64>, reply: &Reply, now: StoreTime) {
    match reply {
        Reply::Acquired(Acquired::Granted(grant), _) => {
            let fence = grant.fence.token().map_or(0, |token| token.as_u64());
            view.extend([1, fence, micros(grant.remaining)]);
        }
        Reply::Acquired(Acquired::Queued(queued), at) => {
            let left = queued.busy.holder.remaining.map_or(0, micros);
            view.extend([2, left, micros(now.saturating_since(*at))]);
        }
        Reply::Acquired(_, _) => view.push(3),
        Reply::Renewed(Renewed::Extended { remaining, .. }) => {
            view.extend([4, micros(*remaining)]);
        }
        Reply::Renewed(_) => view.push(5),
        Reply::Released(_) => view.push(6),
    }
}

fn code(request: Request) -> u64 {
    let operation = match request.verb {
        Operation::Acquire => 0,
        Operation::Renew => 1,
        Operation::Release => 2,
    };
    operation + 4 * u64::from(request.attempt)
}
