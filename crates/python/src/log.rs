//! Buffers the library's warnings until a Python thread passes them to `logging`.
//!
//! Each call of this module does so, and a socket wakes the package's own thread for the rest.

use std::{
    collections::VecDeque,
    fmt::{self, Write as _},
    io::Write as _,
    net::Shutdown,
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use pyo3::prelude::*;
use tracing::{Event, Level, Metadata, Subscriber, field::Field, level_filters::LevelFilter, span};

use crate::{
    exit,
    package::Package,
    platform::{self, Socket},
    process::{Process, locked},
};

/// Warnings beyond this many are counted instead of kept.
const MAX_BUFFERED: usize = 1_000;

#[derive(Default)]
pub(crate) struct Log {
    warnings: Mutex<VecDeque<String>>,
    dropped: AtomicUsize,
    /// The reading and writing ends of the socket that announces warnings.
    wakeup: OnceLock<(Socket, Socket)>,
    is_forwarding: AtomicBool,
}

impl Log {
    fn push(&self, warning: String) {
        let mut warnings = locked(&self.warnings);
        if warnings.len() >= MAX_BUFFERED {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }

        warnings.push_back(warning);
        drop(warnings);
        self.wake();
    }

    /// Wakes the package's thread.
    pub(crate) fn wake(&self) {
        if let Some((_, writer)) = self.wakeup.get() {
            // A full socket is already readable.
            let _written = (&*writer).write(&[0]);
        }
    }

    fn pop(&self) -> Option<String> {
        let mut warnings = locked(&self.warnings);
        if let Some(warning) = warnings.pop_front() {
            return Some(warning);
        }

        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped == 0 {
            return None;
        }
        Some(format!("{dropped} more warnings were dropped"))
    }

    /// Starts the package's thread, unless it is running.
    pub(crate) fn start_forwarding(&self, py: Python<'_>) -> PyResult<()> {
        let was_forwarding = self.is_forwarding.swap(true, Ordering::Relaxed);
        if was_forwarding || exit::has_begun(py) {
            return Ok(());
        }

        let start = || {
            let (reader, writer) = platform::socket_pair()?;
            writer.set_nonblocking(true)?;
            let (reader, _) = self.wakeup.get_or_init(|| (reader, writer));
            Package::get()?.forward_warnings.call1(py, (platform::descriptor(reader),))
        };

        let started = exit::guarded(py, start);
        self.is_forwarding.store(started.is_ok(), Ordering::Relaxed);
        started.map(drop)
    }

    pub(crate) fn stop_forwarding(&self) {
        if let Some((_, writer)) = self.wakeup.get() {
            let _closed = writer.shutdown(Shutdown::Write);
        }
    }
}

/// Logs the buffered warnings. A handler or a signal can make this raise an exception.
#[pyfunction(name = "flush_warnings")]
pub(crate) fn flush(py: Python<'_>) -> PyResult<()> {
    let log = &Process::current(py).log;
    loop {
        let Some(has_emitted) = exit::guarded(py, || emit_next(py, log))? else {
            // Another thread is ending the interpreter.
            return Ok(());
        };
        if !has_emitted {
            return Ok(());
        }
    }
}

/// Logs the oldest buffered warning, or returns `false` if there is none.
fn emit_next(py: Python<'_>, log: &Log) -> PyResult<bool> {
    let Some(warning) = log.pop() else { return Ok(false) };
    emit(py, &warning)?;
    Ok(true)
}

/// Logs a warning on this thread, before returning.
pub(crate) fn warn(py: Python<'_>, warning: &str) -> PyResult<()> {
    exit::guarded(py, || emit(py, warning)).map(drop)
}

fn emit(py: Python<'_>, warning: &str) -> PyResult<()> {
    // The logger is not cached, because `logging` may have been imported again with the package.
    let logger = py.import("logging")?.call_method1("getLogger", ("fencelock",))?;
    logger.call_method1("warning", (warning,)).map(drop)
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
        let mut message = String::new();
        let mut fields = String::new();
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
