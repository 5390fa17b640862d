//! The global state: clients, network and store.

mod view;

use std::hash::{Hash, Hasher};

use fencelock_core::{
    AcquireRequest, Acquired, DowngradeRequest, Downgraded, ForceReleaseRequest, LockName,
    LockTable, Mode, PlaceRequest, RecordState, ReleaseRequest, Released, Rules, StoreTime, Wakeup,
};

use super::{
    Crowd, Event, Fault,
    client::{Client, LIVE, Phase, Reply, Verb, claim, ttl},
};
use crate::common::{self, listener, name, store_now, token};

type Wire = common::Connection<Verb, Reply, Wakeup>;

/// The global state. States that differ only in absolute time are equal.
#[derive(Clone, Debug)]
pub struct World {
    now: StoreTime,
    table: LockTable,
    name: LockName,
    /// The clients.
    pub clients: Vec<Client>,
    wires: Vec<Wire>,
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
    pub const fn most_idle_ticks(crowd: &Crowd) -> u8 {
        3 + 2 * crowd.losses
    }

    pub(super) fn new(crowd: &Crowd) -> Self {
        Self {
            now: StoreTime::from_micros(1_000_000_000),
            table: LockTable::new(Rules::default()),
            name: name(),
            clients: crowd.wishes.iter().map(|wish| Client::new(*wish)).collect(),
            wires: vec![Wire::IDLE; crowd.wishes.len()],
            released: vec![false; crowd.wishes.len()],
            losses: crowd.losses,
            crashes: crowd.crashes,
            fault: crowd.fault,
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

    pub(super) fn list_events(&self, crowd: &Crowd, events: &mut Vec<Event>) {
        let is_idle = |client: &Client| client.is_over() || client.phase == Phase::Idle;
        let mut may_tick = !self.clients.iter().all(is_idle);
        for (index, (client, wire)) in self.clients.iter().zip(&self.wires).enumerate() {
            if wire.late.is_some() {
                events.push(Event::ExecuteLate(index));
            }
            if client.is_over() {
                continue;
            }
            if client.may_ask(self.now) {
                events.push(Event::Ask(index));
            }
            if wire.request.is_some() {
                events.push(Event::Execute(index));
                if self.losses > 0 {
                    events.extend([Event::CopyRequest(index), Event::DelayRequest(index)]);
                }
            }
            if wire.reply.is_some() {
                events.push(Event::Answer(index));
                if self.losses > 0 {
                    events.push(Event::LoseAnswer(index));
                }
            }
            let has_timed_out = client.pending.is_some() && !wire.is_busy();
            if has_timed_out {
                events.push(Event::TimeOut(index));
            }
            if wire.message.is_some() && client.phase == Phase::Waiting {
                events.push(Event::Hear(index));
            }
            if client.may_downgrade(self.now) {
                events.push(Event::Downgrade(index));
            }
            let gives_up = client.phase == Phase::Waiting && crowd.give_up;
            let holds = matches!(client.phase, Phase::Holding { .. });
            let is_late = client.is_late(self.now);
            if gives_up || holds || is_late {
                events.push(Event::GiveBack(index));
            }
            if self.crashes > 0 && client.phase != Phase::Idle {
                events.push(Event::Vanish(index));
            }
            let asks = client.phase == Phase::Waiting && client.may_ask(self.now);
            may_tick &= !(is_late || asks || has_timed_out || wire.is_busy());
        }
        if may_tick {
            events.push(Event::Tick);
        }
    }

    pub(super) fn handle(&mut self, crowd: &Crowd, event: Event) {
        match event {
            Event::Ask(index) => self.send(index, Verb::Ask),
            Event::Downgrade(index) => self.send(index, Verb::Downgrade),
            Event::GiveBack(index) => self.send(index, Verb::GiveBack),
            Event::Execute(index) => {
                let verb = self.wires[index].request.take().expect("it was sent");
                let reply = self.execute(index, verb, false);
                self.wires[index].reply = Some(reply);
            }
            Event::CopyRequest(index) => {
                self.losses -= 1;
                self.wires[index].late = self.wires[index].request;
            }
            Event::DelayRequest(index) => {
                self.losses -= 1;
                self.wires[index].late = self.wires[index].request.take();
            }
            Event::ExecuteLate(index) => {
                let verb = self.wires[index].late.take().expect("it was sent");
                let answer = self.execute(index, verb, true);
                self.refused_late |= matches!(answer, Reply::Acquired(Acquired::Refused(_), _));
            }
            Event::Answer(index) => {
                let reply = self.wires[index].reply.take().expect("there is an answer");
                let started = self.clients[index].handle_reply(reply, self.now, crowd.fault);
                self.note(index, started);
            }
            Event::LoseAnswer(index) => {
                self.losses -= 1;
                self.wires[index].reply = None;
            }
            Event::TimeOut(index) => self.clients[index].handle_time_out(self.now),
            Event::Hear(index) => {
                let wakeup = self.wires[index].message.take().expect("there is a message");
                let started = self.clients[index].handle_message(wakeup, self.now);
                self.note(index, started);
            }
            Event::Vanish(index) => {
                self.crashes -= 1;
                self.wires[index].abandon_request();
                self.clients[index].phase = Phase::Dead;
                self.clients[index].pending = None;
            }
            Event::Tick => self.tick(),
        }
        // Only waiting clients receive wakeups.
        for (client, wire) in self.clients.iter().zip(&mut self.wires) {
            if client.phase != Phase::Waiting {
                wire.message = None;
            }
        }
    }

    fn send(&mut self, index: usize, verb: Verb) {
        self.clients[index].send(verb, self.now);
        self.wires[index].send(verb);
    }

    fn execute(&mut self, index: usize, verb: Verb, is_late: bool) -> Reply {
        let now = store_now(self.now);
        // A duplicate that the store fails to recognise is modelled as a second token.
        let is_new = is_late && self.fault == Some(Fault::CopiesAreNew);
        let (name, token) = (self.name.clone(), token(index, u8::from(is_new)));
        let record = self.table.record(&self.name);
        let had_share = record.is_some_and(|record| record.live_share(token, now).is_some());
        let reply = match verb {
            Verb::Ask => {
                let mut asked = AcquireRequest::new(name, token, ttl());
                asked.mode = self.clients[index].mode();
                asked.listener = Some(listener(index));
                asked.place = Some(PlaceRequest::new(claim(), LIVE));
                Reply::Acquired(self.table.acquire(&asked, now), self.now)
            }
            Verb::Downgrade => {
                Reply::Downgraded(self.table.downgrade(&DowngradeRequest::new(name, token), now))
            }
            Verb::GiveBack if self.fault == Some(Fault::ReleaseOfAll) => {
                let _ = self.table.force_release(&ForceReleaseRequest::new(name), now);
                Reply::Released(Released::Held)
            }
            Verb::GiveBack => {
                Reply::Released(self.table.release(&ReleaseRequest::new(name, token), now))
            }
        };
        self.look_after(index, had_share && verb == Verb::GiveBack);
        // A refused request does not advance the queue. Waiters rely on their own polls then.
        let is_refused = matches!(
            reply,
            Reply::Downgraded(Downgraded::NotHeld(_)) | Reply::Acquired(Acquired::Refused(_), _)
        );
        self.left_out |= !is_refused && self.head_fits();
        for (to, wakeup) in self.table.take_mail() {
            let to = usize::try_from(to.as_u64()).expect("the number of a client");
            if !self.clients[to].is_over() {
                self.wires[to].message = Some(wakeup);
            }
        }
        reply
    }

    /// Checks that no released share has reappeared.
    fn look_after(&mut self, index: usize, gave: bool) {
        let now = store_now(self.now);
        let record = self.table.record(&self.name);
        let is_alone = record.is_some_and(|record| record.crowd.is_none());
        let has = |index: usize| {
            [token(index, 0), token(index, 1)].into_iter().any(|token| {
                let holds = record.is_some_and(|record| record.is_live_for(token, now));
                holds || self.table.line(&self.name).any(|place| place.token == token)
            })
        };
        let back = (0..self.wires.len()).any(|index| self.released[index] && has(index));
        self.came_back |= back;
        for (at, released) in self.released.iter_mut().enumerate() {
            // The store remembers released tokens only until the next exclusive grant.
            *released = !is_alone && (*released || gave && at == index);
        }
    }

    /// Returns whether the first unexpired waiter is compatible with the current holders.
    fn head_fits(&self) -> bool {
        let now = store_now(self.now);
        let Some(head) = self.table.line(&self.name).find(|place| !place.is_lapsed(self.now))
        else {
            return false;
        };
        match self.table.record(&self.name).filter(|record| record.is_live(now)) {
            None => true,
            Some(record) => record.state == RecordState::Shared && head.mode == Mode::Shared,
        }
    }

    fn note(&mut self, index: usize, started: Option<u64>) {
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
        let head = self.table.line(&self.name).find(|place| !place.is_lapsed(self.now));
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
