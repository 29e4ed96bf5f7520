//! Answers health checks, and requests for the metrics and for the state of the cluster.

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State};
use common::http::{Problem, access::Caller};
use engine::runtime::instance::query::ClusterView;
use serde::{Deserialize, Serialize};

use super::{context::ApiContext, error::ApiResult};
use crate::cluster::{ClusterError, lag};

/// GET /livez: status 200 if no thread of the process is stuck. Otherwise, the process should be restarted.
pub(super) async fn live<A>(State(context): State<ApiContext<A>>) -> ApiResult<&'static str> {
    let stuck = match context.cluster() {
        Ok(cluster) => cluster.query.view().borrow().stuck.clone(),
        // The service is still starting, and waits for Kafka or the registry.
        Err(_) => None,
    };
    stuck.map_or(Ok("alive\n"), |why| Err(Problem::unavailable(why)))
}

/// GET /readyz: status 200 if the instance processes all partitions that it owns.
pub(super) async fn ready<A>(State(context): State<ApiContext<A>>) -> ApiResult<&'static str> {
    if context.stopping.is_cancelled() {
        return Err(ClusterError::Stopping.into());
    }
    let cluster = context.cluster()?;
    let not_ready = cluster.query.view().borrow().not_ready.clone();
    match not_ready.or_else(|| cluster.copier_error.lock().clone()) {
        None => Ok("ready\n"),
        Some(why) => Err(Problem::unavailable(why)),
    }
}

/// Who has sent the request.
#[derive(Serialize, Deserialize)]
pub(super) struct Me {
    /// Name of the user or token; null without access control.
    name: Option<String>,
    roles: Vec<String>,
}

/// GET /v1/me: who has sent the request, and what the caller may do.
pub(super) async fn me(Extension(caller): Extension<Caller>) -> Json<Me> {
    Json(Me {
        roles: caller.roles.names().map(str::to_owned).collect(),
        name: caller.name,
    })
}

/// GET /metrics: all metrics in the text format of Prometheus.
pub(super) async fn metrics<A>(State(context): State<ApiContext<A>>) -> String {
    context.metrics.render()
}

/// The instances and partitions of the application, as this instance knows them.
#[derive(Serialize)]
pub(super) struct ClusterAnswer {
    #[serde(flatten)]
    view: ClusterView,
    /// The release of the instance that answers.
    version: &'static str,
    /// Id of each instance that does not answer at its advertised address, with the reason.
    unreachable: BTreeMap<String, String>,
    /// A fingerprint of the rules of the instance that answers; null if it does not vote.
    rules: Option<String>,
    /// Like `rules`, but equal for all spellings of the same rules; null if the scenario does not say what they mean.
    rules_meaning: Option<String>,
    /// The ids of the instances with other rules.
    other_rules: Vec<String>,
    /// How far the state is behind the present, for each partition that runs on this instance.
    behind_ms: BTreeMap<u32, i64>,
    /// The `--num-standby-replicas` of the instance that answers.
    wanted_standbys: usize,
}

/// GET /v1/cluster: the instances and partitions of the application.
pub(super) async fn cluster<A>(
    State(context): State<ApiContext<A>>,
) -> ApiResult<Json<ClusterAnswer>> {
    let cluster = context.cluster()?;
    let view = cluster.query.view().borrow().clone();
    let unreachable = cluster.peers.unreachable();
    let behind_ms = lag::behind_ms(&cluster.query, &cluster.query.local_tasks());
    let [rules, rules_meaning] = cluster.peers.rules();
    Ok(Json(ClusterAnswer {
        view,
        version: common::RELEASE,
        unreachable,
        rules,
        rules_meaning,
        other_rules: cluster.peers.with_other_rules(),
        behind_ms,
        wanted_standbys: context.wanted_standbys,
    }))
}
