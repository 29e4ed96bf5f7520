//! The metrics of objects and HTTP requests. The engine defines its own in [`engine::metrics`].

use std::{collections::BTreeMap, time::Duration};

use axum::http::StatusCode;
use common::metrics::{Kind, Metric, Metrics};
use engine::{
    instance::query::Query,
    scenario::{general::Scenario, view},
    store,
};

use ::metrics::Counter;
use parking_lot::Mutex;

use crate::http::add;

pub(crate) const HTTP_REQUESTS: &str = "shared_state_http_requests_total";
pub(crate) const WATCHERS: &str = "shared_state_watchers";
const OBJECTS: &str = "shared_state_objects";
const IDLE_OBJECTS: &str = "shared_state_idle_objects";
const BUILD_INFO: &str = "shared_state_build_info";

/// All metrics that the service defines. The engine defines further ones.
pub const METRICS: &[Metric] = &[
    Metric::new(
        OBJECTS,
        Kind::Gauge,
        "Objects on the partitions of this instance, by verdict",
    ),
    Metric::new(
        IDLE_OBJECTS,
        Kind::Gauge,
        "Objects on the partitions of this instance that have no fresh vote and stay, because --forget-after is not set",
    ),
    Metric::new(
        HTTP_REQUESTS,
        Kind::Counter,
        "HTTP requests, by method and status",
    )
    .formerly("http_requests_total"),
    Metric::new(
        WATCHERS,
        Kind::Gauge,
        "Clients that watch transitions at this instance",
    ),
    Metric::new(
        BUILD_INFO,
        Kind::Gauge,
        "1, with version, scenario and application as labels",
    ),
];

/// Time between two updates of the number of objects.
const COUNT_EVERY: Duration = Duration::from_secs(2);
/// From this number of idle objects on, the log advises `--forget-after`. It does so again whenever the number has doubled.
const MANY_IDLE_OBJECTS: u64 = 10_000;

/// Defines the metrics, and sets the one that shows the version, the name of the scenario or service, and the
/// application id.
pub(crate) fn define(metrics: &Metrics, scenario: &'static str, application_id: &str) {
    metrics.define(METRICS);
    metrics::gauge!(WATCHERS).set(0.0);
    metrics::gauge!(BUILD_INFO, "version" => env!("CARGO_PKG_VERSION"), "scenario" => scenario, "application" => application_id.to_owned())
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

/// Shows the number of this instance's objects in the metrics. Never returns, and ends when the future is dropped.
///
/// `forgets` says whether idle objects are removed. The first count reads all rows. So it begins when all partitions are restored, because it would delay that.
pub(crate) async fn count_objects<S: Scenario>(query: Query, forgets: bool) {
    let mut view = query.view();
    let is_ready = view.wait_for(|view| view.not_ready.is_none());
    if is_ready.await.is_err() {
        return std::future::pending().await;
    }
    drop(view);
    let mut warns_from = if forgets { u64::MAX } else { MANY_IDLE_OBJECTS };
    loop {
        let query = query.clone();
        let counted = tokio::task::spawn_blocking(move || count::<S>(&query)).await;
        match counted {
            Ok(Ok((counts, idle))) => {
                metrics::gauge!(IDLE_OBJECTS).set(idle as f64);
                if idle >= warns_from {
                    warns_from = 2 * idle;
                    tracing::warn!(
                        objects = idle,
                        "many objects have no fresh vote and are kept for ever; set --forget-after to remove them"
                    );
                }
                for (verdict, objects) in counts {
                    metrics::gauge!(OBJECTS, "verdict" => verdict).set(objects as f64);
                }
            }
            Ok(Err(error)) => tracing::debug!(%error, "objects not counted"),
            Err(error) => tracing::warn!(%error, "objects not counted"),
        }
        tokio::time::sleep(COUNT_EVERY).await;
    }
}

/// The number of objects with each verdict of the scenario, including verdicts that no object has; and the number of idle
/// objects.
fn count<S: Scenario>(query: &Query) -> Result<(BTreeMap<&'static str, u64>, u64), store::Error> {
    let mut idle = 0;
    let mut counts = view::verdicts::<S>().map(|verdict| (verdict, 0)).collect();
    for task in query.local_tasks() {
        add::<S>(&mut counts, &task)?;
        idle += view::count_idle::<S>(&task.store);
    }
    Ok((counts, idle))
}
