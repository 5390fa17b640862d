//! Exports lock metrics in the Prometheus format.
//!
//! `cargo run -p fencelock --example metrics [STORE]`

use fencelock::Attempt;
use metrics_exporter_prometheus::PrometheusBuilder;

mod shown;

use shown::{Outcome, shown};

#[tokio::main]
async fn main() -> Outcome {
    example(&std::env::args().nth(1).unwrap_or_else(|| "memory:".to_owned())).await
}

pub(crate) async fn example(store: &str) -> Outcome {
    // A real service would install an exporter with an HTTP listener.
    let exporter = PrometheusBuilder::new()
        .set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0, 60.0])?
        .install_recorder()?;
    fencelock::config::describe_metrics();
    let locks = fencelock::connect(store).await?;
    let invoice = |number: u32| locks.mutex(format!("invoice:{number}")).class("payment");
    // Checks the value of one metric of this class.
    let has_value = |name: &str, number: u32| {
        let scrape = exporter.render();
        let is_match = |it: &&str| it.starts_with(name) && it.contains("class=\"payment\"");
        scrape.lines().find(is_match).is_some_and(|it| it.ends_with(&format!(" {number}")))
    };

    for number in 1..=3 {
        invoice(number).run(|_held| async {}).await?;
    }
    let guard = invoice(1).lock().await?;
    let busy = matches!(invoice(1).try_lock().await?, Attempt::Busy(_));
    let waits = invoice(1);
    let waiting = tokio::spawn(async move { waits.lock().await });
    while !has_value("fencelock_waiters{", 1) {
        tokio::task::yield_now().await;
    }
    guard.release().await;
    waiting.await??.release().await;

    print!("{}", exporter.render());
    shown(busy, "a single try found the lock busy")?;
    shown(has_value("fencelock_hold_seconds_count{", 5), "five holds were measured")?;
    shown(has_value("fencelock_contended_total{", 2), "two acquires were contended")?;
    shown(has_value("fencelock_waiters{", 0), "no waiters remain")?;
    shown(!exporter.render().contains("invoice:"), "no label contains a lock name")
}
