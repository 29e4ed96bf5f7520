//! Generates the reference of metrics from the definitions that `/metrics` shows.

use common::process::metrics::Metric;
use expect_test::expect_file;
use manual::project_path;

fn rows(metrics: &[Metric]) -> String {
    let row = |metric: &Metric| {
        let kind = format!("{:?}", metric.kind()).to_lowercase();
        format!("| `{}` | {kind} | {} |\n", metric.name(), metric.help())
    };
    metrics.iter().map(row).collect()
}

#[test]
fn the_reference_has_the_metrics_of_the_programs() {
    let service = [state_service::metrics::METRICS, streams::metrics::METRICS].concat();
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
{}",
        rows(&service),
        rows(notifier),
    );
    expect_file![project_path("docs/reference/metrics.md")].assert_eq(&page);
}
