//! Runs a step under each lock type through each locking API.

use fencelock::{Error, Part, Released, blocking};
use futures_util::{StreamExt as _, stream};

use crate::forms::{
    Ended, Pair, Stores, TTL, Wish, alone, elsewhere, ended, numbers, runtime, until,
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
pub(crate) enum Way {
    Run,
    Stream,
    TryStream,
    Guard,
    ThreadRun,
    ThreadIter,
    ThreadGuard,
}

pub(crate) const WAYS: [Way; 7] = [
    Way::Run,
    Way::Stream,
    Way::TryStream,
    Way::Guard,
    Way::ThreadRun,
    Way::ThreadIter,
    Way::ThreadGuard,
];

impl Way {
    /// Returns whether this API detects a nested acquire of the same lock.
    pub(crate) fn is_scoped(self) -> bool {
        !matches!(self, Self::Guard | Self::ThreadGuard)
    }
}

macro_rules! hold {
    (
        $way:ident, $step:ident, $lock:expr, $threads:expr,
        $run:ident, $stream:ident, $try_stream:ident, $iter:ident, $lock_it:ident $(, $arg:expr)?
    ) => {{
        let (lock, threads) = ($lock, $threads);
        let mut step = Some($step);
        match $way {
            Way::Run => {
                let step = step.take().expect("once");
                runtime().block_on(lock.$run($($arg,)? |_held| async { step() })).into()
            }
            Way::Stream => {
                let items = lock.$stream($($arg,)? |_held| stream::iter(numbers(&mut step)));
                ended(runtime().block_on(items.collect()))
            }
            Way::TryStream => {
                let items = lock.$try_stream($($arg,)? |_held| {
                    stream::iter(numbers(&mut step)).map(Ok::<u32, Error>)
                });
                ended(runtime().block_on(items.collect()))
            }
            Way::Guard => runtime().block_on(async {
                match lock.$lock_it($($arg)?).await {
                    Ok(guard) => {
                        step.take().expect("once")();
                        guard.release().await.into()
                    }
                    Err(error) => Err(error).into(),
                }
            }),
            Way::ThreadGuard => match threads.$lock_it($($arg)?) {
                Ok(guard) => {
                    step.take().expect("once")();
                    guard.release().into()
                }
                Err(error) => Err(error).into(),
            },
            Way::ThreadRun => {
                let step = step.take().expect("once");
                threads.$run($($arg,)? |_held| step()).into()
            }
            Way::ThreadIter => {
                ended(threads.$iter($($arg,)? |_held| numbers(&mut step)).collect())
            }
        }
    }};
}

/// Acquires the lock named by [`Self::name`], runs the step and releases the lock.
pub(crate) fn hold(
    kind: Kind,
    way: Way,
    client: &blocking::Client,
    wish: Wish,
    step: impl FnOnce(),
) -> Ended {
    hold_as("me", kind, way, client, wish, step)
}

/// Works like [`Self::hold`], with an explicit owner for a re-entrant mutex.
pub(crate) fn hold_as(
    owner: &str,
    kind: Kind,
    way: Way,
    client: &blocking::Client,
    wish: Wish,
    step: impl FnOnce(),
) -> Ended {
    let tasks = client.as_async();
    let Wish { ttl, wait, renewal, .. } = wish;
    macro_rules! both {
        ($recipe:ident($($argument:expr),+)) => {
            (
                tasks.$recipe($($argument),+).ttl(ttl).wait(wait).renewal(renewal),
                client.$recipe($($argument),+).ttl(ttl).wait(wait).renewal(renewal),
            )
        };
    }
    match kind {
        Kind::Reader => {
            let (lock, threads) = both!(rwlock("job"));
            hold!(
                way,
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
                way,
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
                way,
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
            hold!(way, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
        Kind::Set => {
            let parts = [
                Part::write(&tasks.rwlock("job").ttl(ttl).renewal(renewal)),
                Part::permits(&tasks.semaphore("beside", 3).ttl(ttl).renewal(renewal), 2),
            ];
            let lock = tasks.all_of(parts.clone()).wait(wait);
            let threads = client.all_of(parts).wait(wait);
            hold!(way, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
        Kind::Across => {
            let (lock, threads) = both!(mutexes(["job", "beside"]));
            let (lock, threads) = (lock.across_slots(), threads.across_slots());
            hold!(way, step, lock, threads, run, run_stream, run_try_stream, run_iter, lock)
        }
    }
}

impl Kind {
    /// Acquires a conflicting lock with the other client. Returns a closure that releases it.
    pub(crate) fn taken_by_other(self, pair: &Pair) -> Box<dyn FnOnce() -> Released + Send> {
        const FREE: &str = "nobody holds it";
        let other = &pair.other;
        elsewhere(|| -> Box<dyn FnOnce() -> Released + Send> {
            if self == Self::Permits {
                let permits = other.semaphore("gpu", 3).ttl(TTL).try_acquire_many(2);
                let permits = permits.expect("it answers").granted().expect(FREE);
                return Box::new(|| permits.release());
            }
            let writer = other.rwlock("job").ttl(TTL).try_write();
            let writer = writer.expect("it answers").granted().expect(FREE);
            Box::new(|| writer.release())
        })
    }
}

/// Runs a scenario with every kind, in every form, on every store.
pub(crate) fn each(scenario: impl Fn(Kind, Way, &Pair)) {
    let _alone = alone();
    let stores = Stores::new();
    for pair in &stores.pairs {
        for kind in KINDS {
            for way in WAYS {
                eprintln!("{kind:?} by {way:?} on {}", pair.own.store_display());
                scenario(kind, way, pair);
                // What a panic left is given back by the keeper.
                until("it is free", || pair.is_free(kind.name()));
            }
        }
    }
}
