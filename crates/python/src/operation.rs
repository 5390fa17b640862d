//! Runs one future for a Python caller.
//!
//! The caller polls the future first, so a request is sent without a thread switch, and a SQLite
//! transaction usually completes at once. Later polls happen on the runtime's thread and do not
//! need the GIL. A thread waits for the result on a condition variable, and an event loop waits on
//! the socket of its [`Notifier`]. No operation has a descriptor of its own.

use std::{
    io::{Read as _, Write as _},
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{
        Arc, Condvar, Mutex, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use fencelock::store::rt::IgnorePoison;
use pyo3::prelude::*;
use tokio::runtime::Handle;

use crate::{
    caller, error, exit, gevent, log, metrics,
    package::Package,
    password,
    platform::{self, Descriptor, Socket},
    process::{Local, Process, locked},
};

/// How often a waiting thread runs signal handlers and looks for an exception that was set on it.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs signal handlers, and raises an exception that was set on this thread.
pub(crate) fn raise_pending(py: Python<'_>) -> PyResult<()> {
    exit::guarded(py, || Package::get()?.checkpoint.call0(py))?;
    py.check_signals()
}

/// Converts a future's output to a Python object, on the caller's thread.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

struct Task {
    runtime: &'static Handle,
    state: Mutex<State>,
    finished: Condvar,
    is_scheduled: AtomicBool,
}

#[derive(Default)]
struct State {
    future: Option<Pin<Box<dyn Future<Output = Output> + Send>>>,
    output: Option<Output>,
    listener: Option<(Arc<Completions>, usize)>,
}

impl Task {
    /// Polls the future, and returns `true` if this completed it.
    fn poll(self: &Arc<Self>, state: &mut State) -> bool {
        let Some(future) = &mut state.future else { return false };

        let waker = Waker::from(Arc::clone(self));
        let poll = AssertUnwindSafe(|| future.as_mut().poll(&mut Context::from_waker(&waker)));
        let output: Output = match catch_unwind(poll) {
            Ok(Poll::Pending) => return false,
            Ok(Poll::Ready(output)) => output,
            Err(_panic) => Box::new(|py| Err(error::new(py, "Error", "the operation panicked"))),
        };

        state.output = Some(output);
        state.future = None;
        true
    }

    /// Polls the future, on the calling thread if possible. Returns `true` if that completed it.
    fn start(self: &Arc<Self>, listener: Option<(Arc<Completions>, usize)>) -> bool {
        if !caller::can_enter_runtime() {
            // Set the listener first, because the runtime's thread may complete the future at once.
            locked(&self.state).listener = listener;
            self.wake_by_ref();
            return false;
        }

        let _entered = self.runtime.enter();
        let mut state = locked(&self.state);
        self.poll(&mut state);
        state.listener = listener;
        state.future.is_none()
    }

    /// Waits for one check interval at most, and returns `true` if the future is complete.
    fn wait(&self) -> bool {
        let is_pending = |state: &mut State| state.future.is_some();
        let state = locked(&self.state);
        let (state, _) =
            self.finished.wait_timeout_while(state, CHECK_INTERVAL, is_pending).ignore_poison();
        state.future.is_none()
    }

    fn resume(self: &Arc<Self>) {
        self.is_scheduled.swap(false, Ordering::AcqRel);

        let mut state = locked(&self.state);
        let has_completed = self.poll(&mut state);
        if !has_completed {
            return;
        }
        let listener = state.listener.take();
        drop(state);

        match listener {
            Some((completions, key)) => completions.push(key),
            None => self.finished.notify_all(),
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // Replies arrive on the runtime's thread, where spawning makes no system call.
        let was_scheduled = self.is_scheduled.swap(true, Ordering::AcqRel);
        if !was_scheduled {
            self.runtime.spawn(async move { self.resume() });
        }
    }
}

/// A future that has not necessarily started. Dropping the operation cancels it.
#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Operation(Local<Arc<Task>>);

impl Operation {
    /// Wraps `future`, whose output `convert` turns into the result.
    pub(crate) fn new<T: Send + 'static>(
        py: Python<'_>,
        future: impl Future<Output = T> + Send + 'static,
        convert: impl FnOnce(Python<'_>, T) -> PyResult<Py<PyAny>> + Send + 'static,
    ) -> PyResult<Self> {
        let process = Process::current(py);
        let future = Box::pin(async move {
            let output = future.await;
            Box::new(move |py: Python<'_>| convert(py, output)) as Output
        });

        let runtime = process.runtime(py).map_err(|cause| {
            error::new(py, "Error", &format!("failed to start the I/O thread: {cause}"))
        })?;
        process.log.start_forwarding(py)?;

        let task = Task {
            runtime,
            state: Mutex::new(State { future: Some(future), ..State::default() }),
            finished: Condvar::new(),
            is_scheduled: AtomicBool::new(false),
        };
        Ok(Self(Local::new(process, Arc::new(task))))
    }

    /// Runs the operation while other threads and greenlets continue. An exception from a signal
    /// handler or from `PyThreadState_SetAsyncExc` cancels it.
    pub(crate) fn block(self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let this = Bound::new(py, self)?;
        Self::run(&this)
    }

    fn block_thread(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        let task = self.task(py)?;
        let mut is_complete = py.detach(|| {
            let completed_at_once = task.start(None);
            completed_at_once || task.wait()
        });

        while !is_complete {
            raise_pending(py)?;
            log::flush(py)?;
            password::serve(py)?;

            // A signal handler may have forked.
            let task = self.task(py)?;
            is_complete = py.detach(|| task.wait());
        }

        self.result(py)
    }

    fn task(&self, py: Python<'_>) -> PyResult<&Arc<Task>> {
        let message = "the operation belongs to the parent of this forked process";
        self.0.get().ok_or_else(|| error::new(py, "Closed", message))
    }
}

#[pymethods]
impl Operation {
    /// Works like `block`, for callers in Python.
    fn run(this: &Bound<'_, Self>) -> PyResult<Py<PyAny>> {
        let py = this.py();
        let result = match gevent::hub(py)? {
            Some(hub) => Package::get()?.wait_on_hub.call1(py, (hub, this)),
            None => this.get().block_thread(py),
        };

        // A traceback can keep the operation alive.
        this.get().cancel();
        result
    }

    /// Starts the operation. Returns `True` if it is complete, or else reports `key` when it is.
    fn start(&self, py: Python<'_>, notifier: &Notifier, key: usize) -> PyResult<bool> {
        let task = self.task(py)?;
        let listener = notifier.completions.get().map(|completions| (Arc::clone(completions), key));
        Ok(py.detach(|| task.start(listener)))
    }

    /// Takes the result of a complete operation.
    fn result(&self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        log::flush(py)?;
        metrics::flush(py)?;

        let task = self.task(py)?;
        let output = locked(&task.state).output.take();
        match output {
            Some(convert) => convert(py),
            None => Err(error::new(py, "Error", "the operation has no result")),
        }
    }

    /// Stops the operation, and releases any lock that it acquired but has not returned.
    fn cancel(&self) {
        if let Some(task) = self.0.get() {
            let state = mem::take(&mut *locked(&task.state));
            caller::drop_within(task.runtime, state);
        }
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        // A pending future keeps its own task alive through the waker.
        self.cancel();
    }
}

/// The keys of completed operations. The socket is readable while there are any.
struct Completions {
    keys: Mutex<Vec<usize>>,
    reader: Socket,
    writer: Socket,
}

impl Completions {
    fn push(&self, key: usize) {
        let mut keys = locked(&self.keys);
        keys.push(key);
        let is_first = keys.len() == 1;
        drop(keys);

        if is_first {
            self.wake();
        }
    }

    fn wake(&self) {
        // A full socket is already readable.
        let _written = (&self.writer).write(&[0]);
    }
}

/// The notifiers of a process.
#[derive(Default)]
pub(crate) struct Notifiers(Mutex<Vec<Weak<Completions>>>);

impl Notifiers {
    fn add(&self, completions: &Arc<Completions>) {
        let mut all = locked(&self.0);
        all.retain(|weak| weak.strong_count() > 0);
        all.push(Arc::downgrade(completions));
    }

    /// Makes every event loop look for password requests.
    pub(crate) fn wake(&self) {
        let all = locked(&self.0);
        for completions in all.iter().filter_map(Weak::upgrade) {
            completions.wake();
        }
    }
}

/// Wakes one event loop when its operations complete.
#[pyclass(frozen, module = "fencelock._native")]
pub(crate) struct Notifier {
    completions: Local<Arc<Completions>>,
    descriptor: Descriptor,
}

#[pymethods]
impl Notifier {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        let (reader, writer) = platform::socket_pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        let descriptor = platform::descriptor(&reader);

        let completions = Arc::new(Completions { keys: Mutex::default(), reader, writer });
        let process = Process::current(py);
        process.notifiers.add(&completions);
        Ok(Self { completions: Local::new(process, completions), descriptor })
    }

    fn fileno(&self) -> Descriptor {
        self.descriptor
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.completions.get().is_none()
    }

    /// Returns the keys reported since the last call. A child leaves its parent's socket alone.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<usize>> {
        let Some(completions) = self.completions.get() else { return Ok(Vec::new()) };
        let _read = (&completions.reader).read(&mut [0; 64]);

        if let Err(interruption) = password::serve(py) {
            // After an interruption, the keys must be announced again.
            completions.wake();
            return Err(interruption);
        }

        Ok(mem::take(&mut *locked(&completions.keys)))
    }
}
