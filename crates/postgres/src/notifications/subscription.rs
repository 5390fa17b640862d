//! Delivers one subscription's wakeups on the runtime that subscribed.

use std::sync::{Arc, Mutex};

use fencelock_core::ListenerId;
use fencelock_store::{
    StoreError, Subscription, WakeupSink,
    rt::{
        self, IgnorePoison,
        sync::{mpsc, oneshot},
    },
};

use super::listener::Command;
use crate::{executor::inbox, sql::notify};

pub(crate) async fn open(
    commands: &mpsc::UnboundedSender<Command>,
    sink: Arc<dyn WakeupSink>,
) -> Result<Subscription, StoreError> {
    let listener = rt::fresh_listener();
    let (payloads, received) = mpsc::unbounded_channel();
    let route = Arc::new(Route {
        listener,
        commands: commands.clone(),
        sink: Mutex::new(Some(sink)),
        process: rt::process_id(),
    });

    // Created first, so that a cancelled call also unsubscribes.
    let cancel = Cancel(Arc::clone(&route));
    let (done, result) = oneshot::channel();
    commands.send(Command::Subscribe { listener, payloads, done }).map_err(|_| inbox::closed())?;
    let Ok(subscribed) = result.await else { return Err(inbox::closed()) };
    subscribed?;

    if !rt::try_spawn(Delivery(route).run(received)) {
        return Err(StoreError::unsupported("wakeups need a Tokio runtime"));
    }
    Ok(Subscription::new(listener, cancel))
}

struct Route {
    listener: ListenerId,
    commands: mpsc::UnboundedSender<Command>,
    /// `None` once the subscription has ended.
    sink: Mutex<Option<Arc<dyn WakeupSink>>>,
    process: u32,
}

impl Route {
    /// Ends the subscription, and returns the sink if it was still active.
    fn end(&self) -> Option<Arc<dyn WakeupSink>> {
        // In a forked child, the subscription belongs to the parent.
        if self.process != rt::process_id() {
            return None;
        }

        let sink = self.sink.lock().ignore_poison().take()?;
        let _ = self.commands.send(Command::Unsubscribe(self.listener));
        Some(sink)
    }
}

/// Ends the subscription silently when the subscriber drops it.
struct Cancel(Arc<Route>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Reports the subscription as broken when its connection or its runtime ends.
struct Delivery(Arc<Route>);

impl Delivery {
    async fn run(self, mut payloads: mpsc::UnboundedReceiver<String>) {
        while let Some(payload) = payloads.recv().await {
            let sink = self.0.sink.lock().ignore_poison().clone();
            if let Some(sink) = sink {
                for wakeup in notify::decode(&payload) {
                    sink.wake(wakeup);
                }
            }
        }
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(sink) = self.0.end() {
            sink.broken();
        }
    }
}
