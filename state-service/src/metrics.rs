//! The metrics of objects and HTTP requests. The engine defines its own in [`streams::metrics`].

use std::collections::BTreeMap;

use axum::http::StatusCode;
use common::process::metrics::{Metric, MetricKind, Metrics};

use ::metrics::Counter;
use parking_lot::Mutex;

pub(crate) const HTTP_REQUESTS: &str = "shared_state_http_requests_total";
pub(crate) const INSTANCES_WITH_OTHER_RULES: &str = "shared_state_instances_with_other_rules";
pub(crate) const WATCHERS: &str = "shared_state_watchers";
pub(crate) const OBJECTS: &str = "shared_state_objects";
pub(crate) const IDLE_OBJECTS: &str = "shared_state_idle_objects";
pub(crate) const BEHIND: &str = "shared_state_behind_seconds";
pub(crate) const AGENT_SILENT: &str = "shared_state_agent_silent";
pub(crate) const AGENT_DISAGREES: &str = "shared_state_agent_disagrees";
pub(crate) const SOURCE_RECORDS: &str = "shared_state_source_records_total";
const BUILD_INFO: &str = "shared_state_build_info";

/// All metrics that the service defines. The engine defines further ones.
pub const METRICS: &[Metric] = &[
    Metric::new(
        OBJECTS,
        MetricKind::Gauge,
        "Objects on the partitions of this instance, by verdict",
    ),
    Metric::new(
        IDLE_OBJECTS,
        MetricKind::Gauge,
        "Objects on the partitions of this instance that have no fresh vote and stay, because --forget-after is not set",
    ),
    Metric::new(
        BEHIND,
        MetricKind::Gauge,
        "How far the state of this instance's slowest partition is behind the present",
    ),
    Metric::new(
        INSTANCES_WITH_OTHER_RULES,
        MetricKind::Gauge,
        "Instances whose rules or source topics differ from those of this one; above 0 only during a rollout",
    ),
    Metric::new(
        SOURCE_RECORDS,
        MetricKind::Counter,
        "Records of the source topics that this instance has read, by topic and outcome: copied, skipped or rejected",
    ),
    Metric::new(
        AGENT_SILENT,
        MetricKind::Gauge,
        "1 if an agent of --expect-agent has been silent for too long, by agent; the same on all instances",
    ),
    Metric::new(
        AGENT_DISAGREES,
        MetricKind::Gauge,
        "1 if an agent of --expect-agent is alone in many alarms, by agent; the same on all instances",
    ),
    Metric::new(
        HTTP_REQUESTS,
        MetricKind::Counter,
        "HTTP requests, by method and status",
    ),
    Metric::new(
        WATCHERS,
        MetricKind::Gauge,
        "Clients that watch transitions at this instance",
    ),
    Metric::new(
        BUILD_INFO,
        MetricKind::Gauge,
        "1, with version, scenario and application as labels",
    ),
];

/// Defines the metrics, and sets the one that shows the version, the name of the scenario or service, and the
/// application id.
pub(crate) fn define(metrics: &Metrics, scenario: &'static str, application_id: &str) {
    metrics.define(METRICS);
    metrics::gauge!(WATCHERS).set(0.0);
    metrics::gauge!(BUILD_INFO, "version" => common::RELEASE, "scenario" => scenario, "application" => application_id.to_owned())
        .set(1);
}

/// Counts an answered request.
pub(crate) fn count_request(method: &'static str, status: StatusCode) {
    /// The counters used so far. Finding one among all metrics takes longer than reading an object.
    static COUNTERS: Mutex<BTreeMap<(&str, u16), Counter>> = Mutex::new(BTreeMap::new());
    let mut counters = COUNTERS.lock();
    let counter = counters.entry((method, status.as_u16()));
    let counter = counter.or_insert_with(
        || metrics::counter!(HTTP_REQUESTS, "method" => method, "status" => status.as_str().to_owned()),
    );
    counter.increment(1);
}
