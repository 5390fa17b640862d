//! Runs a step under each lock type through each locking API.

use fencelock::{Error, Released, blocking, sync::Part};
use futures_util::{StreamExt as _, stream};

use crate::{
    scoped::apis::{LockSpec, Outcome, TTL, ended, numbers, serial},
    support::{BlockingPair, on_another_thread, runtime, until_blocking},
};

/// The type of lock to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Reader,
    Writer,
    /// Two of three permits.
    Permits,
    Hold,
    /// A write lock on one name and permits on another.
    Set,
    /// Two names, which a cluster would acquire slot by slot.
    Across,
}

pub(crate) const KINDS: [Kind; 6] =
    [Kind::Reader, Kind::Writer, Kind::Permits, Kind::Hold, Kind::Set, Kind::Across];

impl Kind {
    /// Returns a lock name for this type, because a store may remember a semaphore's limit.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Permits => "gpu",
            _ => "job",
        }
    }
}

/// An API for holding any lock type. Streams and iterators run the step for the second of three
/// items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Api {
    Run,
    Stream,
    TryStream,
    Guard,
    ThreadRun,
    ThreadIter,
    ThreadGuard,
}

pub(crate) const APIS: [Api; 7] = [
    Api::Run,
    Api::Stream,
    Api::TryStream,
    Api::Guard,
    Api::ThreadRun,
    Api::ThreadIter,
    Api::ThreadGuard,
];

impl Api {
    /// Returns whether this API detects a nested acquire of the same lock.
    pub(crate) fn is_scoped(self) -> bool {
        !matches!(self, Self::Guard | Self::ThreadGuard)
    }
}

macro_rules! hold {
    (
        $api:ident, $step:ident, $lock:expr, $threads:expr,
        $run:ident, $stream:ident, $try_stream:ident, $iter:ident, $lock_it:ident $(, $arg:expr)?
    ) => {{
        let (lock, threads) = ($lock, $threads);
        let mut step = Some($step);
        match $api {
            Api::Run => {
                let step = step.take().expect("the step runs only once");
                runtime().block_on(lock.$run($($arg,)? |_held| async { step() })).into()
            }
            Api::Stream => {
                let items = lock.$stream($($arg,)? |_held| stream::iter(numbers(&mut step)));
                ended(runtime().block_on(items.collect()))
            }
            Api::TryStream => {
                let items = lock.$try_stream($($arg,)? |_held| {
                    stream::iter(numbers(&mut step)).map(Ok::<u32, Error>)
                });
                ended(runtime().block_on(items.collect()))
            }
            Api::Guard => runtime().block_on(async {
                match lock.$lock_it($($arg)?).await {
                    Ok(guard) => {
                        step.take().expect("the step runs only once")();
                        guard.release().await.into()
                    }
                    Err(error) => Err(error).into(),
                }
            }),
            Api::ThreadGuard => match threads.$lock_it($($arg)?) {
                Ok(guard) => {
                    step.take().expect("the step runs only once")();
                    guard.release().into()
                }
                Err(error) => Err(error).into(),
            },
            Api::ThreadRun => {
                let step = step.take().expect("the step runs only once");
                threads.$run($($arg,)? |_held| step()).into()
            }
            Api::ThreadIter => {
                ended(threads.$iter($($arg,)? |_held| numbers(&mut step)).collect())
            }
        }
    }};
}

/// Acquires the lock named by [`Kind::name`], runs the step and releases the lock.
pub(crate) fn hold(
    kind: Kind,
    api: Api,
    client: &blocking::Client,
    spec: LockSpec,
    step: impl FnOnce(),
) -> Outcome {
    hold_as("me", kind, api, client, spec, step)
}

/// Works like [`hold`], with an explicit owner for a re-entrant mutex.
pub(crate) fn hold_as(
    owner: &str,
    kind: Kind,
    api: Api,
    client: &blocking::Client,
    spec: LockSpec,
    step: impl FnOnce(),
) -> Outcome {
    let tasks = client.as_async();
    let LockSpec { ttl, wait, renewal, .. } = spec;
    macro_rules! both {
        ($builder:ident($($argument:expr),+)) => {
            (
                tasks.$builder($($argument),+).ttl(ttl).wait(wait).renewal(renewal),
                client.$builder($($argument),+).ttl(ttl).wait(wait).renewal(renewal),
            )
        };
    }
    match kind {
        Kind::Reader => {
            let (lock, threads) = both!(rwlock("job"));
            hold!(
                api,
                step,
                lock,
                threads,
                run_read,
                run_read_stream,
                run_read_try_stream,
                run_read_iter,
                read
            )
        }
        Kind::Writer => {
            let (lock, threads) = both!(rwlock("job"));
            hold!(
                api,
                step,
                lock,
                threads,
                run_write,
                run_write_stream,
                run_write_try_stream,
                run_write_iter,
                write
            )
        }
        Kind::Permits => {
            let (lock, threads) = both!(semaphore("gpu", 3));
            hold!(
                api,
                step,
                lock,
                threads,
                run_many,
                run_many_stream,
                run_many_try_stream,
                run_many_iter,
                acquire_many,
                2
            )
        }
        Kind::Hold => {
            let (lock, threads) = both!(reentrant("job", owner));
            hold!(api, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
        Kind::Set => {
            let parts = [
                Part::write(&tasks.rwlock("job").ttl(ttl).renewal(renewal)),
                Part::permits(&tasks.semaphore("beside", 3).ttl(ttl).renewal(renewal), 2),
            ];
            let lock = tasks.all_of(parts.clone()).wait(wait);
            let threads = client.all_of(parts).wait(wait);
            hold!(api, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
        Kind::Across => {
            let (lock, threads) = both!(mutexes(["job", "beside"]));
            let (lock, threads) = (lock.across_slots(), threads.across_slots());
            hold!(api, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
    }
}

impl Kind {
    /// Acquires a conflicting lock with the other client. Returns a closure that releases it.
    pub(crate) fn taken_by_other(
        self,
        pair: &BlockingPair,
    ) -> Box<dyn FnOnce() -> Released + Send> {
        const FREE: &str = "the lock is free";
        let other = &pair.other;
        on_another_thread(|| -> Box<dyn FnOnce() -> Released + Send> {
            if self == Self::Permits {
                let permits = other.semaphore("gpu", 3).ttl(TTL).try_acquire_many(2);
                let permits = permits.expect(FREE);
                return Box::new(|| permits.release());
            }
            let writer = other.rwlock("job").ttl(TTL).try_write();
            let writer = writer.expect(FREE);
            Box::new(|| writer.release())
        })
    }
}

/// Runs a scenario with every lock type, through every API, on every store.
pub(crate) fn for_each_kind(scenario: impl Fn(Kind, Api, &BlockingPair)) {
    let _serial = serial();
    for pair in &BlockingPair::all() {
        for kind in KINDS {
            for api in APIS {
                eprintln!("{kind:?} by {api:?} on {}", pair.own.store_display());
                scenario(kind, api, pair);
                // After a panic, the keeper releases the lock in the background.
                until_blocking("the lock is free", || pair.is_free(kind.name()));
            }
        }
    }
}
