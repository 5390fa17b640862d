//! Models sets that wait for overlapping names, and checks that one of them always wins.
//!
//! Requests are atomic and time stands still, so no expiry or timer can break a cycle. A waiter
//! repeats its request only when it is woken. Each client locks the same names again and again.

use std::{
    hash::{Hash, Hasher},
    time::Duration,
};

use fencelock_core::{
    AcquireRequest, Acquired, EnqueueRequest, LockName, LockTable, Names, RecordState,
    ReleaseRequest, StoreTime, Token, Ttl, Wakeup,
};
use stateright::{Model, Property};

use crate::common::{listener, store_now};

/// The model's clients.
#[derive(Clone, Debug)]
pub struct Sets {
    /// The names of each client, one letter each, and whether it keeps its reservations. Released
    /// clients do not.
    pub clients: Vec<(&'static str, bool)>,
}

/// What a client does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    Asleep,
    Woken,
    Holding,
}

/// The store and the clients. States that differ only in tokens are equal.
#[derive(Clone, Debug)]
pub struct World {
    table: LockTable,
    /// The phase of each client, and the number of its attempt.
    clients: Vec<(Phase, u32)>,
    /// The number of repeated requests since a name was last held.
    idle_steps: usize,
}

fn name(letter: char) -> LockName {
    LockName::new(letter.to_string()).expect("a name within the limits")
}

fn token(client: usize, attempt: u32) -> Token {
    let mut bytes = [0; Token::BYTES];
    bytes[0] = u8::try_from(client + 1).expect("a few clients");
    bytes[1..5].copy_from_slice(&attempt.to_be_bytes());
    Token::from_bytes(bytes)
}

impl World {
    fn count(&self, phase: Phase) -> usize {
        self.clients.iter().filter(|(own, _)| *own == phase).count()
    }

    fn view(&self) -> impl Hash + Eq {
        let client = |token: Token| token.as_bytes()[0];
        let names = ['a', 'b', 'c'].map(name).map(|name| {
            let record = self.table.record(&name).filter(|it| it.state != RecordState::Free);
            let queue: Vec<_> = self.table.wait_queue(&name).map(|it| client(it.token)).collect();
            (record.map(|it| (it.state, it.token.map(client))), queue)
        });
        let phases: Vec<_> = self.clients.iter().map(|(phase, _)| *phase).collect();
        (names, phases, self.idle_steps)
    }
}

impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        self.view() == other.view()
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.view().hash(state);
    }
}

impl Sets {
    /// The property that a livelock violates.
    pub const PROGRESS: &str = "while sets wait and nothing is held, one wins within a few steps";

    /// Each client may go back to its first name, and then collect the others.
    fn most_idle_steps(&self) -> usize {
        self.clients.iter().map(|(names, _)| 2 * names.len()).sum()
    }
}

impl Model for Sets {
    type State = World;
    /// The client that takes its next step.
    type Action = usize;

    fn init_states(&self) -> Vec<World> {
        let clients = vec![(Phase::Idle, 0); self.clients.len()];
        vec![World { table: LockTable::default(), clients, idle_steps: 0 }]
    }

    fn actions(&self, world: &World, clients: &mut Vec<usize>) {
        if world.idle_steps <= self.most_idle_steps() {
            clients
                .extend((0..self.clients.len()).filter(|it| world.clients[*it].0 != Phase::Asleep));
        }
    }

    fn next_state(&self, world: &World, client: usize) -> Option<World> {
        let (mut next, now) = (world.clone(), store_now(StoreTime::from_micros(1_000_000)));
        let ((letters, keeps), (phase, attempt)) = (self.clients[client], world.clients[client]);
        let names = Names::new(letters.chars().map(name)).expect("distinct names");
        let token = token(client, attempt);
        next.clients[client] = if phase == Phase::Holding {
            let _ = next.table.release(&ReleaseRequest::new(names, token), now);
            (Phase::Idle, attempt + 1)
        } else {
            let mut place = EnqueueRequest::new(Ttl::MAX, Duration::from_secs(1));
            place.keeps_reservations = keeps;
            let mut request = AcquireRequest::new(names, token, Ttl::MAX);
            (request.place, request.listener) = (Some(place), Some(listener(client)));
            match next.table.acquire(&request, now) {
                Acquired::Granted(_) => (Phase::Holding, attempt),
                Acquired::Queued(_) => (Phase::Asleep, attempt),
                other => panic!("a waiter was refused: {other:?}"),
            }
        };
        for (to, wakeup) in next.table.take_wakeups() {
            let (phase, _) = &mut next.clients[usize::try_from(to.as_u64()).expect("a client")];
            match wakeup {
                Wakeup::Turn(_) => *phase = Phase::Woken,
                Wakeup::Granted(_) => *phase = Phase::Holding,
                _ => {}
            }
        }
        let is_idle = next.count(Phase::Holding) == 0;
        next.idle_steps =
            if is_idle { world.idle_steps + usize::from(phase == Phase::Woken) } else { 0 };
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(Self::PROGRESS, |sets: &Self, world: &World| {
                world.idle_steps <= sets.most_idle_steps()
            }),
            Property::always("sleeping waiters have a client to wait for", |_, world: &World| {
                let active = world.count(Phase::Holding) + world.count(Phase::Woken);
                world.count(Phase::Asleep) == 0 || active > 0
            }),
            Property::always("holders have no name in common", |sets: &Self, world: &World| {
                let holders = sets.clients.iter().zip(&world.clients);
                let holders = holders.filter(|(_, (phase, _))| *phase == Phase::Holding);
                let held: String = holders.map(|((names, _), _)| *names).collect();
                held.chars().all(|letter| held.matches(letter).count() == 1)
            }),
        ]
    }
}
