//! Answers requests for the list of objects, and for their number.

use std::collections::BTreeMap;

use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
    http::HeaderMap,
};
use common::{
    now_ms,
    schema::{self, Severity, UNDETERMINED, Verdict as _},
};
use engine::{
    instance::query::LocalTask,
    scenario::{
        general::Scenario,
        late::{LateReport, LateReports},
        view,
    },
    store::{IsMarked, OBJECT, row_key},
    task::processor::EARLIER_RELEASE,
    voting::object::INCIDENT_LAYOUT,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    App, Problem, Shared,
    gather::{Tolerance, gather},
    names,
    objects::duration,
};
use crate::cluster::{self, Cluster};

/// Maximum number of objects on a page.
pub(super) const PAGE: usize = 1_000;

/// Query parameters of a list request.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListOptions {
    /// Return only objects with one of these verdicts, which are separated by commas.
    pub(super) verdict: Option<String>,
    /// Return only objects with an open incident.
    pub(super) incident: Option<Open>,
    /// Return only objects whose id is greater than this one. Clients take it from `next` of the previous page.
    pub(super) after: Option<String>,
    /// Maximum number of objects to return.
    limit: Option<usize>,
    /// How far the result may lag behind the current state, such as `1m`, while Kafka does not confirm that the
    /// instance still owns the objects.
    stale: Option<String>,
    /// Leave out objects that cannot be read at the moment, instead of refusing the request.
    #[serde(default)]
    partial: bool,
}

/// The only value of the parameter `incident`.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Open {
    Open,
}

impl ListOptions {
    /// Selects all objects with an open incident.
    pub(super) fn with_incidents() -> Self {
        Self {
            incident: Some(Open::Open),
            ..Self::default()
        }
    }

    /// Selects all objects with one of these verdicts, which are separated by commas.
    pub(super) fn of(verdict: Option<String>) -> Self {
        Self {
            verdict,
            ..Self::default()
        }
    }
}

/// An object in a list.
pub(super) trait Listed {
    /// The path under which other instances have the list.
    const PATH: &str = "/v1/objects";

    /// The id by which the list is sorted.
    fn object_id(&self) -> &str;
}

impl Listed for schema::State {
    fn object_id(&self) -> &str {
        &self.object_id
    }
}

/// A page of objects, sorted by id.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Page<T = schema::State> {
    pub(super) objects: Vec<T>,
    /// The international names among the objects as people write them, by object id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    names: BTreeMap<String, String>,
    /// Value of the parameter `after` that returns the next page. The last page has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) next: Option<String>,
    /// The page size that was used, if the client asked for another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<usize>,
    /// Are objects missing, because they cannot be read at the moment?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

/// Selects states by their verdict.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter(Option<Vec<String>>);

impl Filter {
    /// Reads a list of verdicts that are separated by commas. Without one, all states are selected.
    pub(super) fn of<S: Scenario>(verdicts: Option<&str>) -> Result<Self, Problem> {
        let Some(verdicts) = verdicts else {
            return Ok(Self::default());
        };
        let verdicts: Vec<_> = verdicts.split(',').map(str::to_owned).collect();
        for verdict in &verdicts {
            if !view::verdicts::<S>().any(|known| known == verdict) {
                let known: Vec<&str> = view::verdicts::<S>().collect();
                let known = known.join(", ");
                return Err(Problem::bad_request(format!(
                    "verdict={verdict} does not exist; choose one of {known}"
                )));
            }
        }
        Ok(Self(Some(verdicts)))
    }

    /// The selected verdicts; empty if all are selected.
    pub(super) fn into_verdicts(self) -> Vec<String> {
        self.0.unwrap_or_default()
    }

    pub(super) fn has(&self, verdict: &str) -> bool {
        let Self(verdicts) = self;
        verdicts
            .as_ref()
            .is_none_or(|verdicts| verdicts.iter().any(|known| known == verdict))
    }
}

/// GET /v1/objects: a page of objects, sorted by id.
pub(crate) async fn list<S: Scenario>(
    State(shared): State<Shared<S>>,
    headers: HeaderMap,
    options: Result<Query<ListOptions>, QueryRejection>,
) -> Result<Json<Page>, Problem> {
    let app = shared.app()?;
    let Query(options) = options.map_err(|e| Problem::bad_request(e.body_text()))?;
    Ok(Json(page(&app, &headers, &options).await?))
}

/// Collects a page of objects from all instances.
pub(super) async fn page<S: Scenario>(
    app: &App<S>,
    headers: &HeaderMap,
    options: &ListOptions,
) -> Result<Page, Problem> {
    let find = async |options: &ListOptions| {
        let filter = Filter::of::<S>(options.verdict.as_deref())?;
        let read = |id: &str, row: &[u8]| -> Result<_, String> {
            // Most rows can be skipped without decoding their votes.
            if !view::verdict::<S>(row).is_some_and(|verdict| filter.has(verdict)) {
                return Ok(None);
            }
            match options.incident {
                Some(Open::Open) => view::state_with_incident(&*app.scenario, id, row, now_ms()),
                None => view::state_with_why(&*app.scenario, id, row, now_ms()),
            }
        };
        let is_normal = |verdict: &&S::Verdict| verdict.severity() == Severity::Normal;
        let wants_normal = S::Verdict::all()
            .iter()
            .filter(is_normal)
            .any(|verdict| filter.has(verdict.name()));
        let only: Option<IsMarked> =
            if options.incident.is_some() || !wants_normal && !filter.has(UNDETERMINED) {
                Some(view::may_be_in_trouble::<S>)
            } else {
                (!wants_normal).then_some(view::is_unusual::<S>)
            };
        collect(&app.cluster, headers, options, only, read).await
    };
    // An instance of an earlier release would not understand the parameter `incident`.
    let are_all_new = app.cluster.query.object_layout() >= INCIDENT_LAYOUT;
    if options.incident.is_some() && !are_all_new && !cluster::is_hop(headers) {
        return Err(Problem::unavailable(EARLIER_RELEASE));
    }
    let verdicts = options.verdict.as_deref().unwrap_or_default();
    if cluster::is_hop(headers) || !verdicts.contains(',') || app.cluster.query.is_upgraded() {
        return find(options).await;
    }
    // Instances of release 0.1 understand only one verdict.
    let mut pages = Vec::new();
    for verdict in verdicts.split(',') {
        let verdict = Some(verdict.to_owned());
        let options = options.clone();
        pages.push(find(&ListOptions { verdict, ..options }).await?);
    }
    let limit = options.limit.unwrap_or(PAGE).clamp(1, PAGE);
    Ok(merge(pages, limit))
}

/// Merges pages with different objects. Each has the first `limit` of them.
fn merge<T: Listed>(pages: Vec<Page<T>>, limit: usize) -> Page<T> {
    let has_more = pages.iter().any(|page| page.next.is_some());
    let partial = pages.iter().any(|page| page.partial);
    let reduced = pages.first().and_then(|page| page.limit);
    let objects = pages.into_iter().flat_map(|page| page.objects).collect();
    let mut page = first(objects, limit);
    if has_more {
        page.next = page.objects.last().map(|o| o.object_id().to_owned());
    }
    (page.partial, page.limit) = (partial, reduced);
    page
}

/// Collects a page of objects from all instances. `read` converts the id and the row of an object. It returns `None` to
/// leave the object out. With `only`, it gets only the rows that this function marks, which the stores have an index of.
pub(super) async fn collect<T: Listed + DeserializeOwned>(
    cluster: &Cluster,
    headers: &HeaderMap,
    options: &ListOptions,
    only: Option<IsMarked>,
    read: impl Fn(&str, &[u8]) -> Result<Option<T>, String>,
) -> Result<Page<T>, Problem> {
    let tolerance = tolerance(options.stale.as_deref(), options.partial)?;
    let most = if cluster::is_hop(headers) {
        PAGE + 1
    } else {
        PAGE
    };
    let asked = options.limit.unwrap_or(PAGE);
    let limit = asked.clamp(1, most);
    let after = options.after.as_deref().unwrap_or_default();
    let read = |tasks: &[LocalTask]| {
        Ok(Page {
            objects: objects(tasks, after, limit, only, &read)?,
            names: BTreeMap::new(),
            next: None,
            limit: None,
            partial: false,
        })
    };
    let path = format!("{}?{}", T::PATH, list_query(options, limit));
    let found = gather(cluster, headers, &path, tolerance, read).await?;
    let parts = found.parts.into_iter();
    let objects = parts.flat_map(|part: Page<T>| part.objects).collect();
    let mut page = first(objects, limit);
    page.partial = found.is_partial;
    page.limit = Some(limit).filter(|limit| *limit != asked);
    Ok(page)
}

/// Sorts the objects by id, and makes a page of the first `limit` of them.
fn first<T: Listed>(mut objects: Vec<T>, limit: usize) -> Page<T> {
    objects.sort_by(|a, b| a.object_id().cmp(b.object_id()));
    // While a partition moves, two instances can return the same object.
    objects.dedup_by(|a, b| a.object_id() == b.object_id());
    let more = objects.len() > limit;
    objects.truncate(limit);
    let last = objects.last().map(|o| o.object_id().to_owned());
    let ids = objects.iter().map(Listed::object_id);
    Page {
        names: ids
            .filter_map(|id| names::of(id).map(|name| (id.to_owned(), name)))
            .collect(),
        next: last.filter(|_| more),
        objects,
        limit: None,
        partial: false,
    }
}

fn tolerance(stale: Option<&str>, partial: bool) -> Result<Tolerance, Problem> {
    let stale = duration("stale", stale)?.unwrap_or_default();
    Ok(Tolerance { stale, partial })
}

/// The query of a list request to another instance. The request is for one object more than fits on the page. If that
/// object exists, there is a next page.
fn list_query(options: &ListOptions, limit: usize) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.append_pair("limit", &(limit + 1).to_string());
    for (name, value) in [
        ("verdict", &options.verdict),
        (
            "incident",
            &options.incident.map(|Open::Open| "open".to_owned()),
        ),
        ("after", &options.after),
        ("stale", &options.stale),
    ] {
        if let Some(value) = value {
            query.append_pair(name, value);
        }
    }
    query.finish()
}

/// Reads up to `limit` + 1 objects after the id `after` from the store of each task.
fn objects<T>(
    tasks: &[LocalTask],
    after: &str,
    limit: usize,
    only: Option<IsMarked>,
    read: impl Fn(&str, &[u8]) -> Result<Option<T>, String>,
) -> Result<Vec<T>, Problem> {
    let mut objects = Vec::new();
    for task in tasks {
        let mut found = 0;
        let mut bad = None;
        let visit = |key: &[u8], row: &[u8]| {
            let id = String::from_utf8_lossy(key.get(1..).unwrap_or_default());
            if id == after {
                return true;
            }
            match read(&id, row) {
                Ok(Some(object)) => {
                    objects.push(object);
                    found += 1;
                }
                Ok(None) => {}
                Err(what) => bad = Some(what),
            }
            found <= limit && bad.is_none()
        };
        let from = row_key(OBJECT, after.as_bytes());
        let scanned = match only {
            Some(is_marked) => task.store.scan_marked(is_marked, &from, visit),
            None => task.store.scan(&from, visit),
        };
        scanned.map_err(|e| Problem::internal(&e))?;
        if let Some(what) = bad {
            return Err(Problem::internal(&what));
        }
    }
    Ok(objects)
}

/// The number of objects with each verdict.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The scenario that decides, such as `site-attack`.
    scenario: String,
    /// The unit of the scenario's measurements, such as `/s` or `ms`.
    #[serde(default)]
    unit: String,
    /// Number of objects.
    objects: u64,
    /// Number of objects with each verdict, in the order of the scenario.
    verdicts: Vec<VerdictCount>,
    /// Number of objects without a fresh vote, override or silence that stay for ever, because `--forget-after` is not set.
    #[serde(default, skip_serializing_if = "is_zero")]
    idle: u64,
    /// The agents whose reports have just come too late to count.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    late: Vec<LateReport>,
    /// Are objects missing, because they cannot be read at the moment?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The number of objects with a verdict.
#[derive(Debug, Serialize, Deserialize)]
struct VerdictCount {
    verdict: String,
    /// How serious the verdict is; null for `UNDETERMINED`.
    severity: Option<Severity>,
    objects: u64,
}

/// Query parameters of a request for the number of objects.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SummaryOptions {
    /// As in [`ListOptions`].
    stale: Option<String>,
    /// As in [`ListOptions`].
    #[serde(default)]
    partial: bool,
}

/// GET /v1/summary: the number of objects with each verdict.
pub(crate) async fn summary<S: Scenario>(
    State(shared): State<Shared<S>>,
    headers: HeaderMap,
    options: Result<Query<SummaryOptions>, QueryRejection>,
) -> Result<Json<Summary>, Problem> {
    let app = shared.app()?;
    let Query(options) = options.map_err(|e| Problem::bad_request(e.body_text()))?;
    let tolerance = tolerance(options.stale.as_deref(), options.partial)?;
    let path = format!("/v1/summary?stale={}ms", tolerance.stale.as_millis());
    let read = |tasks: &[LocalTask]| {
        let mut counts = BTreeMap::new();
        for task in tasks {
            add::<S>(&mut counts, task).map_err(|e| Problem::internal(&e))?;
        }
        let idle = tasks.iter().map(|task| view::count_idle::<S>(&task.store));
        Ok(summary_of::<S>(&counts, idle.sum(), &app.late))
    };
    let found = gather(&app.cluster, &headers, &path, tolerance, read).await?;
    let mut counts = BTreeMap::new();
    let late = LateReports::default();
    let idle = found.parts.iter().map(|part| part.idle).sum();
    for part in found.parts {
        part.late.into_iter().for_each(|report| late.add(report));
        for VerdictCount {
            verdict, objects, ..
        } in part.verdicts
        {
            if let Some(name) = view::verdicts::<S>().find(|name| *name == verdict) {
                *counts.entry(name).or_default() += objects;
            }
        }
    }
    let mut summary = summary_of::<S>(&counts, idle, &late);
    summary.partial = found.is_partial;
    Ok(Json(summary))
}

/// Adds the number of a task's objects with each verdict. The first call for a task reads all its rows; afterwards, the
/// engine keeps the counts up to date.
pub(crate) fn add<S: Scenario>(
    counts: &mut BTreeMap<&'static str, u64>,
    task: &LocalTask,
) -> Result<(), engine::store::Error> {
    let found = loop {
        if let Some(found) = view::count::<S>(&task.store)? {
            break found;
        }
    };
    for (verdict, objects) in found {
        *counts.entry(verdict).or_default() += objects;
    }
    Ok(())
}

fn summary_of<S: Scenario>(
    counts: &BTreeMap<&'static str, u64>,
    idle: u64,
    late: &LateReports,
) -> Summary {
    let count = |verdict: &'static str| VerdictCount {
        verdict: verdict.to_owned(),
        severity: S::Verdict::named(verdict).map(S::Verdict::severity),
        objects: counts.get(verdict).copied().unwrap_or_default(),
    };
    Summary {
        scenario: S::name().to_owned(),
        unit: S::unit().to_owned(),
        objects: counts.values().sum(),
        verdicts: view::verdicts::<S>().map(count).collect(),
        idle,
        late: late.recent(now_ms()),
        partial: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Listed for &str {
        fn object_id(&self) -> &str {
            self
        }
    }

    #[test]
    fn merged_pages_have_the_first_objects() {
        let merged = |pages: &[&[&'static str]]| {
            let pages = pages.iter().map(|ids| first(ids.to_vec(), 3));
            let page = merge(pages.collect(), 3);
            (page.objects, page.next)
        };
        assert_eq!(merged(&[&["b"], &["a"]]), (vec!["a", "b"], None));
        let next = |id: &str| Some(id.to_owned());
        let cases: [(&[&[&'static str]], _); 3] = [
            (&[&["a", "b", "c", "d"], &[]], next("c")),
            (&[&["a", "c", "d"], &["b", "e"]], next("c")),
            (&[&["a"], &["b", "c"]], None),
        ];
        for (pages, next) in cases {
            assert_eq!(merged(pages), (vec!["a", "b", "c"], next), "{pages:?}");
        }
    }
}
