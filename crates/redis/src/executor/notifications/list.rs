//! Receives release notifications from libraries that push to a signal list with a one-second TTL.
//!
//! A task blocks in `BLMOVE list list` and wakes the first registered waiter when an element
//! arrives. After `BLOCK_TIMEOUT` without an element, it exits if no waiters remain.
//!
//! `BLMOVE` puts the element back atomically, so other blocked clients of either library also
//! receive it, even if this waiter cancels or crashes. To stop the element from circulating, the
//! task pauses and removes it once the lock is held again. The next release pushes a new one.

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use fencelock_core::Wakeup;
use fencelock_store::{
    Clock, StoreError, StoreErrorKind,
    fork::Lazy,
    rt::{self, IgnorePoison},
};
use redis::Value;

use super::{SUSPEND_FOR, registry::Registry};
use crate::{
    keys::KeyMapping,
    protocol::{
        command::Command,
        request::{Order, Request, Resend},
        route::Route,
        script::{Script, script},
    },
    topology::Topology,
};

static DISCARD_SIGNAL: Lazy<Script> = script!("plain/quench.lua");

/// How long one `BLMOVE` blocks. This also serves as the connection's heartbeat.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// The additional time allowed for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Gives the woken waiter time to retry before the list is checked again.
const PAUSE: Duration = Duration::from_millis(20);
/// How long waiters poll after a transient failure. The connection's back-off cannot provide this
/// pause, because each task opens a new connection.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// Stops the task that blocks on a list when dropped.
#[derive(Debug, Default)]
pub(super) struct Blocked(Arc<rt::sync::Notify>);

impl Drop for Blocked {
    fn drop(&mut self) {
        // The notification is stored if the task is not waiting yet.
        self.0.notify_one();
    }
}

/// A signal list and the key of its lock.
pub(super) struct List {
    pub(super) list: Vec<u8>,
    pub(super) key: Vec<u8>,
    pub(super) route: Route,
}

/// Spawns the task on the current runtime. Returns `None` outside a runtime.
pub(super) fn listen(
    servers: Topology,
    list: List,
    registry: &Arc<Mutex<Registry>>,
    session: u64,
    clock: Clock,
) -> Option<Blocked> {
    let blocked = Blocked::default();
    let registry = Arc::downgrade(registry);
    let end = Arc::clone(&blocked.0);
    let listening = Listening { servers, list, registry, session, clock };

    let is_spawned = rt::try_spawn(async move {
        let _ = rt::first(listening.run(), end.notified()).await;
    });
    if is_spawned { Some(blocked) } else { None }
}

struct Listening {
    servers: Topology,
    list: List,
    registry: Weak<Mutex<Registry>>,
    session: u64,
    clock: Clock,
}

impl Listening {
    async fn run(&self) {
        loop {
            let has_element = match self.block().await {
                Ok(has_element) => has_element,
                Err(error) => {
                    tracing::debug!(store = self.servers.at(), %error, "failed to wait on a signal list");
                    self.fails(error.kind());
                    return;
                }
            };

            let Some(registry) = self.registry.upgrade() else { return };
            if !has_element {
                let has_ended = lock(&registry).ends_if_idle(self.session, &self.list.list);
                if has_ended {
                    return;
                }
                continue;
            }

            let waiters = lock(&registry).notify(self.session, &self.list.list, b"");
            drop(registry);
            for (sink, token) in waiters {
                sink.wake(Wakeup::Turn(token));
            }

            rt::sleep(PAUSE).await;
            self.discard_signal().await;
        }
    }

    /// Blocks on the list and returns whether it has an element.
    async fn block(&self) -> Result<bool, StoreError> {
        let mut command = Command::with_capacity(6, 2 * self.list.list.len() + 48);
        command.arg("BLMOVE").arg(&self.list.list[..]).arg(&self.list.list[..]);
        command.arg("LEFT").arg("LEFT").arg(BLOCK_TIMEOUT.as_secs());
        let request = Request::command(command, Resend::Idempotent, Order::Any);

        let element = self.execute(request, BLOCK_TIMEOUT + REPLY_TIMEOUT).await?;
        Ok(element != Value::Nil)
    }

    /// Removes a stale signal. Without permission for that, the task keeps seeing it until it
    /// expires after a second.
    async fn discard_signal(&self) {
        let bytes = self.list.list.len() + self.list.key.len();
        let mut request = Request::script(&DISCARD_SIGNAL, 2, (2, bytes));
        request.arg(&self.list.key).arg(&self.list.list);
        let _ = self.execute(request, REPLY_TIMEOUT).await;
    }

    async fn execute(&self, mut request: Request, within: Duration) -> Result<Value, StoreError> {
        request.route = self.list.route.clone();
        let by = self.clock.now().saturating_add(within);
        // The mapping is needed only for native wakeup channels.
        let no_mapping = KeyMapping::After(Vec::new());
        let response = self.servers.execute(&mut request, &no_mapping, &self.clock, by).await?;
        Ok(response.value)
    }

    /// Wakes the list's waiters after a failure, so that they poll until they may resubscribe.
    fn fails(&self, why: StoreErrorKind) {
        let Some(registry) = self.registry.upgrade() else { return };
        let mut state = lock(&registry);
        let pause = match why {
            StoreErrorKind::Denied | StoreErrorKind::Unsupported => SUSPEND_FOR,
            _ => RECONNECT_AFTER,
        };
        state.suspend(self.session, self.clock.now().saturating_add(pause));
        let waiters = state.remove_list(self.session, &self.list.list);
        drop(state);

        for (sink, token) in waiters {
            sink.wake(Wakeup::Turn(token));
        }
    }
}

fn lock(registry: &Mutex<Registry>) -> std::sync::MutexGuard<'_, Registry> {
    registry.lock().ignore_poison()
}
