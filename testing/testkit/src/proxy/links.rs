//! Decides what the connections of a network may carry. A *link* is the network's view of one connection.
//!
//! A request's fate is decided when it arrives, so the order of the held requests is known even while
//! the threads that forward them wait. The end of a client's stream counts as a request without a label.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::network::{Fault, Message};

/// How long a delivery waits for the reply. A request can block, and then gets none.
const REPLY_WITHIN: Duration = Duration::from_secs(1);

/// The state that the proxies of a network share.
#[derive(Debug)]
pub(super) struct Links {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    plan: Option<(Message, Fault)>,
    began: Option<Instant>,
    messages: Vec<Message>,
    links: Vec<LinkState>,
    /// The held requests in order of arrival, each with the index of its link.
    held: VecDeque<(usize, Option<Message>)>,
    is_closed: bool,
}

#[derive(Debug)]
struct LinkState {
    condition: Condition,
    /// No request is forwarded before this time.
    stalled_until: Instant,
    /// The number of requests that may be forwarded, including those that have been.
    allowed: u64,
    forwarded: u64,
    replies: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Open,
    Holding,
    Silent,
    /// The next reply resets the connection.
    Resetting,
}

/// What happens to a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Passage {
    Open,
    Reset,
    /// The network was dropped.
    Closed,
}

impl Links {
    pub(super) fn new(plan: Option<(Message, Fault)>) -> Self {
        Self { state: Mutex::new(State { plan, ..State::default() }), changed: Condvar::new() }
    }

    pub(super) fn messages(&self) -> Vec<Message> {
        self.lock().messages.clone()
    }

    pub(super) fn fault_age(&self) -> Option<Duration> {
        self.lock().began.map(|began| began.elapsed())
    }

    pub(super) fn held(&self) -> usize {
        self.lock().held.iter().filter(|(_, message)| message.is_some()).count()
    }

    pub(super) fn deliver_next(&self) -> Option<Message> {
        loop {
            let mut state = self.lock();
            let (index, message) = state.held.pop_front()?;
            let replies = state.links[index].replies;
            state.links[index].allowed += 1;
            self.changed.notify_all();

            if message.is_some() {
                let is_unanswered = |state: &mut State| state.links[index].replies == replies;
                drop(self.changed.wait_timeout_while(state, REPLY_WITHIN, is_unanswered));
                return message;
            }
        }
    }

    pub(super) fn resume(&self) {
        self.change(|state| {
            for (index, _) in state.held.drain(..) {
                state.links[index].allowed += 1;
            }
            for link in &mut state.links {
                if link.condition == Condition::Holding {
                    link.condition = Condition::Open;
                }
            }
        });
    }

    pub(super) fn close(&self) {
        self.change(|state| state.is_closed = true);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    /// Waits until a link is ready. Returns `None` if the network is dropped first.
    fn wait_for(
        &self,
        index: usize,
        is_ready: impl Fn(&LinkState) -> bool,
    ) -> Option<MutexGuard<'_, State>> {
        let must_wait = |state: &mut State| !state.is_closed && !is_ready(&state.links[index]);
        let state = self.changed.wait_while(self.lock(), must_wait).expect("not poisoned");
        (!state.is_closed).then_some(state)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under the network's lock")
    }
}

impl State {
    fn record(&mut self, server: usize, label: String) -> Message {
        let is_alike = |earlier: &&Message| earlier.server == server && earlier.label == label;
        let occurrence = self.messages.iter().filter(is_alike).count() + 1;

        let message = Message { server, label, occurrence };
        self.messages.push(message.clone());
        message
    }

    /// Starts the fault, at a request that has arrived on the link `index`.
    fn begin(&mut self, fault: Fault, index: usize) {
        self.began = Some(Instant::now());

        match fault {
            Fault::Late | Fault::Outage(_) => self.set_all(Condition::Holding),
            Fault::Silent | Fault::Refused(_) => {
                self.set_all(Condition::Silent);
                self.links[index].allowed += 1;
            }
            Fault::Reset => {
                self.links[index].condition = Condition::Resetting;
                self.links[index].allowed += 1;
            }
        }
    }

    fn set_all(&mut self, condition: Condition) {
        for link in &mut self.links {
            link.condition = condition;
        }
    }
}

/// One proxy's place in a network.
#[derive(Debug, Clone)]
pub(super) struct Member {
    links: Arc<Links>,
    server: usize,
}

impl Member {
    pub(super) fn new(links: &Arc<Links>, server: usize) -> Self {
        Self { links: Arc::clone(links), server }
    }

    /// Adds a link for a new connection, or returns `None` if the fault refuses it.
    pub(super) fn admit(&self) -> Option<Link> {
        let mut state = self.links.lock();
        let now = Instant::now();
        let stalled_until = match (&state.plan, state.began) {
            (Some((_, Fault::Refused(length))), Some(began)) if now < began + *length => {
                return None;
            }
            (Some((_, Fault::Outage(length))), Some(began)) => began + *length,
            _ => now,
        };

        let index = state.links.len();
        let condition = Condition::Open;
        state.links.push(LinkState {
            condition,
            stalled_until,
            allowed: 0,
            forwarded: 0,
            replies: 0,
        });
        Some(Link { links: Arc::clone(&self.links), server: self.server, index })
    }
}

/// A connection's handle to its network.
#[derive(Debug, Clone)]
pub(super) struct Link {
    links: Arc<Links>,
    server: usize,
    index: usize,
}

/// The permission to forward one request, which counts as forwarded when this is dropped.
#[derive(Debug)]
pub(super) struct Turn<'a>(&'a Link);

impl Link {
    /// Decides on a request that has arrived, and starts the fault if this is its message.
    pub(super) fn see_request(&self, label: Option<String>) {
        self.links.change(|state| {
            let message = label.map(|label| state.record(self.server, label));
            if let Some((planned, fault)) = &state.plan
                && message.as_ref() == Some(planned)
            {
                state.begin(*fault, self.index);
            }

            match state.links[self.index].condition {
                Condition::Open => state.links[self.index].allowed += 1,
                Condition::Holding => state.held.push_back((self.index, message)),
                Condition::Silent | Condition::Resetting => {}
            }
        });
    }

    pub(super) fn see_reply(&self) {
        self.links.change(|state| state.links[self.index].replies += 1);
    }

    /// Waits until the next request may be forwarded. Returns `None` if the network is dropped first.
    pub(super) fn await_request_turn(&self) -> Option<Turn<'_>> {
        let state = self.links.wait_for(self.index, |link| link.forwarded < link.allowed)?;
        let stalled_until = state.links[self.index].stalled_until;
        drop(state);

        std::thread::sleep(stalled_until.saturating_duration_since(Instant::now()));
        Some(Turn(self))
    }

    /// Waits until the fate of the next reply is known.
    pub(super) fn await_reply_turn(&self) -> Passage {
        let is_decided = |link: &LinkState| match link.condition {
            Condition::Open => true,
            Condition::Holding | Condition::Silent => false,
            // The reply may belong to an earlier request, and the fault's own must still be sent.
            Condition::Resetting => link.forwarded == link.allowed,
        };
        let Some(state) = self.links.wait_for(self.index, is_decided) else {
            return Passage::Closed;
        };

        match state.links[self.index].condition {
            Condition::Resetting => Passage::Reset,
            _ => Passage::Open,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.links.change(|state| state.links[self.0.index].forwarded += 1);
    }
}
