//! Carries the wakeups of one subscription, which may be lost, late or repeated.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use fencelock::store::{Subscription, WakeupSink, core::Wakeup};
use tokio::time::Instant;

use super::{
    faults::WAKEUP,
    network::{Message, Network},
};
use crate::run::IS_TRACED;

#[derive(Clone, Copy)]
enum Fault {
    Lost,
    Delayed,
    Repeated,
    SubscriptionBroken,
}

impl Fault {
    const ALL: [Self; 4] = [Self::Lost, Self::Delayed, Self::Repeated, Self::SubscriptionBroken];
}

pub(crate) struct Relay {
    network: Arc<Network>,
    sink: Arc<dyn WakeupSink>,
    latency: Duration,
    /// Set once the subscription has broken or been dropped. The sink then hears nothing more.
    has_ended: Arc<AtomicBool>,
}

impl Relay {
    pub(super) fn new(
        network: &Arc<Network>,
        sink: Arc<dyn WakeupSink>,
        latency: Duration,
    ) -> Self {
        Self { network: Arc::clone(network), sink, latency, has_ended: Arc::default() }
    }

    /// Wraps the server's `subscription`, so that dropping it also discards the wakeups in flight.
    pub(crate) fn until_dropped(&self, subscription: Subscription) -> Subscription {
        let end = EndOnDrop(Arc::clone(&self.has_ended));
        Subscription::new(subscription.listener, (end, subscription))
    }

    fn send(&self, wakeup: Wakeup, delay: Duration) {
        let sink = Arc::clone(&self.sink);
        let has_ended = Arc::clone(&self.has_ended);
        let arrive = move || {
            if !has_ended.load(Ordering::Relaxed) {
                sink.wake(wakeup);
            }
        };

        let label = IS_TRACED.then(|| format!("a wakeup arrives after {delay:?}: {wakeup:?}"));
        self.network.send(Instant::now() + delay, Message::new(label, arrive));
    }
}

impl WakeupSink for Relay {
    fn wake(&self, wakeup: Wakeup) {
        if !self.network.faults().strikes(WAKEUP) {
            return self.send(wakeup, self.latency);
        }

        let fault = self.network.faults().pick(&Fault::ALL);
        let delay = self.network.faults().delay();
        match fault {
            Fault::Lost => {}
            Fault::Delayed => self.send(wakeup, delay),
            Fault::Repeated => {
                self.send(wakeup, self.latency);
                self.send(wakeup, delay);
            }
            Fault::SubscriptionBroken => self.broken(),
        }
    }

    fn broken(&self) {
        let had_ended = self.has_ended.swap(true, Ordering::Relaxed);
        if !had_ended {
            self.sink.broken();
        }
    }
}

struct EndOnDrop(Arc<AtomicBool>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
