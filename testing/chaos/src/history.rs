//! The events of a scenario, in one file that every process appends to.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    fs::File,
    io::{Read, Write},
    path::Path,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    plan::{Effect, Fault},
    time::Time,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Owner(u8),
    Permits { count: u32, limit: u32 },
}

/// A way of using Fencelock. A scenario must exercise each one that its store supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Usage {
    Mutex,
    /// A mutex held for longer than its TTL.
    LongHold,
    /// A mutex whose record expires as soon as it is released.
    Idle,
    /// A mutex whose work is cancelled while its commit is on its way.
    CancelledCommit,
    Set,
    AcrossSlots,
    Composite,
    Election,
    Read,
    Write,
    Downgrade,
    Reentrant,
    Semaphore,
    Latch,
    Barrier,
    Run,
    Elect,
    /// A command that ran for longer than its TTL.
    LongCommand,
}

/// One name of a grant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lock {
    pub(crate) name: String,
    pub(crate) mode: Mode,
    /// The fencing token, or the sequence number of a shared grant.
    pub(crate) fencing_token: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) id: u64,
    pub(crate) client: usize,
    pub(crate) usage: Usage,
    pub(crate) locks: Vec<Lock>,
    /// The token hash of a lease that can be passed locally. A pass repeats it.
    pub(crate) lease: Option<String>,
    pub(crate) ttl: Duration,
    /// Whether the lease ends with its process.
    pub(crate) bound: bool,
    pub(crate) requested: Time,
    pub(crate) from: Time,
    pub(crate) until: Time,
}

/// The calls of the steady load that started together.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Round {
    pub(crate) number: usize,
    pub(crate) from: Time,
    pub(crate) to: Time,
    /// Whether every call got its lock.
    pub(crate) served: bool,
}

/// How an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// A request with a short time limit failed, which any delay can cause.
    Request,
    /// A command or waiter found the store unavailable, or lost its lease.
    Outage,
    Denied,
    FenceAhead,
    /// A waiter in a FIFO queue was never served.
    Starved,
    /// A holder lost its lease during a burst in its own process.
    Displaced,
    Unexpected,
}

/// The kind of holder that updates a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Writer {
    Task,
    Command,
}

/// How an update of a counter ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Written,
    ReadRefused,
    WriteRefused,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Granted(Grant),
    /// A guard's validity was extended, or a command is still running.
    Extended {
        id: u64,
        until: Time,
    },
    /// The holder stopped working. This is recorded before the release is sent, and again once a
    /// cancelled commit has taken effect.
    Ended {
        id: u64,
        at: Time,
        valid: bool,
    },
    /// The lease was left to expire, and outlives its client.
    Leaked {
        id: u64,
    },
    /// The store reported the end of a lease that was still valid.
    LostEarly {
        id: u64,
        at: Time,
        reason: String,
    },
    /// A client is about to be killed.
    Killed {
        client: usize,
        at: Time,
    },
    /// A client is about to close, which releases its leases.
    Closed {
        client: usize,
        at: Time,
    },
    /// The contended lock's holder was paused from the start of its work, and runs again.
    Resumed {
        from: Time,
        to: Time,
        /// Whether its guard is still valid.
        kept: bool,
    },
    /// A latch count or barrier arrival is about to be sent.
    Arrived {
        name: String,
        party: u64,
        at: Time,
    },
    Opened {
        name: String,
        count: u32,
        at: Time,
    },
    Passed {
        name: String,
        count: u32,
        generation: u64,
        leader: bool,
        at: Time,
    },
    /// A holder has ended the update that it began at `from`. A killed holder does not record this.
    Update {
        id: u64,
        writer: Writer,
        from: Time,
        outcome: Outcome,
    },
    /// A counter's server applied a write. These are recorded late, but in the server's order.
    Applied {
        id: u64,
        name: String,
        count: u64,
    },
    /// Every call of a round has ended.
    Round(Round),
    /// An acquire returned after its wait limit.
    Overdue {
        deadline: Time,
        at: Time,
    },
    Failed {
        failure: Failure,
        from: Time,
        to: Time,
        message: String,
    },
    /// A fault was injected and repaired, and every client was served again by `to`.
    Injected {
        fault: Fault,
        from: Time,
        repaired: Time,
        to: Time,
    },
    /// A fault can have had this effect on the store during this interval.
    Window {
        effect: Effect,
        from: Time,
        to: Time,
    },
    /// The machine's scheduler or disk delayed a probe.
    Stalled {
        from: Time,
        to: Time,
    },
    Leftover(String),
    Aborted(String),
}

pub(crate) struct Recorder(File);

impl Recorder {
    pub(crate) fn open(directory: &Path) -> Self {
        let file = File::options().create(true).append(true).open(directory.join("history"));
        Self(file.expect("the history opens"))
    }

    /// Appends an event in one write, delimited on both sides because SIGKILL can truncate a write.
    pub(crate) fn record(&self, event: &Event) {
        let mut frame = postcard::to_allocvec_cobs(event).expect("events serialise");
        frame.insert(0, 0);
        (&self.0).write_all(&frame).expect("the history is writable");
    }
}

/// The rounds of the steady load, by number.
#[derive(Default)]
pub(crate) struct Rounds(BTreeMap<usize, Round>);

impl Rounds {
    pub(crate) fn add(&mut self, round: Round) {
        self.0.insert(round.number, round);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns when two consecutive rounds that started after `since` had first been served in full.
    pub(crate) fn recovery(&self, since: Time) -> Option<Time> {
        let recent = self.0.values().rev().take_while(|round| round.from >= since);
        let pairs = recent.filter_map(|first| Some((first, self.0.get(&(first.number + 1))?)));
        pairs.filter(|(a, b)| a.served && b.served).map(|(a, b)| a.to.max(b.to)).min()
    }
}

/// A client's latest grant.
pub(crate) struct Progress {
    pub(crate) requested: Time,
    /// When it was granted, or when its command last showed that it is running.
    pub(crate) active: Time,
}

/// Reads the history incrementally, and tracks the clients' progress.
pub(crate) struct History {
    file: File,
    unread: Vec<u8>,
    leases: HashSet<String>,
    /// For each hold that may become a long one, the time at which it does.
    long_after: HashMap<u64, (Time, Usage)>,
    pub(crate) events: Vec<Event>,
    pub(crate) grants: usize,
    pub(crate) local_passes: usize,
    pub(crate) used: BTreeSet<Usage>,
    pub(crate) rounds: Rounds,
    pub(crate) progress: HashMap<usize, Progress>,
    /// The start of the latest successful update by each kind of writer.
    pub(crate) updated: HashMap<Writer, Time>,
    /// The client of each command, by grant ID.
    commands: HashMap<u64, usize>,
}

impl History {
    pub(crate) fn open(directory: &Path) -> Self {
        Self {
            file: File::open(directory.join("history")).expect("the history exists"),
            unread: Vec::new(),
            leases: HashSet::new(),
            long_after: HashMap::new(),
            events: Vec::new(),
            grants: 0,
            local_passes: 0,
            used: BTreeSet::new(),
            rounds: Rounds::default(),
            progress: HashMap::new(),
            updated: HashMap::new(),
            commands: HashMap::new(),
        }
    }

    pub(crate) fn refresh(&mut self) -> &Self {
        let mut bytes = std::mem::take(&mut self.unread);
        self.file.read_to_end(&mut bytes).expect("the history is readable");
        self.unread = bytes.split_off(bytes.iter().rposition(|byte| *byte == 0).unwrap_or(0));
        for frame in bytes.split_mut(|byte| *byte == 0).filter(|frame| !frame.is_empty()) {
            // The writer of a truncated event died before it could act on it.
            if let Ok(event) = postcard::from_bytes_cobs(frame) {
                self.track(&event);
                self.events.push(event);
            }
        }
        self
    }

    fn track(&mut self, event: &Event) {
        let usage = match event {
            Event::Granted(grant) => self.track_grant(grant),
            Event::Extended { id, until } => {
                if let Some(client) = self.commands.get(id) {
                    self.progress.entry(*client).and_modify(|progress| progress.active = *until);
                }
                None
            }
            Event::Ended { id, at, valid: true } => {
                self.long_after.remove(id).filter(|(after, _)| at > after).map(|(_, usage)| usage)
            }
            Event::Round(round) => {
                self.rounds.add(*round);
                None
            }
            Event::Update { writer, from, outcome: Outcome::Written, .. } => {
                let latest = self.updated.entry(*writer).or_default();
                *latest = (*latest).max(*from);
                None
            }
            Event::Opened { .. } => Some(Usage::Latch),
            Event::Passed { .. } => Some(Usage::Barrier),
            _ => None,
        };
        self.used.extend(usage);
    }

    fn track_grant(&mut self, grant: &Grant) -> Option<Usage> {
        self.grants += 1;
        self.progress
            .insert(grant.client, Progress { requested: grant.requested, active: grant.from });
        if grant.lease.clone().is_some_and(|lease| !self.leases.insert(lease)) {
            self.local_passes += 1;
        }
        if grant.usage == Usage::LongHold {
            self.long_after.insert(grant.id, (grant.from + grant.ttl, Usage::LongHold));
            return None;
        }
        if grant.is_command() {
            self.commands.insert(grant.id, grant.client);
            self.long_after.insert(grant.id, (grant.from + grant.ttl, Usage::LongCommand));
        }
        Some(grant.usage)
    }
}

impl Grant {
    pub(crate) fn is_command(&self) -> bool {
        matches!(self.usage, Usage::Run | Usage::Elect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_event_does_not_hide_the_next_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let recorder = Recorder::open(directory.path());
        recorder.record(&Event::Leftover("truncated".to_owned()));
        recorder.0.set_len(6).expect("the file shrinks");
        let mut history = History::open(directory.path());
        assert!(history.refresh().events.is_empty());
        recorder.record(&Event::Leaked { id: 7 });
        assert!(matches!(history.refresh().events[..], [Event::Leaked { id: 7 }]));
    }
}
