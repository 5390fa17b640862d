//! Exports lock metrics in the Prometheus format.
//!
//! Version 0.19 of the exporter needs Fencelock's `metrics-0_25` feature.
//!
//! `cargo run -p fencelock --example metrics [STORE]`

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

mod shown;

use shown::{Outcome, shown};

#[tokio::main]
async fn main() -> Outcome {
    let store = std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned());
    example(&store).await
}

pub(crate) async fn example(store: &str) -> Outcome {
    // A real service would install an exporter with an HTTP listener.
    let exporter = PrometheusBuilder::new()
        .set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0, 60.0])?
        .install_recorder()?;
    fencelock::config::describe_metrics();

    let locks = fencelock::connect(store).await?;
    let invoice = |number: u32| locks.mutex(format!("invoice:{number}")).class("payment");

    for number in 1..=3 {
        invoice(number).run(|_held| async {}).await?;
    }

    let guard = invoice(1).lock().await?;
    let was_busy = invoice(1).try_lock().await.is_err_and(|error| error.is_busy());

    let lock = invoice(1);
    let waiter = tokio::spawn(async move { lock.lock().await });
    while !has_value(&exporter, "fencelock_waiters{", 1) {
        tokio::task::yield_now().await;
    }

    guard.release().await;
    let next_guard = waiter.await??;
    next_guard.release().await;

    print!("{}", exporter.render());
    shown(was_busy, "a single try found the lock busy")?;
    shown(has_value(&exporter, "fencelock_hold_seconds_count{", 5), "five holds were measured")?;
    shown(has_value(&exporter, "fencelock_contended_total{", 2), "two acquires were contended")?;
    shown(has_value(&exporter, "fencelock_waiters{", 0), "no waiters remain")?;
    shown(!exporter.render().contains("invoice:"), "no label contains a lock name")
}

/// Checks the value of one metric of the `payment` class.
fn has_value(exporter: &PrometheusHandle, name: &str, value: u32) -> bool {
    for line in exporter.render().lines() {
        if line.starts_with(name) && line.contains("class=\"payment\"") {
            return line.ends_with(&format!(" {value}"));
        }
    }
    false
}
