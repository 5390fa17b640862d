//! Captures this process's spans, events and log records.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Mutex, Once, PoisonError},
};

use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
    span,
};
use tracing_subscriber::{Layer, Registry, layer::Context, prelude::*, registry::LookupSpan};

/// A closed span and its fields.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClosedSpan {
    pub(crate) name: &'static str,
    pub(crate) parent: Option<&'static str>,
    pub(crate) fields: BTreeMap<&'static str, String>,
}

#[derive(Default)]
struct Captured {
    spans: Vec<ClosedSpan>,
    text: String,
}

static CAPTURED: Mutex<Option<Captured>> = Mutex::new(None);

fn with_captured<T>(work: impl FnOnce(&mut Captured) -> T) -> T {
    let mut all = CAPTURED.lock().unwrap_or_else(PoisonError::into_inner);
    work(all.get_or_insert_default())
}

/// Starts capturing `tracing` and `log` output at all levels.
pub(crate) fn install() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let all = Registry::default().with(Collector);
        tracing::subscriber::set_global_default(all)
            .expect("no other subscriber or logger is installed");
        log::set_logger(&Collector).expect("no other subscriber or logger is installed");
        log::set_max_level(log::LevelFilter::Trace);
    });
}

/// Returns the closed spans for `lock`.
pub(crate) fn spans_of(lock: &str) -> Vec<ClosedSpan> {
    let is_asked = |span: &&ClosedSpan| span.fields.get("lock").is_some_and(|name| name == lock);
    with_captured(|all| all.spans.iter().filter(is_asked).cloned().collect())
}

/// Returns all captured text.
pub(crate) fn text() -> String {
    with_captured(|all| all.text.clone())
}

struct Collector;

impl log::Log for Collector {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        with_captured(|all| all.text += &format!("{} {}\n", record.target(), record.args()));
    }

    fn flush(&self) {}
}

impl Visit for ClosedSpan {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.fields.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.fields.insert(field.name(), value.to_owned());
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Collector {
    fn on_new_span(&self, attributes: &span::Attributes<'_>, id: &span::Id, all: Context<'_, S>) {
        let span = all.span(id).expect("the span exists");
        let parent = span.parent().map(|parent| parent.name());
        let mut seen = ClosedSpan { name: span.name(), parent, ..ClosedSpan::default() };
        attributes.record(&mut seen);
        with_captured(|all| all.text += &format!("{seen:?}\n"));
        span.extensions_mut().insert(seen);
    }

    fn on_record(&self, id: &span::Id, values: &span::Record<'_>, all: Context<'_, S>) {
        let span = all.span(id).expect("the span exists");
        let mut extensions = span.extensions_mut();
        let seen = extensions.get_mut::<ClosedSpan>().expect("the span was recorded");
        values.record(seen);
        with_captured(|all| all.text += &format!("{seen:?}\n"));
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut seen = ClosedSpan { name: event.metadata().target(), ..ClosedSpan::default() };
        event.record(&mut seen);
        with_captured(|all| all.text += &format!("{seen:?}\n"));
    }

    fn on_close(&self, id: span::Id, all: Context<'_, S>) {
        let span = all.span(&id).expect("the span exists");
        if let Some(seen) = span.extensions_mut().remove::<ClosedSpan>() {
            with_captured(|all| all.spans.push(seen));
        }
    }
}
