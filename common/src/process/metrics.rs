//! Metrics: a program defines its metrics in one table, and serves them to Prometheus at `/metrics`.
//!
//! ```
//! use common::metrics::{self, Kind, Metric};
//!
//! const JOBS: &str = "my_jobs_total";
//! let metrics = metrics::recorder();
//! metrics.define(&[Metric::new(JOBS, Kind::Counter, "Jobs that are done")]);
//! ::metrics::counter!(JOBS).increment(1);
//! assert!(metrics.render().contains("my_jobs_total 1"));
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;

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
    old: Option<FormerName>,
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

/// The name that a metric had in an earlier release. The metric is still exported under this name too.
#[derive(Debug, Clone, Copy)]
struct FormerName {
    name: &'static str,
    /// The current and the former name of a label, if a label was renamed too.
    label: Option<(&'static str, &'static str)>,
}

impl Metric {
    /// Defines a metric. `help` is the explanation that `/metrics` shows.
    #[must_use]
    pub const fn new(name: &'static str, kind: MetricKind, help: &'static str) -> Self {
        Self {
            name,
            kind,
            help,
            old: None,
        }
    }

    /// Also exports the metric under `name`, the name that it had in an earlier release.
    #[must_use]
    pub const fn formerly(mut self, name: &'static str) -> Self {
        self.old = Some(FormerName { name, label: None });
        self
    }

    /// Also exports the metric under its former name `name`, with the label `new` under the label's former name `old`.
    #[must_use]
    pub const fn formerly_with(
        mut self,
        name: &'static str,
        new: &'static str,
        old: &'static str,
    ) -> Self {
        self.old = Some(FormerName {
            name,
            label: Some((new, old)),
        });
        self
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

    /// The name under which the metric is also exported, if it was renamed.
    #[must_use]
    pub fn old_name(&self) -> Option<&'static str> {
        self.old.map(|old| old.name)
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
    defined: Arc<Mutex<BTreeMap<&'static str, Metric>>>,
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
        defined: Arc::default(),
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
        let mut defined = self.defined.lock();
        defined.extend(metrics.iter().map(|metric| (metric.name, *metric)));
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

    /// All metrics in the text format of Prometheus. Renamed metrics are also there under their former names.
    #[must_use]
    pub fn render(&self) -> String {
        let text = self.handle.render();
        let defined = self.defined.lock();
        let families = text.split_inclusive("\n\n");
        let old = families.filter_map(|family| under_old_name(family, &defined));
        let old: String = old.collect();
        text + &old
    }
}

/// Copies a metric under the name that it had in an earlier release; `None` if it never had another name. `family` is
/// the part of the text format with the comments and samples of this metric.
fn under_old_name(family: &str, defined: &BTreeMap<&str, Metric>) -> Option<String> {
    let kind = family.lines().find(|line| line.starts_with("# TYPE "))?;
    let mut words = kind.split(' ').skip(2);
    let (name, kind) = (words.next()?, words.next()?);
    let old = defined.get(name)?.old?;
    let mut text = format!(
        "# HELP {0} Old name of {name}.\n# TYPE {0} {kind}\n",
        old.name
    );
    for sample in family.lines().filter_map(|line| line.strip_prefix(name)) {
        let sample = match old.label {
            Some((new, old)) => sample.replace(&format!("{new}=\""), &format!("{old}=\"")),
            None => sample.to_owned(),
        };
        text.extend([old.name, &sample, "\n"]);
    }
    Some(text + "\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_keeps_its_old_name() {
        let ignored = Metric::new("app_ignored_total", MetricKind::Counter, "Reports ignored")
            .formerly_with("ignored_total", "reason", "why");
        let time = Metric::new(
            "app_commit_seconds",
            MetricKind::Histogram,
            "Time of a commit",
        )
        .formerly("commit_seconds");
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
            "# HELP ignored_total Old name of app_ignored_total.",
            "# TYPE ignored_total counter",
            "ignored_total{why=\"late\"} 2",
            "# TYPE commit_seconds histogram",
            "commit_seconds_bucket{le=\"0.025\"} 1",
            "commit_seconds_count 1",
            "app_idle 3",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("# TYPE idle"), "{text}");
    }
}
