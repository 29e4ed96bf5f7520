//! Checks whether the instances reach each other at the addresses that they advertise, and whether they have the same rules and
//! source topics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
    time::{Duration, Instant},
};

use axum::http::{Method, StatusCode, header};
use parking_lot::RwLock;
use serde::Deserialize;
use streams::{
    instance::query::{InstanceView, Query},
    task::rules_id::RulesId,
};

use super::{
    client::{PeerClient, root_cause},
    source::SourceHealth,
};
use crate::metrics::INSTANCES_WITH_OTHER_RULES;

/// Pause between two scans for new instances. An address that does not work is checked again at the same interval.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks of an address that works.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout of a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// An address counts as wrong after this number of failed checks. An instance that has ended is no longer in the
/// cluster by then, so it is not reported.
const MAX_FAILURES: u32 = 3;

/// The instances that this one cannot reach: the id of each, with the reason.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    wrong: RwLock<BTreeMap<String, String>>,
    /// The fingerprint of this instance's rules, if it has one.
    rules: OnceLock<RulesId>,
    /// For each instance that has answered: does it have other rules?
    has_other_rules: RwLock<BTreeMap<String, bool>>,
    /// The ids of the instances with other source topics.
    other_sources: RwLock<BTreeSet<String>>,
}

/// The fields of an instance's answer to `GET /v1/cluster` that this module uses.
#[derive(Debug, Deserialize)]
struct PeerAnswer {
    instance: String,
    /// The instances that the answering instance cannot reach.
    unreachable: BTreeMap<String, String>,
    /// `None` if the rules are not known, as for a service that does not vote.
    rules: Option<String>,
    rules_meaning: Option<String>,
    source_topics: Vec<String>,
}

impl PeerAnswer {
    fn rules(&self) -> RulesId {
        let [spelling, meaning] = [&self.rules, &self.rules_meaning]
            .map(|hex| u64::from_str_radix(hex.as_deref().unwrap_or_default(), 16).unwrap_or(0));
        RulesId::new(spelling, meaning)
    }
}

/// The checks of an instance's address so far.
#[derive(Debug, Default, PartialEq, Eq)]
struct PeerCheck {
    endpoint: String,
    failures: u32,
    at: Option<Instant>,
}

impl Peers {
    /// Id of each instance that does not answer at its advertised address, with the reason.
    pub(crate) fn unreachable(&self) -> BTreeMap<String, String> {
        self.wrong.read().clone()
    }

    /// Returns why the instance with this id cannot be reached; `None` if no check says so.
    pub(crate) fn why_unreachable(&self, instance: &str) -> Option<String> {
        self.wrong.read().get(instance).cloned()
    }

    pub(crate) fn set_rules(&self, id: RulesId) {
        self.rules.get_or_init(|| id);
    }

    /// The fingerprints of the spelling and of the meaning.
    pub(crate) fn rules(&self) -> [Option<String>; 2] {
        let id = self.rules.get().copied().unwrap_or_default();
        [id.spelling, id.meaning].map(|one| (one != 0).then(|| format!("{one:016x}")))
    }

    /// The ids of the instances whose rules differ from those of this one.
    pub(crate) fn with_other_rules(&self) -> Vec<String> {
        let all = self.has_other_rules.read();
        all.iter()
            .filter(|(_, has)| **has)
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// The ids of the instances whose source topics differ from those of this one.
    pub(crate) fn with_other_sources(&self) -> Vec<String> {
        self.other_sources.read().iter().cloned().collect()
    }

    /// Does an instance have other rules, or has one not been asked yet?
    pub(crate) fn may_have_other_rules(&self, query: &Query) -> bool {
        let view = query.view();
        let known = self.has_other_rules.read();
        let view = view.borrow();
        let mut others = view
            .instances
            .iter()
            .filter(|one| one.present && one.id != view.instance);
        self.rules.get().is_some()
            && others.any(|other| {
                known.get(&other.id) != Some(&false) && self.why_unreachable(&other.id).is_none()
            })
    }

    fn note_rules(&self, instance: &str, rules: RulesId) {
        let differ = self.rules.get().and_then(|own| own.is_same_as(rules)) == Some(false);
        let before = self
            .has_other_rules
            .write()
            .insert(instance.to_owned(), differ);
        if differ && before != Some(true) {
            tracing::warn!(
                instance,
                "the instance has other rules than this one, so equal reports can give different verdicts: restart all instances with the same settings"
            );
        }
    }

    fn note_sources(&self, instance: &str, theirs: &[String], own: &[String]) {
        let mut others = self.other_sources.write();
        if theirs == own {
            others.remove(instance);
        } else if others.insert(instance.to_owned()) {
            tracing::warn!(
                instance,
                theirs = theirs.join(","),
                own = own.join(","),
                "the instance does not have the same --source-topic as this one, and only the owner of partition 0 copies: restart all instances with the same settings"
            );
        }
    }

    /// Checks the addresses of all other instances regularly. Never returns, and ends when the future is dropped.
    pub(crate) async fn watch(&self, client: &PeerClient, query: &Query, source: &SourceHealth) {
        let mut checks: BTreeMap<String, PeerCheck> = BTreeMap::new();
        let mut not_reached_by = BTreeMap::new();
        loop {
            tokio::time::sleep(SCAN_INTERVAL).await;
            let (me, others) = others(query);
            checks.retain(|id, _| others.iter().any(|other| other.id == *id));
            self.wrong.write().retain(|id, _| checks.contains_key(id));
            self.has_other_rules
                .write()
                .retain(|id, _| checks.contains_key(id));
            self.other_sources
                .write()
                .retain(|id| checks.contains_key(id));
            for other in others {
                let check = checks.entry(other.id.clone()).or_default();
                if check.endpoint != other.endpoint {
                    *check = PeerCheck {
                        endpoint: other.endpoint.clone(),
                        ..PeerCheck::default()
                    };
                }
                let is_recent = check.at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL);
                let has_same_rules = self.has_other_rules.read().get(&other.id) == Some(&false);
                let has_same_sources = !self.other_sources.read().contains(&other.id);
                if check.failures == 0 && is_recent && has_same_rules && has_same_sources {
                    continue;
                }
                check.at = Some(Instant::now());
                match ask(client, &other).await {
                    Ok(answer) => {
                        check.failures = 0;
                        if self.wrong.write().remove(&other.id).is_some() {
                            tracing::info!(instance = other.id, "the instance can be reached");
                        }
                        if let Some(answer) = answer {
                            self.note_rules(&other.id, answer.rules());
                            let theirs = &answer.source_topics;
                            self.note_sources(&other.id, theirs, &source.topics());
                            note_own_address(
                                &me,
                                &other,
                                answer.unreachable.get(&me),
                                &mut not_reached_by,
                            );
                        }
                    }
                    Err(why) => {
                        check.failures += 1;
                        if check.failures == MAX_FAILURES {
                            tracing::warn!(
                                instance = other.id,
                                "{why}; requests for its objects fail here"
                            );
                        }
                        if check.failures >= MAX_FAILURES {
                            self.wrong.write().insert(other.id, why);
                        }
                    }
                }
            }
            let mut differing = self.other_sources.read().clone();
            differing.extend(self.with_other_rules());
            let count = u32::try_from(differing.len()).unwrap_or(u32::MAX);
            metrics::gauge!(INSTANCES_WITH_OTHER_RULES).set(count);
        }
    }
}

/// Returns the id of this instance, and all other instances that send heartbeats.
fn others(query: &Query) -> (String, Vec<InstanceView>) {
    let view = query.view();
    let view = view.borrow();
    let others = view.instances.iter();
    let others = others.filter(|other| other.present && other.id != view.instance);
    (view.instance.clone(), others.cloned().collect())
}

/// Asks the instance `other` for its view of the cluster; `None` while it starts or stops.
///
/// # Errors
/// The address does not answer, or another instance answers there.
async fn ask(client: &PeerClient, other: &InstanceView) -> Result<Option<PeerAnswer>, String> {
    let id = &other.id;
    let endpoint = &other.endpoint;
    let answer = async {
        let request = client.request(Method::GET, format!("{endpoint}/v1/cluster"));
        request.await?.timeout(CHECK_TIMEOUT).send().await
    };
    let answer = answer.await.map_err(|error| {
        tracing::debug!(%error, id, endpoint, "an instance cannot be reached");
        let cause = root_cause(&error);
        format!("instance {id} cannot be reached at {endpoint}, its --advertise: {cause}")
    })?;
    let format = answer.headers().get(header::CONTENT_TYPE);
    let is_problem = format.is_some_and(|format| format == "application/problem+json");
    match answer.status() {
        // The instance answers, but is still starting, or is stopping.
        StatusCode::SERVICE_UNAVAILABLE if is_problem => return Ok(None),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if is_problem => {
            return Err(format!(
                "instance {id} at {endpoint} refuses the token of this one: the access files of both need the same \
                 [instances]"
            ));
        }
        _ => {}
    }
    match answer.json::<PeerAnswer>().await {
        Ok(answer) if answer.instance == *id => Ok(Some(answer)),
        Ok(answer) => Err(format!(
            "instance {id} advertises {endpoint}, where instance {} answers",
            answer.instance
        )),
        Err(_) => Err(format!(
            "instance {id} advertises {endpoint}, where another program answers"
        )),
    }
}

/// Logs a warning if the instance `other` cannot reach this one, once for each reason. `why` is the reason, or `None`
/// if it can.
fn note_own_address(
    me: &str,
    other: &InstanceView,
    why: Option<&String>,
    not_reached_by: &mut BTreeMap<String, String>,
) {
    match why {
        Some(why) if not_reached_by.get(&other.id) != Some(why) => {
            tracing::warn!(
                instance = me,
                "instance {} says: {why}: set --advertise to a URL by which the other instances reach this one",
                other.id
            );
            not_reached_by.insert(other.id.clone(), why.clone());
        }
        Some(_) => {}
        None => drop(not_reached_by.remove(&other.id)),
    }
}

#[cfg(test)]
mod tests {
    use axum::{Json, Router, routing::get};
    use common::http::{Problem, access::Access};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    /// What a check says about the instance `b` if a server with these routes is at its address.
    async fn checked(router: Router) -> Result<BTreeMap<String, String>, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(async move { axum::serve(listener, router).await });
        let other = InstanceView {
            id: "b".into(),
            endpoint,
            rack: None,
            present: true,
            restores: BTreeMap::new(),
        };
        let answer = ask(&PeerClient::new(Access::open()), &other).await;
        server.abort();
        answer.map(|answer| answer.map(|one| one.unreachable).unwrap_or_default())
    }

    #[tokio::test]
    async fn only_the_instance_itself_counts_as_reached() {
        let at = |body| Router::new().route("/v1/cluster", get(async move || Json(body)));
        let starting = async || Problem::unavailable("still starting");
        let refusing = async || Problem::new(StatusCode::UNAUTHORIZED, "log in");
        let proxy = async || (StatusCode::SERVICE_UNAVAILABLE, "no backend");
        let cases = [
            (
                at(json!({"instance": "b", "unreachable": {}, "source_topics": []})),
                None,
            ),
            (Router::new().route("/v1/cluster", get(starting)), None),
            (
                at(json!({"instance": "c", "unreachable": {}, "source_topics": []})),
                Some("where instance c answers"),
            ),
            (at(json!("welcome")), Some("where another program answers")),
            (Router::new(), Some("where another program answers")),
            (
                Router::new().route("/v1/cluster", get(proxy)),
                Some("where another program answers"),
            ),
            (
                Router::new().route("/v1/cluster", get(refusing)),
                Some("need the same [instances]"),
            ),
        ];
        for (router, expected) in cases {
            let answer = checked(router).await;
            match expected {
                None => assert_eq!(answer, Ok(BTreeMap::new())),
                Some(why) => assert!(answer.unwrap_err().contains(why)),
            }
        }
    }
}
