//! Span definitions. Names, fields and outcomes are a stable interface, listed in
//! `docs/reference/metrics.md`.

use std::{fmt::Display, future::Future};

use fencelock_core::{FencingToken, Names};
use tracing::{
    Instrument,
    field::{Empty, display},
    level_filters::LevelFilter,
};

#[derive(Clone, Debug)]
pub(crate) struct Span(tracing::Span);

impl Span {
    pub(crate) fn acquire(names: &Names, store: &str) -> Self {
        if !is_wanted() {
            return Self::none();
        }

        Self(tracing::info_span!(
            target: "fencelock",
            "fencelock.acquire",
            lock = %names,
            store,
            attempt = Empty,
            fencing = Empty,
            outcome = Empty,
        ))
    }

    pub(crate) fn run(names: &dyn Display, store: &dyn Display) -> Self {
        if !is_wanted() {
            return Self::none();
        }

        Self(tracing::info_span!(
            target: "fencelock",
            "fencelock.run",
            lock = %names,
            store = %store,
            fencing = Empty,
            outcome = Empty,
        ))
    }

    pub(crate) fn none() -> Self {
        Self(tracing::Span::none())
    }

    pub(crate) fn within<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        work.instrument(self.0)
    }

    /// Runs blocking work in the span.
    #[cfg(feature = "blocking")]
    pub(crate) fn around<T>(self, work: impl FnOnce() -> T) -> T {
        self.0.in_scope(work)
    }

    pub(crate) fn granted(&self, fencing_token: Option<FencingToken>) {
        if let Some(fencing_token) = fencing_token {
            self.0.record("fencing", display(fencing_token));
        }
    }

    /// Records the outcome of an acquire.
    pub(crate) fn ended(&self, requests: u32, outcome: &'static str) {
        self.0.record("attempt", requests);
        self.done(outcome);
    }

    pub(crate) fn done(&self, outcome: &'static str) {
        self.0.record("outcome", outcome);
    }
}

/// Returns `true` if a subscriber may want the spans. Without one, `tracing` would write each span
/// and each of its fields to the program's `log` logger, at level `info`.
fn is_wanted() -> bool {
    LevelFilter::current() >= LevelFilter::INFO
}
