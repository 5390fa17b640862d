//! The global state: clients, network and store.

mod view;

use std::hash::{Hash, Hasher};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, EnqueueRequest, ForceReleaseRequest,
    LockName, LockTable, Mode, RecordState, ReleaseRequest, Released, Rules, StoreTime, Wakeup,
};

use super::{
    Event, Fault, RwLock,
    client::{Client, LIVE, Operation, Phase, Reply, claim, ttl},
};
use crate::common::{self, listener, name, store_now, token};

type Connection = common::Connection<Operation, Reply, Wakeup>;

/// The global state. States that differ only in absolute time are equal.
#[derive(Clone, Debug)]
pub struct World {
    now: StoreTime,
    table: LockTable,
    name: LockName,
    /// The clients.
    pub clients: Vec<Client>,
    connections: Vec<Connection>,
    /// Whether each client released a share, with no exclusive grant since.
    released: Vec<bool>,
    losses: u8,
    crashes: u8,
    fault: Option<Fault>,
    /// The highest fencing tokens with which a writer, and any client, started holding.
    last_writer: u64,
    last_started: u64,
    /// Whether a client started holding with a fencing token that was too low.
    pub went_back: bool,
    /// Whether a client regained a share or queue entry after releasing its share.
    pub came_back: bool,
    /// Whether an operation left the first waiter queued although it could have been granted.
    pub left_out: bool,
    /// Whether a delayed acquire was refused.
    pub refused_late: bool,
    /// The number of ticks for which a live first waiter could have been granted.
    pub idle_ticks: u8,
}

impl World {
    /// Returns the bound on `idle_ticks`: the two-tick poll interval plus one tick, and another
    /// interval for each lost request.
    #[must_use]
    pub const fn most_idle_ticks(model: &RwLock) -> u8 {
        3 + 2 * model.losses
    }

    pub(super) fn new(model: &RwLock) -> Self {
        Self {
            now: StoreTime::from_micros(1_000_000_000),
            table: LockTable::new(Rules::default()),
            name: name(),
            clients: model.wishes.iter().map(|wish| Client::new(*wish)).collect(),
            connections: vec![Connection::IDLE; model.wishes.len()],
            released: vec![false; model.wishes.len()],
            losses: model.losses,
            crashes: model.crashes,
            fault: model.fault,
            last_writer: 0,
            last_started: 0,
            went_back: false,
            came_back: false,
            left_out: false,
            refused_late: false,
            idle_ticks: 0,
        }
    }

    /// Counts the clients that believe they may read.
    #[must_use]
    pub fn readers(&self) -> usize {
        self.clients.iter().filter(|client| client.reads(self.now)).count()
    }

    /// Counts the clients that believe they may write.
    #[must_use]
    pub fn writers(&self) -> usize {
        self.clients.iter().filter(|client| client.writes(self.now, self.fault)).count()
    }

    pub(super) fn list_events(&self, model: &RwLock, events: &mut Vec<Event>) {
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
            if client.may_acquire(self.now) {
                events.push(Event::Ask(index));
            }
            if connection.request.is_some() {
                events.push(Event::Execute(index));
                if self.losses > 0 {
                    events.extend([Event::CopyRequest(index), Event::DelayRequest(index)]);
                }
            }
            if connection.reply.is_some() {
                events.push(Event::Answer(index));
                if self.losses > 0 {
                    events.push(Event::LoseAnswer(index));
                }
            }
            let has_timed_out = client.pending.is_some() && !connection.is_busy();
            if has_timed_out {
                events.push(Event::TimeOut(index));
            }
            if connection.wakeup.is_some() && client.phase == Phase::Waiting {
                events.push(Event::Hear(index));
            }
            if client.may_downgrade(self.now) {
                events.push(Event::Downgrade(index));
            }
            let gives_up = client.phase == Phase::Waiting && model.give_up;
            let holds = matches!(client.phase, Phase::Holding { .. });
            let is_late = client.is_late(self.now);
            if gives_up || holds || is_late {
                events.push(Event::GiveBack(index));
            }
            if self.crashes > 0 && client.phase != Phase::Idle {
                events.push(Event::Vanish(index));
            }
            let asks = client.phase == Phase::Waiting && client.may_acquire(self.now);
            may_tick &= !(is_late || asks || has_timed_out || connection.is_busy());
        }
        if may_tick {
            events.push(Event::Tick);
        }
    }

    pub(super) fn handle(&mut self, model: &RwLock, event: Event) {
        match event {
            Event::Ask(index) => self.send(index, Operation::Acquire),
            Event::Downgrade(index) => self.send(index, Operation::Downgrade),
            Event::GiveBack(index) => self.send(index, Operation::Release),
            Event::Execute(index) => {
                let operation = self.connections[index].request.take().expect("it was sent");
                let reply = self.execute(index, operation, false);
                self.connections[index].reply = Some(reply);
            }
            Event::CopyRequest(index) => {
                self.losses -= 1;
                self.connections[index].late = self.connections[index].request;
            }
            Event::DelayRequest(index) => {
                self.losses -= 1;
                self.connections[index].late = self.connections[index].request.take();
            }
            Event::ExecuteLate(index) => {
                let operation = self.connections[index].late.take().expect("it was sent");
                let reply = self.execute(index, operation, true);
                self.refused_late |= matches!(reply, Reply::Acquired(Acquired::Refused(_), _));
            }
            Event::Answer(index) => {
                let reply = self.connections[index].reply.take().expect("a reply is in flight");
                let started = self.clients[index].handle_reply(reply, self.now, model.fault);
                self.record_start(index, started);
            }
            Event::LoseAnswer(index) => {
                self.losses -= 1;
                self.connections[index].reply = None;
            }
            Event::TimeOut(index) => self.clients[index].handle_time_out(self.now),
            Event::Hear(index) => {
                let wakeup = self.connections[index].wakeup.take().expect("there is a message");
                let started = self.clients[index].handle_wakeup(wakeup, self.now);
                self.record_start(index, started);
            }
            Event::Vanish(index) => {
                self.crashes -= 1;
                self.connections[index].abandon_request();
                self.clients[index].phase = Phase::Dead;
                self.clients[index].pending = None;
            }
            Event::Tick => self.tick(),
        }
        // Only waiting clients receive wakeups.
        for (client, connection) in self.clients.iter().zip(&mut self.connections) {
            if client.phase != Phase::Waiting {
                connection.wakeup = None;
            }
        }
    }

    fn send(&mut self, index: usize, operation: Operation) {
        self.clients[index].send(operation, self.now);
        self.connections[index].send(operation);
    }

    fn execute(&mut self, index: usize, operation: Operation, is_late: bool) -> Reply {
        let now = store_now(self.now);
        // A duplicate that the store fails to recognise is modelled as a second token.
        let is_new = is_late && self.fault == Some(Fault::CopiesAreNew);
        let (name, token) = (self.name.clone(), token(index, u8::from(is_new)));
        let record = self.table.record(&self.name);
        let had_share = record.is_some_and(|record| record.live_share(token, now).is_some());
        let reply = match operation {
            Operation::Acquire => {
                let mut request = AcquireRequest::new(name, token, ttl());
                request.mode = self.clients[index].mode();
                request.listener = Some(listener(index));
                request.place = Some(EnqueueRequest::new(claim(), LIVE));
                Reply::Acquired(self.table.acquire(&request, now), self.now)
            }
            Operation::Downgrade => {
                Reply::Downgraded(self.table.downgrade(&DowngradeRequest::new(name, token), now))
            }
            Operation::Release if self.fault == Some(Fault::ReleaseOfAll) => {
                let _ = self.table.force_release(&ForceReleaseRequest::new(name), now);
                Reply::Released(Released::Held)
            }
            Operation::Release => {
                Reply::Released(self.table.release(&ReleaseRequest::new(name, token), now))
            }
        };
        self.check_released_shares(index, had_share && operation == Operation::Release);
        // A refused request does not advance the queue. Waiters rely on their own polls then.
        let is_refused = matches!(
            reply,
            Reply::Downgraded(Downgraded::NotHeld(_)) | Reply::Acquired(Acquired::Refused(_), _)
        );
        self.left_out |= !is_refused && self.head_fits();
        for (to, wakeup) in self.table.take_wakeups() {
            let to = usize::try_from(to.as_u64()).expect("the number of a client");
            if !self.clients[to].is_over() {
                self.connections[to].wakeup = Some(wakeup);
            }
        }
        reply
    }

    /// Checks that no released share has reappeared.
    fn check_released_shares(&mut self, index: usize, just_released: bool) {
        let now = store_now(self.now);
        let record = self.table.record(&self.name);
        let is_alone = record.is_some_and(|record| record.crowd.is_none());
        let has = |index: usize| {
            [token(index, 0), token(index, 1)].into_iter().any(|token| {
                let holds = record.is_some_and(|record| record.is_live_for(token, now));
                holds || self.table.wait_queue(&self.name).any(|place| place.token == token)
            })
        };
        let back = (0..self.connections.len()).any(|index| self.released[index] && has(index));
        self.came_back |= back;
        for (at, released) in self.released.iter_mut().enumerate() {
            // The store remembers released tokens only until the next exclusive grant.
            *released = !is_alone && (*released || just_released && at == index);
        }
    }

    /// Returns whether the first unexpired waiter is compatible with the current holders.
    fn head_fits(&self) -> bool {
        let now = store_now(self.now);
        let Some(head) =
            self.table.wait_queue(&self.name).find(|place| !place.is_expired(self.now))
        else {
            return false;
        };
        match self.table.record(&self.name).filter(|record| record.is_live(now)) {
            None => true,
            Some(record) => record.state == RecordState::Shared && head.mode == Mode::Shared,
        }
    }

    fn record_start(&mut self, index: usize, started: Option<u64>) {
        let Some(number) = started else { return };
        let writes = self.clients[index].writes(self.now, None);
        let before = if writes { self.last_started } else { self.last_writer };
        self.went_back |= number <= before;
        self.last_started = self.last_started.max(number);
        if writes {
            self.last_writer = self.last_writer.max(number);
        }
    }

    fn tick(&mut self) {
        self.now = self.now.saturating_add(Client::TICK);
        let head = self.table.wait_queue(&self.name).find(|place| !place.is_expired(self.now));
        let is_alive = head.is_some_and(|head| {
            (0..self.clients.len()).any(|index| {
                head.token == token(index, 0) && self.clients[index].phase == Phase::Waiting
            })
        });
        let idle = is_alive && self.head_fits();
        self.idle_ticks = if idle { self.idle_ticks.saturating_add(1) } else { 0 };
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
