//! Generates the reference of metrics from the definitions that `/metrics` shows.

use common::metrics::Metric;
use expect_test::expect_file;
use manual::project_path;

fn rows(metrics: &[Metric]) -> String {
    let row = |metric: &Metric| {
        let kind = format!("{:?}", metric.kind()).to_lowercase();
        format!("| `{}` | {kind} | {} |\n", metric.name(), metric.help())
    };
    metrics.iter().map(row).collect()
}

fn old_names(metrics: &[Metric]) -> String {
    let row = |metric: &Metric| {
        Some(format!(
            "| `{}` | `{}` |\n",
            metric.old_name()?,
            metric.name()
        ))
    };
    metrics.iter().filter_map(row).collect()
}

#[test]
fn the_reference_has_the_metrics_of_the_programs() {
    let service = [state_service::metrics::METRICS, engine::metrics::METRICS].concat();
    let notifier = notifier::metrics::METRICS;
    let page = format!(
        "<!-- Generated from the code by `UPDATE_EXPECT=1 cargo test --workspace --test manual`. Do not edit. -->
# Metrics

The state service and the notifier serve these at `/metrics`. [Monitoring](../operate/monitoring.md) says what to alert on.

## State service

A series with the label `partition` exists only on the instance that has the partition.

Results, such as transitions, expired votes and dead letters, are counted when they are committed. The replay after a reset or an
import does not count them again. Consumed records, timers and panics are counted at each attempt.

| metric | type | meaning |
|---|---|---|
{}
## Notifier

| metric | type | meaning |
|---|---|---|
{}
## Old names

These metrics are also exported under their old names. In `reports_ignored_total`, the label `reason` is
called `why`.

| old name | name |
|---|---|
{}",
        rows(&service),
        rows(notifier),
        old_names(&[&service, notifier].concat()),
    );
    expect_file![project_path("docs/reference/metrics.md")].assert_eq(&page);
}
