//! The real exporters for versions 0.24 and 0.25 of `metrics` receive the same series.

use std::collections::BTreeSet;

use crate::{
    scrape,
    support::{Simulation, secs, take, until},
};

/// Returns the series of this test, without quantiles, which each exporter estimates for itself.
fn series(scraped: &str) -> BTreeSet<String> {
    let is_ours = |line: &&str| line.contains("class=\"versions\"") && !line.contains("quantile");
    scraped.lines().filter(is_ours).map(str::to_owned).collect()
}

#[tokio::test]
async fn both_exporters_receive_values_and_descriptions() {
    let older = scrape::install();
    let current = metrics_exporter_prometheus::PrometheusBuilder::new().install_recorder().unwrap();
    fencelock::config::describe_metrics();

    let sim = Simulation::connected().await;
    let mutex = sim.mutex("versions").class("versions").ttl(secs(60));
    let guard = take(mutex.clone()).await;
    let waiter = tokio::spawn(async move { mutex.lock().await });
    let waiters = || scrape::value("fencelock_waiters", &[("class", "versions")]);
    until("the second call waits", || waiters() == 1.0).await;
    assert_eq!(series(&current.render()), series(&older.render()));

    guard.release().await;
    waiter.await.unwrap().unwrap().release().await;
    assert_eq!(waiters(), 0.0);
    assert_eq!(series(&current.render()), series(&older.render()));

    for scraped in [older.render(), current.render()] {
        for name in ["acquire_seconds", "hold_seconds", "contended_total", "waiters"] {
            assert!(scraped.contains(&format!("# HELP fencelock_{name} ")), "{scraped}");
        }
    }
}
