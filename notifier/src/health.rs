//! Serves `/livez`, `/readyz`, `/metrics`, and `/v1/notices` for the page of the state service.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use ::metrics::gauge;
use axum::{
    Json, Router,
    extract::{Query, State},
    http::StatusCode,
    middleware,
    routing::get,
};
use common::schema::Fields;
use common::{
    http::{
        access,
        notices::{MatchingRoutes, NoticeBacklog, RouteAdvice, UnroutedAlarms},
        server,
    },
    now_ms,
    process::{metrics::recorder, shutdown::Shutdown},
};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::TcpListener;

use crate::{
    config::Config,
    metrics::{self, ApplicationLabels},
    routing::{
        Address, RouteTarget,
        contact::{ContactPoint, RecipientKind},
        routes::{Route, Routes, RoutesWatch},
    },
};

mod channels;

/// The active notifier counts as stuck if it has not been up to date with the states topic for this time.
const MAX_READ_PAUSE: Duration = Duration::from_secs(5);

/// A dependency that must work so that notices can be sent, with its position and its name on `/readyz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Component(u8, &'static str);

impl Component {
    /// Works if the topics exist, and this notifier is a member of the group.
    pub(crate) const KAFKA: Self = Self(0, "kafka");
    /// Works if all partitions can be read.
    pub(crate) const STATES: Self = Self(1, "states topic");
    /// Works if the mail server has accepted the last login or mail.
    pub(crate) const SMTP: Self = Self(2, "smtp");
    /// Works if the registry has answered the last request.
    pub(crate) const REGISTRY: Self = Self(3, "schema registry");
    /// Works if no record waits to be written there.
    pub(crate) const DEAD_LETTERS: Self = Self(4, "dead letters");
    /// Works if the file had no mistake when it was last read.
    pub(crate) const ROUTES: Self = Self(5, "routes file");
    /// Works unless the watchdog has found that alarms cannot get through.
    pub(crate) const OUTAGE: Self = Self(6, "outage");
    /// Works unless a login or a proxy keeps the watchdog from checking the state service.
    pub(crate) const SERVICE: Self = Self(7, "state service");
}

/// What the active notifier works on.
#[derive(Debug, Clone, Default)]
pub(crate) struct LeaderLoad {
    /// The number of partitions of the states topic.
    pub partitions: usize,
    pub incidents: usize,
    /// For each notification that is due and not delivered yet: the time of the change, in ms since 1970.
    pub waiting: Vec<i64>,
    pub unrouted: Option<UnroutedAlarms>,
    /// The ids of the open alarms that no recipient has accepted.
    pub undelivered: Vec<String>,
}

/// For one application: the parts that do not work, and the notices that wait. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Health {
    /// Why parts do not work, and when that was last noticed.
    parts: Arc<Mutex<BTreeMap<Component, (String, Instant)>>>,
    /// The same for each webhook and Alertmanager that has not accepted its last message.
    webhooks: Arc<Mutex<BTreeMap<Address, (String, Instant)>>>,
    /// The same for each recipient that has refused its last message for good, with the time in ms since 1970.
    refusals: Arc<Mutex<BTreeMap<Address, (String, i64)>>>,
    /// See [`LeaderLoad::undelivered`].
    undelivered: Arc<Mutex<Vec<String>>>,
    /// Have Kafka and the mail server both worked at some time since the start?
    was_ready: Arc<AtomicBool>,
    /// Has the group chosen this notifier? It may not have opened the journal yet.
    is_elected: Arc<AtomicBool>,
    /// `problems` is empty in this copy. [`Self::notices`] fills it from `parts`.
    notices: Arc<Mutex<NoticeBacklog>>,
    /// When the leader loop had last processed all states.
    up_to_date: Arc<Mutex<Option<Instant>>>,
    labels: ApplicationLabels,
}

impl Health {
    /// The state at start: not a member of the group yet.
    pub(crate) fn starting() -> Self {
        let health = Self::default();
        health.set_failed(Component::KAFKA, &"not a member of the group yet");
        health
    }

    /// Sets the labels of the application's metrics.
    pub(crate) fn with_labels(self, labels: ApplicationLabels) -> Self {
        Self { labels, ..self }
    }

    pub(crate) fn labels(&self) -> ApplicationLabels {
        self.labels.clone()
    }

    /// Records that `part` works.
    pub(crate) fn set_ok(&self, part: Component) {
        let mut parts = self.parts.lock();
        parts.remove(&part);
        if !parts.contains_key(&Component::KAFKA) && !parts.contains_key(&Component::SMTP) {
            self.was_ready.store(true, Ordering::Relaxed);
        }
    }

    /// Records the `problem` of the last message to `to`, or that it had none. All mails share one server.
    pub(crate) fn set_contact(&self, to: &ContactPoint, problem: Option<&str>) {
        match (to.kind, problem) {
            (RecipientKind::Person, None) => self.set_ok(Component::SMTP),
            (RecipientKind::Person, Some(why)) => self.set_failed(Component::SMTP, &why),
            (_, None) => drop(self.webhooks.lock().remove(&to.address)),
            (_, Some(why)) => {
                let problem = (format!("webhooks: {to}: {why}"), Instant::now());
                self.webhooks.lock().insert(to.address.clone(), problem);
            }
        }
    }

    /// Removes the problems of webhooks that `routes` no longer have, and those that are [outdated](Self::is_outdated).
    pub(crate) fn forget_webhooks(&self, routes: &Routes, pause: Duration) {
        let is_active = self.notices.lock().is_active;
        self.webhooks.lock().retain(|to, (_, at)| {
            is_active && at.elapsed() <= pause && routes.contact(to).is_some()
        });
        self.refusals
            .lock()
            .retain(|to, _| routes.contact(to).is_some());
    }

    /// Records that `part` does not work. `/readyz` then shows `why`.
    pub(crate) fn set_failed(&self, part: Component, why: &dyn std::fmt::Display) {
        let problem = (format!("{}: {why}", part.1), Instant::now());
        self.parts.lock().insert(part, problem);
    }

    /// Does `part` work, as far as known?
    pub(crate) fn is_working(&self, part: Component) -> bool {
        !self.parts.lock().contains_key(&part)
    }

    /// Is the problem with `part` outdated? True if another notifier is active, or if no attempt has failed for the
    /// time `pause`. `pause` must be longer than the maximum backoff.
    pub(crate) fn is_outdated(&self, part: Component, pause: Duration) -> bool {
        let is_active = self.notices.lock().is_active;
        (self.parts.lock().get(&part)).is_some_and(|(_, at)| !is_active || at.elapsed() > pause)
    }

    /// A line for each part that does not work.
    pub(crate) fn problems(&self) -> Vec<String> {
        let (parts, webhooks) = (self.parts.lock(), self.webhooks.lock());
        let all = parts.values().chain(webhooks.values());
        all.map(|(line, _)| line.clone()).collect()
    }

    /// Shows the load of this notifier in `/v1/notices` and the metrics; `None` if another notifier is the active one.
    pub(crate) fn set_load(&self, load: Option<LeaderLoad>) {
        let (mut notices, is_active) = (self.notices.lock(), load.is_some());
        let load = load.unwrap_or_default();
        (notices.is_active, notices.waiting) = (is_active, load.waiting.len());
        notices.unrouted = load.unrouted;
        *self.undelivered.lock() = load.undelivered;
        notices.is_retrying &= notices.waiting > 0;
        notices.waiting_since_ms = load.waiting.into_iter().min();
        let age_ms = (notices.waiting_since_ms).map_or(0, |at| (now_ms() - at).max(0));
        gauge!(metrics::ACTIVE, self.labels()).set(u8::from(is_active));
        gauge!(metrics::PARTITIONS, self.labels()).set(load.partitions as f64);
        gauge!(metrics::INCIDENTS, self.labels()).set(load.incidents as f64);
        gauge!(metrics::RECORDS_WAITING, self.labels()).set(notices.waiting as f64);
        gauge!(metrics::OLDEST_RECORD_AGE, self.labels()).set(age_ms as f64 / 1_000.0);
    }

    /// Records that the leader loop has processed all states.
    pub(crate) fn set_up_to_date(&self, now: Instant) {
        *self.up_to_date.lock() = Some(now);
    }

    /// Has this notifier opened the journal?
    pub(crate) fn is_active(&self) -> bool {
        self.notices.lock().is_active
    }

    /// Is this notifier a member of the group, but not the active one?
    pub(crate) fn is_standby(&self) -> bool {
        self.is_working(Component::KAFKA) && !self.is_in_charge()
    }

    pub(crate) fn set_elected(&self, is_elected: bool) {
        self.is_elected.store(is_elected, Ordering::Relaxed);
    }

    fn is_in_charge(&self) -> bool {
        self.is_elected.load(Ordering::Relaxed) || self.notices.lock().is_active
    }

    /// Why new states do not reach this notifier; `None` if they do, or if it stands by.
    pub(crate) fn read_problem(&self, now: Instant) -> Option<String> {
        let problem = |part| self.parts.lock().get(&part).map(|(line, _)| line.clone());
        let is_late = self
            .up_to_date
            .lock()
            .is_none_or(|at| now - at > MAX_READ_PAUSE);
        let is_stuck = is_late && self.is_in_charge();
        let stuck = is_stuck.then(|| {
            let why = problem(Component::REGISTRY).or(problem(Component::DEAD_LETTERS));
            why.unwrap_or_else(|| "the notifier is behind the states topic".to_owned())
        });
        problem(Component::KAFKA)
            .or(stuck)
            .or(problem(Component::STATES))
    }

    /// Counts an attempt after which a notice is sent again.
    pub(crate) fn retried(&self, kind: &'static str) {
        self.notices.lock().is_retrying = true;
        ::metrics::counter!(metrics::MAIL_RETRIES, self.labels().with("kind", kind)).increment(1);
    }

    /// Counts a notice that was refused for good.
    pub(crate) fn refused(&self) {
        self.notices.lock().refused += 1;
        ::metrics::counter!(metrics::MAILS_REFUSED, self.labels()).increment(1);
    }

    /// What has not reached its recipients.
    pub(crate) fn notices(&self) -> NoticeBacklog {
        let mut notices = self.notices.lock().clone();
        notices.problems = self.problems();
        notices
    }
}

/// Answers requests until `stop`. Each application has its routes under `/applications/<id>`. The root has the notices of
/// the first application, and the readiness of all.
pub(crate) async fn serve(
    applications: Vec<(Config, Health)>,
    socket: TcpListener,
    routes: RoutesWatch,
    access: access::Access,
    stop: Shutdown,
) {
    let all = Vec::from_iter(
        applications
            .into_iter()
            .map(|(config, health)| (config.application_id, health)),
    );
    let router_of = |applications: &[(String, Health)]| {
        let (id, health) = applications[0].clone();
        let rules = (access.clone(), access::Internal(&[]));
        Router::new()
            .route("/livez", get(async || "alive\n"))
            .route("/readyz", get(ready).with_state(applications.to_vec()))
            .route("/metrics", get(async || recorder().render()))
            .route("/v1/notices", get(notices).with_state(health))
            .route(
                "/v1/notices/routes",
                get(advice).with_state((id, routes.clone())),
            )
            .layer(middleware::from_fn_with_state(rules, access::check))
    };
    let mut router = router_of(&all);
    for application @ (id, _) in &all {
        router = router.nest(
            &format!("/applications/{id}"),
            router_of(std::slice::from_ref(application)),
        );
    }
    server::serve(socket, router, server::Limits::of_process(), access, stop).await;
}

async fn notices(State(health): State<Health>) -> Json<NoticeBacklog> {
    Json(health.notices())
}

#[derive(Deserialize)]
struct ObjectQuery {
    object: String,
    /// The fields of its state, as JSON.
    fields: Option<String>,
}

/// Returns the runbooks and contacts in the routes of an object.
async fn advice(
    State((application_id, routes)): State<(String, RoutesWatch)>,
    Query(about): Query<ObjectQuery>,
) -> Json<MatchingRoutes> {
    let routes = routes.borrow().of_applications(&[application_id]);
    let fields: Option<Fields> = about
        .fields
        .and_then(|json| serde_json::from_str(&json).ok());
    let matching =
        routes.of_target(RouteTarget::parse(&about.object).with_fields(fields.as_slice()));
    let routes = matching.map(advice_of).collect();
    Json(MatchingRoutes { routes })
}

fn advice_of(route: &Route) -> RouteAdvice {
    RouteAdvice {
        name: route.settings.name.clone(),
        runbook: route.settings.runbook.clone(),
        contact: route.settings.contact.clone(),
    }
}

#[derive(Default, Deserialize)]
struct ReadyQuery {
    /// Is it enough that the settings have worked once? A rollout must stop at a wrong setting, but not at an outage.
    #[serde(default)]
    once: bool,
}

async fn ready(
    State(applications): State<Vec<(String, Health)>>,
    Query(query): Query<ReadyQuery>,
) -> (StatusCode, String) {
    let mut lines = String::new();
    for (id, health) in &applications {
        if query.once && health.was_ready.load(Ordering::Relaxed) {
            continue;
        }
        lines.extend(
            health
                .problems()
                .iter()
                .map(|problem| match applications.len() {
                    1 => format!("{problem}\n"),
                    _ => format!("{id}: {problem}\n"),
                }),
        );
    }
    if lines.is_empty() {
        (StatusCode::OK, "ready\n".to_owned())
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, lines)
    }
}

#[cfg(test)]
mod tests;
