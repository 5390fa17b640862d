//! Holds the messages in flight, and gives them out in the order of their arrival.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::faults::Faults;
use crate::run::Run;

/// What all links of a run share.
pub(crate) struct Network {
    faults: Mutex<Faults>,
    in_flight: Mutex<InFlight>,
    sent: Notify,
}

#[derive(Default)]
struct InFlight {
    /// The number in each key keeps the order of messages that arrive at the same instant.
    messages: BTreeMap<(Instant, u64), Message>,
    count: u64,
}

/// A request, reply or wakeup.
pub(super) struct Message {
    /// Describes the message in the trace.
    label: Option<String>,
    arrive: Box<dyn FnOnce() + Send>,
}

impl Message {
    pub(super) fn new(label: Option<String>, arrive: impl FnOnce() + Send + 'static) -> Self {
        Self { label, arrive: Box::new(arrive) }
    }

    pub(super) fn deliver(self, run: &Run) {
        if let Some(label) = &self.label {
            run.trace(format_args!("{label}"));
        }
        (self.arrive)();
    }
}

impl Network {
    pub(crate) fn new(seed: u64, ttl: Duration) -> Arc<Self> {
        let faults = Mutex::new(Faults::new(seed, ttl));
        Arc::new(Self { faults, in_flight: Mutex::default(), sent: Notify::new() })
    }

    pub(super) fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().expect("no panic")
    }

    pub(super) fn send(&self, arrival: Instant, message: Message) {
        let mut in_flight = self.in_flight();
        in_flight.count += 1;

        let key = (arrival, in_flight.count);
        in_flight.messages.insert(key, message);
        self.sent.notify_one();
    }

    /// Waits until a message arrives.
    pub(super) async fn next_due(&self) -> Message {
        loop {
            let first = self.in_flight().messages.keys().next().copied();
            match first {
                Some(key @ (arrival, _)) if arrival <= Instant::now() => {
                    return self.in_flight().messages.remove(&key).expect("the first message");
                }
                Some((arrival, _)) => _ = timeout_at(arrival, self.sent.notified()).await,
                None => self.sent.notified().await,
            }
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.in_flight.lock().expect("no panic")
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}
