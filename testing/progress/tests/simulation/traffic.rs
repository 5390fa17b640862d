//! Records what the clients saw of the store, from which the checks tell whether an exception applies.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use fencelock_core::{LockName, Names};

use crate::{history::Call, network::Connection};

tokio::task_local! {
    /// The number of the call that the current task is making.
    pub(crate) static CALL: usize;
}

#[derive(Default)]
pub(crate) struct Traffic {
    /// The acquires that were not cancelled, in the order of their ends.
    pub(crate) acquires: Vec<Acquire>,
    /// For each call and name, how long ago the deadline of the first request had passed when the
    /// client tried to send it.
    pub(crate) first_requests: BTreeMap<usize, BTreeMap<LockName, Duration>>,
    /// For each client, the replies that took longer than all before them.
    pub(crate) slowest_replies: BTreeMap<usize, Vec<SlowReply>>,
    /// The most that Tokio's rounded timers added to the time of a message.
    pub(crate) rounding: Duration,
}

pub(crate) struct SlowReply {
    /// When the client read the reply.
    pub(crate) read: Duration,
    /// The time since it sent the request.
    pub(crate) took: Duration,
}

/// One acquire request to one server.
#[derive(Clone, Debug)]
pub(crate) struct Acquire {
    /// The call that sent it, unless a background task did.
    pub(crate) call: Option<usize>,
    pub(crate) connection: Connection,
    pub(crate) names: Names,
    /// How long its queue entry lasts without a poll, if it asked for one.
    pub(crate) entry_lifetime: Option<Duration>,
    /// Whether it named a subscription for notifications.
    pub(crate) is_subscribed: bool,
    pub(crate) time: Range<Duration>,
    pub(crate) answer: Answer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Granted { remaining: Duration },
    NotGranted,
    Missing,
}

impl Traffic {
    pub(crate) fn record_request(&mut self, call: usize, name: &LockName, overdue: Duration) {
        // Each part of `Nested` and `AllOf` has its own name and first request.
        let requests = self.first_requests.entry(call).or_default();
        requests.entry(name.clone()).or_insert(overdue);
    }

    pub(crate) fn record_reply(&mut self, client: usize, reply: SlowReply) {
        let slowest = self.slowest_replies.entry(client).or_default();
        if slowest.last().is_none_or(|it| it.took < reply.took) {
            slowest.push(reply);
        }
    }

    /// Returns the longest time that `client` had waited for a reply by `time`.
    pub(crate) fn slowest_reply(&self, client: usize, time: Duration) -> Duration {
        let mut replies = self.slowest_replies.get(&client).into_iter().flatten();
        replies.rfind(|it| it.read <= time).map_or(Duration::ZERO, |it| it.took)
    }

    /// Iterates over the acquires that `call` itself made.
    pub(crate) fn sent_by(&self, call: &Call) -> impl Iterator<Item = &Acquire> {
        self.during(call).filter(|it| it.call == Some(call.number))
    }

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
