//! Reads this process's metrics in the Prometheus format.

use std::sync::OnceLock;

use metrics_exporter_prometheus_0_18::{PrometheusBuilder, PrometheusHandle};

/// Installs the global recorder once. Call this before recording any metric.
pub(crate) fn install() -> &'static PrometheusHandle {
    static HANDLE: OnceLock<PrometheusHandle> = OnceLock::new();
    HANDLE.get_or_init(|| {
        PrometheusBuilder::new().install_recorder().expect("no other recorder is installed")
    })
}

/// Returns the value of the single series that matches `name` and `labels`, or zero if none does.
pub(crate) fn value(name: &str, labels: &[(&str, &str)]) -> f64 {
    let text = install().render();
    let is_asked = |line: &&str| {
        let is_named = line.strip_prefix(name).is_some_and(|rest| rest.starts_with('{'));
        is_named && labels.iter().all(|(key, label)| line.contains(&format!("{key}=\"{label}\"")))
    };
    let found: Vec<&str> = text.lines().filter(is_asked).collect();
    assert!(found.len() < 2, "several series of {name} {labels:?}: {found:?}");
    let number = |line: &&str| line.rsplit(' ').next().and_then(|word| word.parse().ok());
    found.first().map_or(0.0, |line| number(line).expect("a number"))
}

/// Returns the scraped lines that mention `class`.
pub(crate) fn lines_of(class: &str) -> Vec<String> {
    let label = format!("class=\"{class}\"");
    let text = install().render();
    text.lines().filter(|line| line.contains(&label)).map(str::to_owned).collect()
}
