//! Runs a step under a mutex through each locking API, and provides the store fixtures.

use std::{
    sync::{Arc, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use fencelock::{
    Client, Error, ErrorKind, Inspection, LossReason, MemoryStore, Mutex, Released, Renew, blocking,
};
use fencelock_testkit::RedisServer;
use futures_util::{StreamExt as _, stream};
use tokio::runtime::Runtime;

pub(crate) const TTL: Duration = Duration::from_secs(60);
/// The timeout for conditions that only need other threads to run.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// An API for holding a mutex.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Run,
    /// Runs the step while producing the second of three items.
    Stream,
    TryStream,
    Guard,
    Thread,
    ThreadRun,
    /// Runs the step while producing the second of three items.
    ThreadIter,
    /// Uses the blocking API inside a task of a single-threaded runtime.
    ThreadInTask,
    ThreadRunInTask,
}

pub(crate) const FORMS: [Form; 9] = [
    Form::Run,
    Form::Stream,
    Form::TryStream,
    Form::Guard,
    Form::Thread,
    Form::ThreadRun,
    Form::ThreadIter,
    Form::ThreadInTask,
    Form::ThreadRunInTask,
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
            Err(error) => match error.loss() {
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
            other => panic!("the store answers: {other:?}"),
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
        Self { name, ttl: TTL, wait: PATIENCE, renewal: Renew::Auto }
    }

    fn mutex(self, client: &Client) -> Mutex {
        client.mutex(self.name).ttl(self.ttl).wait(self.wait).renewal(self.renewal)
    }

    fn blocking(self, client: &blocking::Client) -> blocking::Mutex {
        client.mutex(self.name).ttl(self.ttl).wait(self.wait).renewal(self.renewal)
    }
}

impl Form {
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

pub(crate) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Yields three numbers, running `step` to produce the second.
pub(crate) fn numbers<'a>(step: &'a mut Option<impl FnOnce()>) -> impl Iterator<Item = u32> + 'a {
    (1..=3).inspect(move |number| {
        if *number == 2 {
            step.take().expect("once")();
        }
    })
}

/// Derives the outcome from a stream's items. Only the last may be an error.
pub(crate) fn ended(mut items: Vec<Result<u32, Error>>) -> Outcome {
    let last = items.pop_if(|item| item.is_err());
    let numbers: Vec<u32> = items.into_iter().map(|item| item.expect("errors are last")).collect();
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

/// Two clients of one store, standing in for two processes.
pub(crate) struct Pair {
    pub(crate) own: blocking::Client,
    pub(crate) other: blocking::Client,
}

impl Pair {
    fn of(own: Client, other: Client) -> Self {
        let threads = |client| blocking::Client::new(client).expect("the system gives a thread");
        Self { own: threads(own), other: threads(other) }
    }

    pub(crate) fn is_free(&self, name: &str) -> bool {
        matches!(self.other.inspect(name), Ok(Inspection::Free { .. }))
    }

    /// Returns the number of waiters for `name`.
    pub(crate) fn waiting(&self, name: &str) -> u32 {
        match self.other.inspect(name) {
            Ok(Inspection::Held(holder)) => holder.waiting,
            _ => 0,
        }
    }

    /// Acquires a free lock with the other client.
    pub(crate) fn taken_by_other(&self, name: &str) -> blocking::Guard {
        let answer = on_another_thread(|| self.other.mutex(name).ttl(TTL).try_lock());
        answer.expect("the store works").granted().expect("nobody holds it")
    }
}

/// One store of each kind, with the server and directory behind them.
pub(crate) struct Stores {
    _server: RedisServer,
    _folder: tempfile::TempDir,
    pub(crate) pairs: Vec<Pair>,
}

impl Stores {
    /// Creates the stores with a request timeout sized for a loaded machine.
    pub(crate) fn new() -> Self {
        Self::with_request_timeout(PATIENCE)
    }

    /// Creates the stores with `request_timeout`, which also bounds how long the keeper tracks an
    /// unanswered request.
    pub(crate) fn with_request_timeout(request_timeout: Duration) -> Self {
        let server = RedisServer::start();
        let folder = memory_folder();
        let file = format!("sqlite:{}", folder.path().join("locks.db").display());
        let client = |url: &str| {
            Client::builder(url).request_timeout(request_timeout).build().expect("the url is right")
        };
        let memory = MemoryStore::new();
        let second = memory.another_client();
        let pairs = vec![
            Pair::of(Client::with_store(Arc::new(memory)), Client::with_store(Arc::new(second))),
            Pair::of(client(&file), client(&file)),
            Pair::of(client(&server.url()), client(&server.url())),
        ];
        for pair in &pairs {
            pair.own.connect_now().expect("the store works");
            pair.other.connect_now().expect("the store works");
        }
        Self { _server: server, _folder: folder, pairs }
    }

    /// Runs a scenario in every form on every store.
    pub(crate) fn each(&self, scenario: impl Fn(Form, &Pair)) {
        for pair in &self.pairs {
            for form in FORMS {
                eprintln!("{form:?} on {}", pair.own.store_display());
                scenario(form, pair);
            }
        }
    }
}

/// Serialises tests that start many threads, and tests whose waits would time out in the middle of
/// a request under that load.
pub(crate) fn serial() -> MutexGuard<'static, ()> {
    static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    ALONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Waits until `done` returns `true`. Panics after [`PATIENCE`].
pub(crate) fn until(what: &str, done: impl Fn() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !done() {
        assert!(Instant::now() < end, "{what}, within {PATIENCE:?}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Runs `work` on another thread, outside any lock scope. Nesting detection would otherwise treat
/// the two clients of a store as one caller.
pub(crate) fn on_another_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().expect("it does not panic"))
}

/// Creates a temporary directory, in memory if possible. A stalled disk would turn an expected wait
/// timeout into a store error.
fn memory_folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder")
}
