//! Answers health checks, and requests for the metrics and for the state of the cluster.

use std::collections::BTreeMap;

use axum::{Extension, Json, extract::State};
use common::http::{Problem, access::Caller};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use streams::instance::query::ClusterView;

use super::{context::ApiContext, error::ApiResult, extract::Params};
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

/// Query parameters of `/readyz`. Unknown ones are ignored, because monitors add their own to bypass caches.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct ReadyOptions {
    /// Is it enough that the instance should get requests? This is the question of a load balancer.
    #[serde(default)]
    serving: bool,
}

/// GET /readyz: status 200 if the instance processes all partitions that it owns. With `?serving=true`, also if it
/// [should get requests](is_serving) although it does not.
pub(super) async fn ready<A>(
    State(context): State<ApiContext<A>>,
    Params(options): Params<ReadyOptions>,
) -> ApiResult<&'static str> {
    if context.stopping.is_cancelled() {
        return Err(ClusterError::Stopping.into());
    }
    let cluster = context.cluster()?;
    let view = cluster.query.view().borrow().clone();
    match view.not_ready.clone().or(cluster.source_not_ready()) {
        None => Ok("ready\n"),
        Some(_) if options.serving && is_serving(&view, cluster.query.is_connected()) => {
            Ok("serving\n")
        }
        Some(why) => Err(Problem::unavailable(why)),
    }
}

/// Should an instance that is not ready get requests? While it reaches Kafka, it stores reports and explains the outage.
/// Causes such as a registry that is down affect all instances, so they must not remove any from a load balancer.
///
/// An instance whose tasks do not run yet is left out as long as another one runs its own. A rolling upgrade then
/// waits for the new instance, but reports are still accepted while all instances restore their stores.
fn is_serving(view: &ClusterView, is_connected: bool) -> bool {
    if !is_connected || view.stuck.is_some() {
        return false;
    }
    let mut instances = view.instances.iter();
    runs_its_tasks(view, &view.instance) || !instances.any(|one| runs_its_tasks(view, &one.id))
}

/// Does `instance` own tasks, and run all of them?
fn runs_its_tasks(view: &ClusterView, instance: &str) -> bool {
    let tasks = view.tasks.iter();
    let mut owned = tasks
        .filter(|task| task.owner.as_deref() == Some(instance))
        .peekable();
    owned.peek().is_some() && owned.all(|task| task.running)
}

/// Who has sent the request.
#[derive(Serialize, JsonSchema)]
pub(super) struct Me {
    /// Name of the user or token; null for an anonymous caller.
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
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Cluster")]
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
    /// The source topics of the instance that answers, each with the name and a hash of its mapping.
    source_topics: Vec<String>,
    /// The ids of the instances with other source topics.
    other_sources: Vec<String>,
    /// The files with lookup tables, as the instance that answers uses them.
    tables: Vec<mappings::TableStatus>,
    /// How far the state is behind the present, for each partition that runs on this instance.
    #[schemars(with = "BTreeMap<String, i64>")]
    behind_ms: BTreeMap<u32, i64>,
    /// Like `behind_ms`, but only for the forwarding of records that agents have written to the wrong partition.
    #[schemars(with = "BTreeMap<String, i64>")]
    forwarding_behind_ms: BTreeMap<u32, i64>,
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
        source_topics: cluster.source.topics(),
        other_sources: cluster.peers.with_other_sources(),
        tables: cluster.tables.statuses(),
        behind_ms,
        forwarding_behind_ms: crate::cluster::forwarding::behind_ms(&cluster.query),
        wanted_standbys: context.wanted_standbys,
    }))
}

#[cfg(test)]
mod tests {
    use streams::instance::query::{InstanceView, TaskView};

    use super::*;

    /// The view of instance `a`. Each letter of `tasks` is the owner of a task, in capitals if that task runs.
    fn view(tasks: &str) -> ClusterView {
        let instance = |id: &str| InstanceView {
            id: id.to_owned(),
            endpoint: String::new(),
            rack: None,
            present: true,
            restores: BTreeMap::new(),
        };
        let task = |(partition, owner): (u32, char)| TaskView {
            partition,
            owner: Some(owner.to_lowercase().to_string()),
            running: owner.is_uppercase(),
            standbys: Vec::new(),
            warming_up: None,
        };
        ClusterView {
            instance: "a".to_owned(),
            instances: vec![instance("a"), instance("b")],
            tasks: (0..).zip(tasks.chars()).map(task).collect(),
            ..ClusterView::default()
        }
    }

    #[test]
    fn an_instance_that_is_not_ready_serves_unless_another_is_further() {
        for (case, tasks, expected) in [
            ("all wait for a schema", "AABB", true),
            ("all restore", "AaBb", true),
            ("only the other one restores", "AABb", true),
            ("only this one restores", "AaBB", false),
            ("this one has not got a task yet", "BBBB", false),
            ("the other one has not got a task yet", "aaaa", true),
        ] {
            assert_eq!(is_serving(&view(tasks), true), expected, "{case}");
        }
    }

    #[test]
    fn an_instance_without_kafka_or_with_a_stuck_thread_does_not_serve() {
        let mut view = view("AABB");
        assert!(!is_serving(&view, false));
        view.stuck = Some("worker 0".to_owned());
        assert!(!is_serving(&view, true));
    }
}
