//! Tracks a connection's unwritten bytes, in-flight requests and wakers.
//!
//! A request enters the write buffer directly or through a bundle, which closes when an
//! incompatible request arrives or the stream becomes writable. It then stays in flight until it is
//! answered, abandoned or overdue. The I/O task performs all I/O.

use std::{collections::VecDeque, mem, task::Waker};

use fencelock_core::Moment;
use redis::Value;
use slab::Slab;

use super::{
    bundle::{Bundle, Bundling, Single},
    expected::Expected,
};
use crate::{
    connection::transport::stream::Writer,
    error::Broken,
    protocol::{
        batching::{BatchEntry, Batching},
        command::Command,
        envelope::Tag,
    },
};

#[derive(Default)]
pub(super) struct State {
    /// The write buffer.
    pub(super) out: Vec<u8>,
    /// The open bundle, which follows `out`.
    pub(super) bundle: Box<Bundle>,
    pub(super) bundling: Bundling,
    /// An empty bundle, kept for its allocations.
    pub(super) spare: Option<Box<Bundle>>,
    /// The write half, unless the I/O task is using it.
    pub(super) writer: Option<Writer>,
    /// The indices of the `requests` that await a reply, oldest first.
    pub(super) unanswered: VecDeque<usize>,
    pub(super) requests: Slab<InFlight>,
    /// The I/O task's waker while it is idle.
    pub(super) idle: Option<Waker>,
    /// When to check for timeouts, no later than the earliest deadline. One timer suffices because
    /// timeouts are rare.
    pub(super) alarm: Option<Moment>,
    pub(super) broken: Option<Broken>,
}

pub(super) struct InFlight {
    pub(super) expected: Expected,
    /// The deadline for the reply.
    pub(super) due: Option<Moment>,
    pub(super) is_overdue: bool,
    pub(super) interest: Interest,
}

pub(super) enum Interest {
    /// The caller still wants the reply.
    Open(Option<Waker>),
    Answered(Value),
    /// The reply is still due but will be discarded.
    Forgotten,
}

impl InFlight {
    const fn new(expected: Expected, due: Option<Moment>, interest: Interest) -> Self {
        Self { expected, due, is_overdue: false, interest }
    }

    /// Registers the waker for the reply.
    pub(super) fn wakes(&mut self, waker: &Waker) {
        match &mut self.interest {
            Interest::Open(Some(known)) if known.will_wake(waker) => {}
            interest => *interest = Interest::Open(Some(waker.clone())),
        }
    }
}

impl State {
    /// Writes without blocking. Returns whether the buffer is now empty.
    pub(super) fn write_at_once(&mut self) -> bool {
        let Some(writer) = &self.writer else { return false };
        let written = writer.write_at_once(&self.out);
        self.out.drain(..written);
        self.out.is_empty()
    }

    /// Registers the I/O task's waker, for new work or shutdown.
    pub(super) fn park(&mut self, waker: &Waker) {
        match &mut self.idle {
            Some(idle) if idle.will_wake(waker) => {}
            idle => *idle = Some(waker.clone()),
        }
    }

    /// Returns whether no request is buffered or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.unanswered.is_empty() && self.bundle.len() == 0
    }

    /// Queues a request according to its batching rule and returns its index.
    pub(super) fn add(&mut self, request: &Command, due: Option<Moment>, asking: bool) -> usize {
        if asking {
            return self.expect_alone(request, due, asking);
        }

        match request.batching() {
            Batching::Shared(entry) if !self.is_idle() && self.bundling.is_possible() => {
                self.add_to_bundle(request, &entry, due)
            }
            Batching::Ahead(key) if !self.bundle.has(request.word_at(key)) => {
                self.go_ahead(request, due)
            }
            _ => self.expect_alone(request, due, asking),
        }
    }

    /// Queues a request after all others.
    fn expect_alone(&mut self, request: &Command, due: Option<Moment>, asking: bool) -> usize {
        self.close_bundle();
        if asking {
            let prefix = Command::new("ASKING");
            prefix.write(&mut self.out);
            self.expect(InFlight::new(Expected::of(&prefix), None, Interest::Forgotten));
        }

        request.write(&mut self.out);
        let expected = Expected::of(request);
        if matches!(expected, Expected::Marker { .. }) {
            Command::new("HELLO").write(&mut self.out);
        }
        self.expect(InFlight::new(expected, due, Interest::Open(None)))
    }

    /// Queues a request ahead of the open bundle.
    fn go_ahead(&mut self, request: &Command, due: Option<Moment>) -> usize {
        request.write(&mut self.out);
        self.expect(InFlight::new(Expected::of(request), due, Interest::Open(None)))
    }

    /// Adds a request to the open bundle, starting a new one if necessary.
    fn add_to_bundle(
        &mut self,
        request: &Command,
        entry: &BatchEntry,
        due: Option<Moment>,
    ) -> usize {
        if !self.bundle.has_room(entry) {
            self.close_bundle();
        }

        let slot = self.insert(InFlight::new(Expected::of(request), due, Interest::Open(None)));
        self.bundle.add(request, entry, slot);
        slot
    }

    /// Moves the open bundle to the write buffer.
    pub(super) fn close_bundle(&mut self) {
        if self.bundle.len() < 2 || !self.bundling.is_possible() {
            for single in self.bundle.requests() {
                self.out.extend_from_slice(single.bytes);
                self.unanswered.push_back(single.slot);
            }
            self.bundle.clear();
            return;
        }

        let tag = Tag::new().without_role_check();
        self.bundle.write(&tag, &mut self.bundling, &mut self.out);

        let empty = self.spare.take().unwrap_or_default();
        let full = mem::replace(&mut self.bundle, empty);
        self.expect(InFlight::new(Expected::Bundle(tag, full), None, Interest::Forgotten));
    }

    /// Resends a request that its bundle left undecided. A cancelled acquire is dropped, because it
    /// could arrive after its own release.
    pub(super) fn repeat(&mut self, single: &Single<'_>) {
        let interest = self.requests.get(single.slot).map(|request| &request.interest);
        let is_awaited = matches!(interest, Some(Interest::Open(_)));

        if single.survives_cancel || is_awaited {
            self.close_bundle();
            self.out.extend_from_slice(single.bytes);
            self.unanswered.push_back(single.slot);
        } else {
            self.requests.try_remove(single.slot);
        }
    }

    /// Stores a reply and returns the caller's waker.
    pub(super) fn complete(&mut self, slot: usize, value: Value) -> Option<Waker> {
        let request = self.requests.get_mut(slot)?;
        match mem::replace(&mut request.interest, Interest::Answered(value)) {
            Interest::Open(waker) => waker,
            Interest::Forgotten | Interest::Answered(_) => {
                self.requests.remove(slot);
                None
            }
        }
    }

    fn expect(&mut self, request: InFlight) -> usize {
        let slot = self.insert(request);
        self.unanswered.push_back(slot);
        slot
    }

    fn insert(&mut self, request: InFlight) -> usize {
        if let Some(due) = request.due
            && self.alarm.is_none_or(|alarm| due < alarm)
        {
            self.alarm = Some(due);
        }
        self.requests.insert(request)
    }
}
