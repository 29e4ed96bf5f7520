//! Metrics: a program defines its metrics in one table, and serves them to Prometheus at `/metrics`.
//!
//! ```
//! use common::process::metrics::{self, Metric, MetricKind};
//!
//! const JOBS: &str = "my_jobs_total";
//! let metrics = metrics::recorder();
//! metrics.define(&[Metric::new(JOBS, MetricKind::Counter, "Jobs that are done")]);
//! ::metrics::counter!(JOBS).increment(1);
//! assert!(metrics.render().contains("my_jobs_total 1"));
//! ```

use std::{sync::OnceLock, thread, time::Duration};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

/// Upper bounds of the buckets of histograms, in seconds.
const BUCKETS: [f64; 13] = [
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];
/// Time between two calls that add the recorded samples of histograms to their buckets. Without these calls, the
/// samples would take memory until Prometheus reads the metrics.
const DRAIN_INTERVAL: Duration = Duration::from_secs(5);

/// Definition of a metric. Its name must end with its unit, if it has one. The name of a counter must end with
/// `_total`.
#[derive(Debug, Clone, Copy)]
pub struct Metric {
    name: &'static str,
    kind: MetricKind,
    help: &'static str,
}

/// The type of a metric in Prometheus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricKind {
    /// A number that only grows, such as the number of reports.
    Counter,
    /// A number that can grow and shrink, such as the number of idle workers.
    Gauge,
    /// Durations, counted by their length.
    Histogram,
}

impl Metric {
    /// Defines a metric. `help` is the explanation that `/metrics` shows.
    #[must_use]
    pub const fn new(name: &'static str, kind: MetricKind, help: &'static str) -> Self {
        Self { name, kind, help }
    }

    /// Name of the metric.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Type of the metric.
    #[must_use]
    pub fn kind(&self) -> MetricKind {
        self.kind
    }

    /// Explanation of the metric, as shown by `/metrics`.
    #[must_use]
    pub fn help(&self) -> &'static str {
        self.help
    }
}

/// The metrics of this process. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
}

/// Returns the metrics of this process. The first call installs their recorder. Later calls, for example of a second
/// service in the same test process, return the same metrics.
#[must_use]
pub fn recorder() -> Metrics {
    static METRICS: OnceLock<Metrics> = OnceLock::new();
    METRICS.get_or_init(install).clone()
}

fn install() -> Metrics {
    let builder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)
        .unwrap_or_else(|_| PrometheusBuilder::new());
    let recorder = builder.build_recorder();
    let metrics = Metrics {
        handle: recorder.handle(),
    };
    // Fails only if another library has already installed a recorder, which then receives the metrics.
    drop(metrics::set_global_recorder(recorder));
    let handle = metrics.handle.clone();
    let drain = thread::Builder::new().name("metrics".into());
    let started = drain.spawn(move || {
        loop {
            thread::sleep(DRAIN_INTERVAL);
            handle.run_upkeep();
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "no thread for metrics: they take memory until they are scraped");
    }
    metrics
}

impl Metrics {
    /// Registers the definitions of metrics. `/metrics` shows a metric only when it has a value.
    pub fn define(&self, metrics: &[Metric]) {
        for metric in metrics {
            let (name, help) = (metric.name.into(), metric.help.into());
            metrics::with_recorder(|recorder| match metric.kind {
                MetricKind::Counter => recorder.describe_counter(name, None, help),
                MetricKind::Gauge => recorder.describe_gauge(name, None, help),
                MetricKind::Histogram => recorder.describe_histogram(name, None, help),
            });
        }
    }

    /// Exports a counter with the value 0 for each value of its label. Without the 0, an alert on increases would miss
    /// the first increase.
    pub fn start_at_zero(
        &self,
        name: &'static str,
        label: &'static str,
        values: impl IntoIterator<Item = &'static str>,
    ) {
        for value in values {
            metrics::counter!(name, label => value).increment(0);
        }
    }

    /// All metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self) -> String {
        self.handle.render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_rendered_with_their_help_and_their_zeros() {
        let ignored = Metric::new("app_ignored_total", MetricKind::Counter, "Reports ignored");
        let time = Metric::new(
            "app_commit_seconds",
            MetricKind::Histogram,
            "Time of a commit",
        );
        let idle = Metric::new("app_idle", MetricKind::Gauge, "Idle workers");
        let metrics = recorder();
        metrics.define(&[ignored, time, idle]);
        metrics.start_at_zero("app_ignored_total", "reason", ["late", "repeated"]);
        metrics::counter!("app_ignored_total", "reason" => "late").increment(2);
        metrics::histogram!("app_commit_seconds").record(0.02);
        metrics::gauge!("app_idle").set(3);
        let text = metrics.render();
        for line in [
            "# HELP app_ignored_total Reports ignored",
            "app_ignored_total{reason=\"late\"} 2",
            "app_ignored_total{reason=\"repeated\"} 0",
            "app_commit_seconds_bucket{le=\"0.025\"} 1",
            "app_idle 3",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }
}
