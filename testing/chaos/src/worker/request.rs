//! Acquires any primitive with a given set of options.

use std::time::Duration;

use fencelock::{
    Client, Error,
    config::{Binding, Renew, RetryStrategy},
    sync::Part,
};

use super::hold::AnyGuard;
use crate::{
    history::Usage,
    target::{LIMIT, LOCKS, SEMAPHORE},
    time::{PATIENCE, ms},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Default,
    /// Applies to mutexes only.
    StrictFifo,
    Barging,
    Polling,
}

#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) usage: Usage,
    pub(super) name: &'static str,
    pub(super) semaphore: &'static str,
    pub(super) set: [&'static str; 2],
    pub(super) owner: u8,
    pub(super) permits: u32,
    pub(super) ttl: Duration,
    /// Zero selects the `try_` method.
    pub(super) wait: Duration,
    /// When to drop the acquire future.
    pub(super) cancel_after: Option<Duration>,
    pub(super) order: Order,
    pub(super) renewal: Renew,
    pub(super) max_hold: Option<Duration>,
    pub(super) bound: bool,
    pub(super) releases_on_cancel: bool,
}

/// Applies the options that all builders have, although they share no trait.
macro_rules! configure {
    ($request:expr, $builder:expr) => {{
        let mut builder = $builder.ttl($request.ttl).wait($request.wait).renewal($request.renewal);
        if let Some(max_hold) = $request.max_hold {
            builder = builder.max_hold(max_hold);
        }
        if $request.releases_on_cancel {
            builder = builder.hold_after_cancel(Duration::ZERO);
        }
        if !$request.bound {
            builder = builder.bind(Binding::Unbound);
        }
        match $request.order {
            Order::Barging => builder.barging(),
            Order::Polling => builder.retry(RetryStrategy::default()),
            Order::Default | Order::StrictFifo => builder,
        }
    }};
}

impl Request {
    pub(super) fn new(usage: Usage, name: &'static str) -> Self {
        Self {
            usage,
            name,
            semaphore: SEMAPHORE,
            set: [LOCKS[0], LOCKS[1]],
            owner: 0,
            permits: 1,
            ttl: ms(1000),
            wait: PATIENCE,
            cancel_after: None,
            order: Order::Default,
            renewal: Renew::Auto,
            max_hold: None,
            bound: true,
            releases_on_cancel: false,
        }
    }

    /// Returns `true` if the request must be served before its wait ends.
    pub(super) fn must_succeed(&self, client: &Client) -> bool {
        self.wait == PATIENCE
            && client.capabilities().queue
            && matches!(self.order, Order::Default | Order::StrictFifo)
            && !matches!(self.usage, Usage::Set | Usage::AcrossSlots)
    }

    /// Returns the guard, or `None` if a single attempt found the lock busy.
    pub(super) async fn send(self, client: &Client) -> Result<Option<AnyGuard>, Error> {
        macro_rules! acquire {
            ($variant:ident, $builder:expr) => { acquire!($variant, $builder, lock, try_lock) };
            ($variant:ident, $builder:expr, $wait:ident, $try:ident $(, $count:expr)?) => {{
                let builder = $builder;
                if !self.wait.is_zero() {
                    AnyGuard::$variant(builder.$wait($($count)?).await?)
                } else {
                    match builder.$try($($count)?).await {
                        Ok(guard) => AnyGuard::$variant(guard),
                        Err(error) if error.is_busy() => return Ok(None),
                        Err(error) => return Err(error),
                    }
                }
            }};
        }
        let mutex = |name| configure!(self, client.mutex(name));
        let set = |names: [&str; 2]| configure!(self, client.mutexes(names));
        let rwlock = |name| configure!(self, client.rwlock(name));
        let semaphore = || configure!(self, client.semaphore(self.semaphore, LIMIT));
        let [first, second, third] = LOCKS;
        Ok(Some(match self.usage {
            Usage::Set => acquire!(Mutex, set(self.set)),
            Usage::AcrossSlots => acquire!(Across, set([second, third]).across_slots()),
            Usage::Read => acquire!(Read, rwlock(self.name), read, try_read),
            Usage::Write => acquire!(Write, rwlock(self.name), write, try_write),
            Usage::Semaphore => {
                acquire!(Permit, semaphore(), acquire_many, try_acquire_many, self.permits)
            }
            Usage::Reentrant => {
                let owner = format!("job-{}", self.owner);
                acquire!(Reentrant, configure!(self, client.reentrant(self.name, owner)))
            }
            Usage::Election => {
                let election = client.election(self.name).ttl(self.ttl).wait(self.wait);
                AnyGuard::Leader(election.allow_unfenced().campaign("").await?)
            }
            Usage::Composite => {
                let parts = if client.capabilities().modes.permits {
                    let permits = Part::permits(&semaphore(), self.permits);
                    vec![permits, Part::write(&rwlock(second)), Part::read(&rwlock(first))]
                } else {
                    vec![mutex(second).into(), mutex(first).into()]
                };
                acquire!(Composite, client.all_of(parts).wait(self.wait))
            }
            _ if self.order == Order::StrictFifo => acquire!(Mutex, mutex(self.name).strict_fifo()),
            _ => acquire!(Mutex, mutex(self.name)),
        }))
    }
}
