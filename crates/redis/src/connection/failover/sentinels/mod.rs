//! Follows the Sentinels of a service to know which server is the primary.
//!
//! A planned failover leaves the old primary writable for about ten seconds, so the client cannot
//! wait for an error. It watches every Sentinel, and closes its connections to the primary as soon
//! as one of them starts a failover:
//!
//! ```text
//!   +elected-leader      +selected-slave      REPLICAOF NO ONE          +switch-master
//!   ------|--------------------|---------------------|-------------------------|------>
//!    old  | requests wait      | the replica is asked| new primary
//!         |                    | for its role        |
//! ```
//! The watchers run on their own thread, because an application may block its runtime. All stores
//! of a process with the same URL share that thread.

mod client;
mod failures;
mod promotion;
mod view;
mod watcher;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use fencelock_core::Moment;
use fencelock_store::{
    StoreErrorKind,
    fork::PerProcess,
    rt::{self, IgnorePoison},
};

use self::view::View;
use super::router::Router;
use crate::{
    announced::Announced,
    config::url::{Endpoint, RedisUrl, Service},
    error::{self, Failure},
};

/// A handle to the watcher thread, which ends shortly after the handle is dropped.
pub(super) struct Sentinels {
    shared: Arc<Shared>,
}

struct Shared {
    url: RedisUrl,
    service: Service,
    /// The store's name in messages.
    at: String,
    view: Mutex<View>,
    /// The routes whose connections are closed when the primary changes.
    routers: Mutex<Vec<Weak<Router>>>,
    updated: rt::sync::Notify,
    /// Makes disconnected watchers retry immediately.
    reconnect: rt::sync::Notify,
}

impl Sentinels {
    /// How long one attempt to connect waits for a decision.
    const DECISION_TIMEOUT: Duration = Duration::from_secs(3);
    /// How often that wait checks its timeouts.
    const RECHECK: Duration = Duration::from_millis(50);
    /// How often the thread checks for its end. A drop cannot wake it: in a forked child, that
    /// would write to a descriptor shared with the parent.
    const LINGER: Duration = Duration::from_millis(250);

    /// Registers a route with the watcher of this URL, starting the watcher if necessary.
    pub(super) fn watch(
        service: &Service,
        url: &RedisUrl,
        router: Weak<Router>,
    ) -> Result<Arc<Self>, Failure> {
        static RUNNING: PerProcess<Mutex<Vec<Weak<Sentinels>>>> = PerProcess::new();

        let mut running = lock(RUNNING.get());
        running.retain(|known| known.strong_count() > 0);
        let known = running.iter().filter_map(Weak::upgrade).find(|known| known.shared.url == *url);
        let sentinels = match known {
            Some(known) => known,
            None => {
                let started = Self::start(service, url)?;
                running.push(Arc::downgrade(&started));
                started
            }
        };

        let mut routers = lock(&sentinels.shared.routers);
        routers.retain(|known| known.strong_count() > 0);
        routers.push(router);
        drop(routers);
        Ok(sentinels)
    }

    fn start(service: &Service, url: &RedisUrl) -> Result<Arc<Self>, Failure> {
        let mut view = View::default();
        let mut addresses = Vec::new();
        for address in &service.sentinels {
            let is_new = view.add(address, rt::boottime_now());
            if is_new {
                addresses.push(address.clone());
            }
        }

        let shared = Arc::new(Shared {
            url: url.clone(),
            service: service.clone(),
            at: url.to_string(),
            view: Mutex::new(view),
            routers: Mutex::default(),
            updated: rt::sync::Notify::new(),
            reconnect: rt::sync::Notify::new(),
        });
        let sentinels = Arc::new(Self { shared: Arc::clone(&shared) });

        let handle = Arc::downgrade(&sentinels);
        let run = async move {
            for address in addresses {
                watcher::spawn(&shared, address, None);
            }
            while handle.strong_count() > 0 {
                rt::sleep(Self::LINGER).await;
            }
        };

        rt::spawn_thread("fencelock-sentinel", || Box::pin(run)).map_err(|cause| Failure {
            message: format!("{url}: cannot start the thread that watches the Sentinels"),
            ..error::unreachable("", &cause.to_string())
        })?;
        Ok(sentinels)
    }

    /// Returns the server to connect to, waiting while a replica is being selected.
    ///
    /// The caller must still verify that the server has the primary role.
    ///
    /// # Errors
    /// Fails if no Sentinel reports on the service, if the selection takes too long, or if the
    /// address would lead to another server on each host.
    pub(super) async fn primary(&self) -> Result<Endpoint, Failure> {
        let shared = &self.shared;
        let start = rt::boottime_now();
        shared.reconnect.notify_waiters();

        let limit = Self::DECISION_TIMEOUT.max(shared.url.discovery_time() * 2);
        while rt::boottime_now().saturating_since(start) < limit {
            let updated = shared.updated.notified();
            if let Some(decision) = shared.decision(start) {
                return decision;
            }
            rt::timeout(Self::RECHECK, updated).await;
        }

        let message = format!("{}: the Sentinels have not chosen a primary yet", shared.at);
        Err(Failure { message, retire: true, ..error::unreachable("", "") })
    }

    /// Returns whether any Sentinel reports on the service.
    pub(super) fn has_reports(&self) -> bool {
        lock(&self.shared.view).is_complete(rt::boottime_now())
    }

    /// Adds what the Sentinels report to a failure. A running failover replaces its message,
    /// because the primary may well be reachable.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let at = &self.shared.at;
        let view = lock(&self.shared.view);
        if !view.is_complete(rt::boottime_now()) {
            return failure;
        }

        let is_outage = failure.kind == StoreErrorKind::Unavailable;
        let message = match &view.primary {
            Some((host, port)) if !view.is_promoting && failure.is_unreached => {
                Announced::Primary.explain_address(&failure.message, &format!("{host}:{port}"))
            }
            Some((host, port)) if !view.is_promoting => {
                format!("{} (the Sentinels name {host}:{port} as the primary)", failure.message)
            }
            Some((host, port)) if is_outage => format!(
                "{at} is failing over, and {host}:{port} has not been promoted yet; check that \
                 replica, because requests wait for it until Sentinel's failover-timeout"
            ),
            None if is_outage => {
                format!("{at} is failing over, and no replica has been selected yet")
            }
            _ => format!("{} (a failover is in progress)", failure.message),
        };
        Failure { message, is_answered: true, ..failure }
    }

    /// Returns whether `endpoint` is still the server to use.
    pub(super) fn is_primary(&self, endpoint: &Endpoint) -> bool {
        let primary = lock(&self.shared.view).primary.clone();
        primary.is_some_and(|(host, port)| *endpoint == Endpoint::Tcp(host, port))
    }
}

impl Shared {
    /// Changes the view, and disconnects all routes from a primary that it no longer trusts.
    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        let mut view = lock(&self.view);
        let before = view.primary.clone();
        let result = change(&mut view);
        let is_deposed = before.is_some() && view.primary != before;
        drop(view);

        if is_deposed {
            let routers = lock(&self.routers).clone();
            for router in routers.iter().filter_map(Weak::upgrade) {
                router.depose();
            }
            tracing::debug!(store = self.at, "the Sentinels are replacing the primary");
        }

        self.updated.notify_waiters();
        result
    }

    /// Returns the primary, an error if every Sentinel has failed since `start`, or `None` to wait.
    fn decision(&self, start: Moment) -> Option<Result<Endpoint, Failure>> {
        let view = lock(&self.view);
        if view.is_complete(rt::boottime_now()) {
            let (host, port) = view.primary.clone()?;
            return Some(self.unless_loopback(Endpoint::Tcp(host, port)));
        }

        let mut failures = Vec::new();
        for member in &view.members {
            let (failure, failed_at) = member.failure.as_ref()?;
            if *failed_at < start {
                return None;
            }
            failures.push((&member.address, failure));
        }

        Some(Err(failures::summarise(&failures, &self.service.name, &self.at)))
    }

    /// Refuses a primary on this host, unless every Sentinel in the URL is on this host too.
    fn unless_loopback(&self, primary: Endpoint) -> Result<Endpoint, Failure> {
        if !self.service.is_ambiguous(&primary) {
            return Ok(primary);
        }

        let message = format!(
            "{}: the primary has a loopback address, so clients on different hosts could reach \
             different servers and hold the same lock; give `sentinel monitor` an address that \
             every client can reach, or write localhost in the URL if everything runs on this \
             machine",
            self.at
        );
        Err(Failure { kind: StoreErrorKind::Config, message, ..error::unreachable("", "") })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().ignore_poison()
}

impl fmt::Debug for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shared.at)
    }
}
