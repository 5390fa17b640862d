//! Records what the clients saw of the store, from which the checks tell whether an exception applies.

use std::{ops::Range, time::Duration};

use fencelock_core::Names;

use crate::{history::Call, network::Connection};

#[derive(Default)]
pub(crate) struct Traffic {
    /// The acquires that were not cancelled, in the order of their ends.
    pub(crate) acquires: Vec<Acquire>,
    /// The longest time from sending any request to reading its reply.
    pub(crate) slowest_reply: Duration,
    /// The most that Tokio's rounded timers added to the time of a message.
    pub(crate) rounding: Duration,
}

/// One acquire request to one server.
#[derive(Debug)]
pub(crate) struct Acquire {
    pub(crate) connection: Connection,
    pub(crate) names: Names,
    pub(crate) time: Range<Duration>,
    /// How long ago its deadline had passed when the client tried to send it.
    pub(crate) overdue: Duration,
    pub(crate) answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Granted { remaining: Duration },
    NotGranted,
    Missing,
}

impl Traffic {
    /// Iterates over the acquires that the client of `call` made for its names while it waited.
    pub(crate) fn during(&self, call: &Call) -> impl Iterator<Item = &Acquire> {
        let end = call.result.as_ref().map_or(Duration::MAX, |(at, _)| *at);
        let first = self.acquires.partition_point(|it| it.time.end < call.started);

        self.acquires[first..].iter().take_while(move |it| it.time.end <= end).filter(|it| {
            it.connection.client == call.request.client
                && it.time.start >= call.started
                && call.request.names.contains(&it.names.first().to_string())
        })
    }
}
