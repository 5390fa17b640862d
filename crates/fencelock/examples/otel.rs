//! Records a request's lock wait and protected work in an OpenTelemetry trace.
//!
//! Run `cargo run -p fencelock --example otel [STORE]`. The example uses an in-memory exporter; a
//! real service uses the same layer with another exporter.

use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tracing::Instrument;
use tracing_subscriber::prelude::*;

mod shown;

use shown::{Outcome, shown};

#[tokio::main]
async fn main() -> Outcome {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Outcome {
    let exporter = InMemorySpanExporter::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("invoices"));
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer))?;

    let locks = fencelock::connect(store).await?;
    let handler = async {
        let charge = |_held| async { 42 }.instrument(tracing::info_span!("charge"));
        locks.mutex("invoice:42").run(charge).await
    };
    let receipt = handler.instrument(tracing::info_span!("request")).await?;

    locks.close().await;
    provider.force_flush()?;

    let all = exporter.get_finished_spans()?;
    let request = all.iter().find(|span| span.name == "request").ok_or("no request")?;
    let trace = request.span_context.trace_id();
    let spans: Vec<_> = all.iter().filter(|span| span.span_context.trace_id() == trace).collect();
    for span in &spans {
        println!("{} {:?}", span.name, span.attributes);
    }

    let run = find_span(&spans, "fencelock.run")?;
    let charge = find_span(&spans, "charge")?;
    let acquire = find_span(&spans, "fencelock.acquire")?;
    shown(receipt == 42 && is_inside(run, request), "the run span is a child of the request")?;
    shown(is_inside(acquire, run) && is_inside(charge, run), "it contains the wait and the work")?;

    let has_name = has_attribute(acquire, "lock", "invoice:42");
    let has_outcome = has_attribute(acquire, "outcome", "granted");
    shown(has_name && has_outcome, "the acquire span has the lock name and the outcome")
}

/// Returns the span called `name`, or fails with that name.
fn find_span<'a>(spans: &[&'a SpanData], name: &'static str) -> Result<&'a SpanData, &'static str> {
    spans.iter().copied().find(|span| span.name == name).ok_or(name)
}

fn is_inside(inner: &SpanData, outer: &SpanData) -> bool {
    inner.parent_span_id == outer.span_context.span_id()
}

fn has_attribute(span: &SpanData, key: &str, value: &str) -> bool {
    span.attributes.iter().any(|pair| pair.key.as_str() == key && pair.value.as_str() == value)
}
