//! One call of the workload, through the client's public API.

use std::pin::Pin;

use fencelock::{
    Client, Error, Guard, Wait,
    election::Leadership,
    registry::{Registry, RegistryGuard},
    sync::{CompositeGuard, Permit, ReadGuard, ReentrantGuard, WriteGuard},
};
use rand::{RngExt as _, rngs::StdRng};

use crate::scenario::{Lock, Names, Scenario};

/// One caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Task {
    pub(crate) group: usize,
    pub(crate) number: u32,
}

/// What a call asks for.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The index in [`Scenario::groups`].
    pub(crate) group: usize,
    pub(crate) client: usize,
    /// In ascending order.
    pub(crate) names: Vec<String>,
    pub(crate) access: Access,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Exclusive,
    Read,
    /// One of this many permits.
    Permit(u32),
    Owner(Task),
    /// A latch or barrier, which holds nothing afterwards.
    Meet,
}

impl Request {
    /// Draws a request. `private` selects the name if it must not be shared.
    pub(crate) fn draw(groups: &[Scenario], random: &mut StdRng, task: Task, private: u32) -> Self {
        let (Task { group, number }, scenario) = (task, &groups[task.group]);
        let count = match scenario.lock {
            Lock::Sets(most) => random.random_range(2..=most),
            Lock::AllOf | Lock::Nested => 2,
            _ => 1,
        };
        let names = match scenario.names {
            Names::Private => vec![format!("private{private}")],
            Names::Shared(all) => {
                let mut names: Vec<_> = (0..all).map(|index| format!("shared{index}")).collect();
                while names.len() > count {
                    names.remove(random.random_range(0..names.len()));
                }
                names
            }
        };
        let access = match scenario.lock {
            Lock::Readers => Access::Read,
            Lock::ReadersAndWriters if random.random_bool(0.7) => Access::Read,
            Lock::Semaphore(limit) => Access::Permit(limit),
            Lock::Reentrant => Access::Owner(task),
            Lock::Latch | Lock::Barrier => Access::Meet,
            _ => Access::Exclusive,
        };
        let is_apart = group > 0 && scenario.neighbours.is_some_and(|it| it.has_own_client);
        let client = if is_apart { scenario.clients } else { number as usize % scenario.clients };
        Self { group, client, names, access }
    }
}

/// A guard of any primitive.
pub(crate) trait Hold {
    fn is_valid(&self) -> bool;
    fn release(self: Box<Self>) -> Pin<Box<dyn Future<Output = ()>>>;

    /// Returns the fencing token of an exclusive hold.
    fn fencing_token(&self) -> Option<u64> {
        None
    }
}

macro_rules! holds {
    ($($guard:ty $(: $token:ident)?),*) => {$(
        impl Hold for $guard {
            fn is_valid(&self) -> bool {
                <$guard>::is_valid(self)
            }

            fn release(self: Box<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
                Box::pin(async { _ = <$guard>::release(*self).await })
            }

            $(fn fencing_token(&self) -> Option<u64> {
                <$guard>::$token(self).map(u64::from)
            })?
        }
    )*};
}

holds!(Guard: fencing_token, WriteGuard: fencing_token, ReadGuard, Permit, ReentrantGuard);
holds!(CompositeGuard, RegistryGuard);

impl Hold for Leadership {
    fn is_valid(&self) -> bool {
        self.is_leader()
    }

    fn release(self: Box<Self>) -> Pin<Box<dyn Future<Output = ()>>> {
        Box::pin(async { _ = self.resign().await })
    }

    fn fencing_token(&self) -> Option<u64> {
        self.term().map(u64::from)
    }
}

pub(crate) type Holds = Vec<Box<dyn Hold>>;

/// A client and its registry.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) client: Client,
    pub(crate) registry: Registry,
}

/// Makes the call, without the caller's own timeout.
pub(crate) async fn acquire(
    process: &Process,
    scenario: &Scenario,
    request: &Request,
) -> Result<Holds, Error> {
    let (client, ttl, name) = (&process.client, scenario.ttl, request.names[0].as_str());
    let limit = scenario.patience.wait_limit();
    let wait = limit.map_or(Wait::Forever, Wait::For);
    let mutex = |name: &str| client.mutex(name).ttl(ttl).wait(wait);
    let rwlock = || client.rwlock(name).ttl(ttl).wait(wait);
    let hold: Box<dyn Hold> = match (scenario.lock, request.access) {
        (_, Access::Read) => Box::new(rwlock().read().await?),
        (_, Access::Permit(limit)) => {
            Box::new(client.semaphore(name, limit).ttl(ttl).wait(wait).acquire().await?)
        }
        (_, Access::Owner(owner)) => {
            let lock = client.reentrant(name, format!("{owner:?}")).ttl(ttl).wait(wait);
            Box::new(lock.lock().await?)
        }
        (Lock::Readers | Lock::ReadersAndWriters, _) => Box::new(rwlock().write().await?),
        (Lock::StrictMutex, _) => Box::new(mutex(name).strict_fifo().lock().await?),
        (Lock::BargingMutex, _) => Box::new(mutex(name).barging().lock().await?),
        (Lock::Enqueued, _) => Box::new(mutex(name).enqueue().await?.granted().await?),
        (Lock::Election, _) => {
            let election = client.election(name).ttl(ttl).wait(wait);
            Box::new(election.campaign(request.client.to_string()).await?)
        }
        (Lock::Sets(_), _) => {
            let set = client.mutexes(request.names.iter().map(String::as_str));
            Box::new(set.ttl(ttl).wait(wait).lock().await?)
        }
        (Lock::AllOf, _) => {
            let parts = request.names.iter().map(|name| mutex(name).into());
            Box::new(client.all_of(parts).wait(wait).lock().await?)
        }
        (Lock::Nested, _) => {
            let outer = Box::new(mutex(name).lock().await?);
            return Ok(vec![outer, Box::new(mutex(&request.names[1]).lock().await?)]);
        }
        (Lock::Registry, _) => {
            let limit = limit.unwrap_or(std::time::Duration::MAX);
            Box::new(process.registry.obtain(name).lock_within(limit).await?)
        }
        (Lock::Latch, _) => {
            let latch = client.latch(name, 1);
            return tokio::try_join!(latch.wait(), latch.count_down()).map(|_| Vec::new());
        }
        (Lock::Barrier, _) => {
            // A party must learn of its round within half the TTL.
            let ttl = (ttl + scenario.disturbed_for) * 2;
            let barrier = client.barrier(name, 2).ttl(ttl).wait_limit(ttl);
            return tokio::try_join!(barrier.wait(), barrier.wait()).map(|_| Vec::new());
        }
        _ => Box::new(mutex(name).lock().await?),
    };
    Ok(vec![hold])
}
