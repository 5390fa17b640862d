//! Runs a step under a mutex through each locking API.

use std::{
    sync::{MutexGuard, PoisonError},
    time::Duration,
};

use fencelock::{Client, Error, ErrorKind, LossReason, Mutex, Released, blocking, config::Renew};
use futures_util::{StreamExt as _, stream};

use crate::support::{BlockingPair, runtime};

pub(crate) const TTL: Duration = Duration::from_secs(60);
/// The timeout for conditions that only need other threads to run.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// An API for holding a mutex.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MutexApi {
    Run,
    /// Runs the step while producing the second of three items.
    Stream,
    TryStream,
    Guard,
    GuardRun,
    Thread,
    ThreadRun,
    /// Runs the step while producing the second of three items.
    ThreadIter,
    /// Uses the blocking API inside a task of a single-threaded runtime.
    ThreadInTask,
    ThreadRunInTask,
}

pub(crate) const MUTEX_APIS: [MutexApi; 10] = [
    MutexApi::Run,
    MutexApi::Stream,
    MutexApi::TryStream,
    MutexApi::Guard,
    MutexApi::GuardRun,
    MutexApi::Thread,
    MutexApi::ThreadRun,
    MutexApi::ThreadIter,
    MutexApi::ThreadInTask,
    MutexApi::ThreadRunInTask,
];

/// The result of running a step under a lock.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Lost(LossReason),
    Failed(ErrorKind),
}

impl From<Result<(), Error>> for Outcome {
    fn from(result: Result<(), Error>) -> Self {
        match result {
            Ok(()) => Self::Done,
            Err(error) => match error.loss_reason() {
                Some(reason) => Self::Lost(reason),
                None => Self::Failed(error.kind()),
            },
        }
    }
}

impl From<Released> for Outcome {
    fn from(released: Released) -> Self {
        match released {
            Released::Held => Self::Done,
            Released::Taken => Self::Lost(LossReason::Taken),
            Released::Expired => Self::Lost(LossReason::ExpiredAtStore),
            other => panic!("unexpected result: {other:?}"),
        }
    }
}

/// The name and options of a lock to acquire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockSpec {
    pub(crate) name: &'static str,
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    pub(crate) renewal: Renew,
}

impl LockSpec {
    pub(crate) fn of(name: &'static str) -> Self {
        Self { name, ttl: TTL, wait: TIMEOUT, renewal: Renew::Auto }
    }

    fn mutex(self, client: &Client) -> Mutex {
        client.mutex(self.name).ttl(self.ttl).wait(self.wait).renewal(self.renewal)
    }

    fn blocking(self, client: &blocking::Client) -> blocking::Mutex {
        client.mutex(self.name).ttl(self.ttl).wait(self.wait).renewal(self.renewal)
    }
}

impl MutexApi {
    /// Returns whether this API detects a nested acquire of the same lock.
    pub(crate) fn is_scoped(self) -> bool {
        !matches!(self, Self::Guard | Self::Thread | Self::ThreadInTask)
    }

    /// Acquires the lock, runs `step` and releases the lock.
    pub(crate) fn hold(
        self,
        client: &blocking::Client,
        spec: LockSpec,
        step: impl FnOnce(),
    ) -> Outcome {
        let mutex = spec.mutex(client.as_async());
        let threads = spec.blocking(client);
        match self {
            Self::Run => runtime().block_on(mutex.run(|_held| async { step() })).into(),
            Self::Stream => {
                let mut step = Some(step);
                let numbers = mutex.run_stream(|_held| stream::iter(numbers(&mut step)));
                ended(runtime().block_on(numbers.collect()))
            }
            Self::TryStream => {
                let mut step = Some(step);
                let numbers = mutex
                    .run_try_stream(|_held| stream::iter(numbers(&mut step)).map(Ok::<u32, Error>));
                ended(runtime().block_on(numbers.collect()))
            }
            Self::Guard => runtime().block_on(async {
                match mutex.lock().await {
                    Ok(guard) => {
                        step();
                        guard.release().await.into()
                    }
                    Err(error) => Err(error).into(),
                }
            }),
            Self::GuardRun => {
                let run = async { mutex.lock().await?.run(|_held| async { step() }).await };
                runtime().block_on(run).into()
            }
            Self::Thread => guarded(&threads, step),
            Self::ThreadRun => threads.run(|_held| step()).into(),
            Self::ThreadIter => {
                let mut step = Some(step);
                ended(threads.run_iter(|_held| numbers(&mut step)).collect())
            }
            Self::ThreadInTask => runtime().block_on(async { guarded(&threads, step) }),
            Self::ThreadRunInTask => {
                runtime().block_on(async { threads.run(|_held| step()).into() })
            }
        }
    }
}

/// Yields three numbers, running `step` to produce the second.
pub(crate) fn numbers<'a>(step: &'a mut Option<impl FnOnce()>) -> impl Iterator<Item = u32> + 'a {
    (1..=3).inspect(move |number| {
        if *number == 2 {
            step.take().expect("the step runs only once")();
        }
    })
}

/// Derives the outcome from a stream's items. Only the last may be an error.
pub(crate) fn ended(mut items: Vec<Result<u32, Error>>) -> Outcome {
    let last = items.pop_if(|item| item.is_err());
    let numbers: Vec<u32> =
        items.into_iter().map(|item| item.expect("only the last item is an error")).collect();
    match last {
        None => assert_eq!(numbers, [1, 2, 3]),
        Some(_) => assert!([1, 2, 3].starts_with(&numbers), "{numbers:?}"),
    }
    last.transpose().map(drop).into()
}

fn guarded(mutex: &blocking::Mutex, step: impl FnOnce()) -> Outcome {
    match mutex.lock() {
        Ok(guard) => {
            step();
            guard.release().into()
        }
        Err(error) => Err(error).into(),
    }
}

/// Serialises tests that start many threads, and tests whose waits would time out in the middle of
/// a request under that load.
pub(crate) fn serial() -> MutexGuard<'static, ()> {
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a scenario through every API on every store.
pub(crate) fn for_each_api(scenario: impl Fn(MutexApi, &BlockingPair)) {
    for pair in &BlockingPair::all() {
        for api in MUTEX_APIS {
            eprintln!("{api:?} on {}", pair.own.store_display());
            scenario(api, pair);
        }
    }
}
