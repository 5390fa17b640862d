//! Buffers the library's warnings until a Python thread passes them to `logging`.

use std::{
    collections::VecDeque,
    fmt::{self, Write as _},
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use pyo3::prelude::*;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, level_filters::LevelFilter, span};

use crate::{
    package::Package,
    process::{Process, locked},
};

/// Warnings beyond this many are counted instead of kept.
const MAX_BUFFERED: usize = 1_000;
/// How long the exit waits for other threads to return from `logging`.
const EXIT_LIMIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Log {
    warnings: Mutex<VecDeque<String>>,
    dropped: AtomicUsize,
    /// The number of calls into `logging` that have not returned.
    calls: AtomicUsize,
    /// The thread that is shutting down the interpreter. No other may call `logging` any more.
    exiting: OnceLock<ThreadId>,
}

impl Log {
    fn push(&self, warning: String) {
        let mut warnings = locked(&self.warnings);
        if warnings.len() < MAX_BUFFERED {
            warnings.push_back(warning);
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn pop(&self) -> Option<String> {
        if self.exiting.get().is_some_and(|exiting| *exiting != thread::current().id()) {
            return None;
        }
        locked(&self.warnings).pop_front().or_else(|| {
            let dropped = self.dropped.swap(0, Ordering::Relaxed);
            (dropped > 0).then(|| format!("{dropped} more warnings were dropped"))
        })
    }
}

/// Logs the buffered warnings. A handler or a signal can make this raise an exception.
pub(crate) fn flush(py: Python<'_>) -> PyResult<()> {
    let log = &Process::current(py).log;
    while let Some(warning) = log.pop() {
        let warn = &Package::get()?.warn;
        log.calls.fetch_add(1, Ordering::Relaxed);
        let logged = warn.call1(py, (warning,));
        log.calls.fetch_sub(1, Ordering::Relaxed);
        logged?;
    }
    Ok(())
}

/// Logs the remaining warnings, and gets daemon threads out of `logging` before they are stopped.
#[pyfunction]
pub(crate) fn flush_at_exit(py: Python<'_>) -> PyResult<()> {
    let log = &Process::current(py).log;
    log.exiting.get_or_init(|| thread::current().id());
    let start = Instant::now();
    while log.calls.load(Ordering::Relaxed) > 0 && start.elapsed() < EXIT_LIMIT {
        py.detach(|| thread::sleep(Duration::from_millis(1)));
    }
    flush(py)
}

/// Starts collecting warnings. This module has its own copy of `tracing`, so no other Rust
/// extension is affected.
pub(crate) fn subscribe() {
    let _first = tracing::subscriber::set_global_default(Collector);
}

/// Formats events as `message key=value`. Unlike `tracing-subscriber`'s registry, it has no locks
/// for a fork to inherit.
struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::WARN
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::WARN)
    }

    fn event(&self, event: &Event<'_>) {
        let (mut message, mut fields) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            let _infallible = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        if let Some(process) = Process::find() {
            process.log.push(message + &fields);
        }
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
