//! Lists objects in pages, sorted by id. Each instance contributes the objects of its partitions.

use std::collections::BTreeMap;

use common::{
    process::time::now_ms,
    schema::{Incident, ObjectState, Severity, UNDETERMINED},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use streams::{instance::query::LocalTask, store::IsMarked};
use voting::object::has_incident;

use super::{
    ObjectError, ObjectResult, ObjectService,
    filter::{IdFilter, StateFilter},
    idn,
    scan::PageScan,
    scenario::{Alarm, AnyScenario, Routine, RowIndex},
};
use crate::cluster::{
    Cluster, ClusterError,
    gather::{GatherScope, ReadTolerance, gather},
};

/// Maximum number of objects on a page.
pub(crate) const MAX_PAGE_SIZE: usize = 1_000;
/// An instance adds no further object to a page when their rows have this many bytes.
const MAX_PAGE_ROW_BYTES: usize = 1 << 20;

/// Selects a page of objects. The default is the first page of all objects.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListQuery {
    pub(crate) scope: GatherScope,
    pub(crate) verdicts: VerdictFilter,
    pub(crate) ids: IdFilter,
    pub(crate) field: StateFilter,
    /// Only objects with an open incident.
    pub(crate) with_incident: bool,
    /// Only objects whose id is greater than this one.
    pub(crate) after: Option<String>,
    pub(crate) limit: Option<usize>,
    pub(crate) tolerance: ReadTolerance,
}

impl ListQuery {
    /// The query string of the same request to another instance. It asks for one object more than `limit`: if that object
    /// exists, there is a next page.
    fn forwarded(&self, limit: usize) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        let verdicts = &self.verdicts.0;
        let stale = self.tolerance.stale;
        for (name, value) in [
            ("limit", Some((limit + 1).to_string())),
            (
                "verdict",
                (!verdicts.is_empty()).then(|| verdicts.join(",")),
            ),
            ("incident", self.with_incident.then(|| "open".to_owned())),
            ("after", self.after.clone()),
            (
                "stale",
                (!stale.is_zero()).then(|| format!("{}ms", stale.as_millis())),
            ),
        ] {
            query.extend_pairs(value.map(|value| (name, value)));
        }
        query.extend_pairs(self.field.parameter());
        query.extend_pairs(self.ids.parameters()).finish()
    }
}

/// Selects states by their verdict. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VerdictFilter(pub(crate) Vec<String>);

impl VerdictFilter {
    /// Parses verdicts that are separated by commas.
    pub(crate) fn parse(scenario: &dyn AnyScenario, verdicts: Option<&str>) -> ObjectResult<Self> {
        let verdicts = verdicts
            .into_iter()
            .flat_map(|verdicts| verdicts.split(','));
        let mut verdicts: Vec<_> = verdicts.map(str::to_owned).collect();
        verdicts.sort_unstable();
        verdicts.dedup();
        let known = scenario.verdict_names();
        match verdicts
            .iter()
            .find(|verdict| !known.contains(&verdict.as_str()))
        {
            Some(verdict) => Err(ObjectError::Malformed(format!(
                "verdict={verdict} does not exist; choose one of {}",
                known.join(", ")
            ))),
            None => Ok(Self(verdicts)),
        }
    }

    /// Like [`Self::parse`], but the default is all alarms and routine verdicts.
    pub(crate) fn parse_or_findings(
        scenario: &dyn AnyScenario,
        verdicts: Option<&str>,
    ) -> ObjectResult<Self> {
        let findings = scenario
            .verdicts()
            .into_iter()
            .filter(|one| one.is_finding());
        let names: Vec<&str> = findings.map(|verdict| verdict.name).collect();
        Self::parse(scenario, Some(verdicts.unwrap_or(&names.join(","))))
    }

    /// An index that has all objects with these verdicts; `None` if all rows must be read.
    pub(super) fn index(&self, scenario: &dyn AnyScenario) -> Option<RowIndex> {
        let mut wanted = scenario.verdicts();
        wanted.retain(|verdict| self.has(verdict.name));
        let has_normal = wanted.iter().any(|one| one.severity == Severity::Normal);
        let are_all_routine = wanted.iter().all(|one| one.is_routine);
        match (has_normal, self.has(UNDETERMINED)) {
            (false, false) => Some(RowIndex::InTrouble),
            (false, true) => Some(RowIndex::Unusual),
            (true, false) if are_all_routine => Some(RowIndex::Routine),
            (true, _) => None,
        }
    }

    pub(crate) fn has(&self, verdict: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|known| known == verdict)
    }
}

/// An object in a list.
pub(crate) trait ListItem {
    /// The path under which other instances have the list.
    const PATH: &str = "/v1/objects";

    /// The id by which the list is sorted.
    fn object_id(&self) -> &str;
}

impl ListItem for ObjectState {
    fn object_id(&self) -> &str {
        &self.object_id
    }
}

/// The part of a state that a list of incidents needs. Other instances send the whole state.
#[derive(Debug, Deserialize)]
pub(crate) struct ObjectIncident {
    pub(crate) object_id: String,
    pub(crate) incident: Option<Incident>,
}

impl ListItem for ObjectIncident {
    fn object_id(&self) -> &str {
        &self.object_id
    }
}

impl ListItem for Alarm {
    const PATH: &str = "/v1/alarms";

    fn object_id(&self) -> &str {
        &self.object_id
    }
}

impl ListItem for Routine {
    const PATH: &str = "/v1/routine";

    fn object_id(&self) -> &str {
        &self.state.object_id
    }
}

/// A page of objects, sorted by id.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(crate) struct Page<T = ObjectState> {
    pub(crate) objects: Vec<T>,
    /// The international names among the objects as people write them, by object id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    names: BTreeMap<String, String>,
    /// Value of the parameter `after` that returns the next page. The last page has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
    /// The page size that was used, if the client asked for another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<usize>,
    /// Are objects missing, because they cannot be read at the moment?
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

impl ObjectService {
    /// A page of the objects in trouble, with the present rate of each.
    pub(crate) async fn alarms(&self, query: &ListQuery) -> ObjectResult<Page<Alarm>> {
        let scenario = &self.scenario;
        let now_ms = now_ms();
        collect(
            &self.cluster,
            query,
            Some(scenario.index(RowIndex::InTrouble)),
            |id: &str, row: &[u8]| match query.field.has_row(&**scenario, id, row)? {
                true => scenario.alarm(id, row, now_ms),
                false => Ok(None),
            },
        )
        .await
    }

    /// A page of the objects with a routine verdict, with the end of each.
    pub(crate) async fn routine(&self, query: &ListQuery) -> ObjectResult<Page<Routine>> {
        let scenario = &self.scenario;
        let now_ms = now_ms();
        let mut page = collect(
            &self.cluster,
            query,
            Some(scenario.index(RowIndex::Routine)),
            |id: &str, row: &[u8]| match scenario.verdict(row) {
                Some(verdict)
                    if query.verdicts.has(verdict)
                        && query.field.has_row(&**scenario, id, row)? =>
                {
                    scenario.routine(id, row, now_ms)
                }
                _ => Ok(None),
            },
        )
        .await?;
        for one in &mut page.objects {
            if let Err(why) = scenario.check_object(&one.state.object_id) {
                one.kind = Some(format!("not in the list: {why}"));
            }
        }
        Ok(page)
    }

    /// A page of the objects with an open incident. `query` must be one [`ListQuery::with_incident`].
    pub(crate) async fn open_incidents(
        &self,
        query: &ListQuery,
    ) -> ObjectResult<Page<ObjectIncident>> {
        let index = self.scenario.index(RowIndex::InTrouble);
        collect(&self.cluster, query, Some(index), |id, row| {
            let incident = self.scenario.incident(row)?;
            Ok(incident.map(|incident| ObjectIncident {
                object_id: id.to_owned(),
                incident: Some(incident),
            }))
        })
        .await
    }

    /// A page of states.
    pub(crate) async fn list(&self, query: &ListQuery) -> ObjectResult<Page> {
        let index = if query.with_incident {
            Some(RowIndex::InTrouble)
        } else {
            query.verdicts.index(&*self.scenario)
        };
        let index = index.map(|index| self.scenario.index(index));
        collect(&self.cluster, query, index, |id, row| {
            self.state_if_listed(query, id, row)
        })
        .await
    }

    fn state_if_listed(
        &self,
        query: &ListQuery,
        id: &str,
        row: &[u8],
    ) -> Result<Option<ObjectState>, String> {
        // Most rows can be skipped without decoding their votes.
        if !self
            .scenario
            .verdict(row)
            .is_some_and(|verdict| query.verdicts.has(verdict))
            || query.with_incident && !has_incident(row)
            || !query.field.has_row(&*self.scenario, id, row)?
        {
            Ok(None)
        } else {
            self.state(id, row)
        }
    }
}

/// Merges pages with different objects. A page can be shorter than `limit`, so the result ends at the lowest `next`.
fn merge<T: ListItem>(pages: Vec<Page<T>>, limit: usize) -> Page<T> {
    let end = pages.iter().filter_map(|page| page.next.clone()).min();
    let partial = pages.iter().any(|page| page.partial);
    let reduced = pages.first().and_then(|page| page.limit);
    let objects = pages.into_iter().flat_map(|page| page.objects);
    let objects =
        objects.filter(|object| end.as_deref().is_none_or(|end| object.object_id() <= end));
    let mut page = first(objects.collect(), limit);
    page.next = page.next.or(end);
    page.partial = partial;
    page.limit = reduced;
    page
}

/// Collects a page of objects from all instances. `read` converts the id and the row of an object, or returns `None` to
/// leave it out. With an `index`, the stores scan only the rows for which that function is true.
pub(crate) async fn collect<T: ListItem + DeserializeOwned>(
    cluster: &Cluster,
    query: &ListQuery,
    index: Option<IsMarked>,
    read: impl Fn(&str, &[u8]) -> Result<Option<T>, String>,
) -> ObjectResult<Page<T>> {
    let asked = query.limit.unwrap_or(MAX_PAGE_SIZE);
    let limit = asked.clamp(
        1,
        MAX_PAGE_SIZE + usize::from(query.scope != GatherScope::Cluster),
    );
    let scan = PageScan {
        after: query.after.as_deref().unwrap_or_default(),
        limit,
        max_bytes: MAX_PAGE_ROW_BYTES,
        index,
        read: |id: &str, row: &[u8]| {
            if query.ids.has(id) {
                read(id, row)
            } else {
                Ok(None)
            }
        },
    };
    let path = format!("{}?{}", T::PATH, query.forwarded(limit));
    let found = gather(
        cluster,
        &query.scope,
        &path,
        query.tolerance,
        |tasks: &[LocalTask]| local_page(&scan, tasks),
    )
    .await?;
    let mut page = merge(found.parts, limit);
    page.partial = found.is_partial;
    page.limit = Some(limit).filter(|limit| *limit != asked);
    Ok(page)
}

/// The part of a page that the stores of this instance have.
fn local_page<T: ListItem, R: Fn(&str, &[u8]) -> Result<Option<T>, String>>(
    scan: &PageScan<'_, R>,
    tasks: &[LocalTask],
) -> Result<Page<T>, ClusterError> {
    let (objects, has_more) = scan.run(tasks.iter().map(|task| &*task.store))?;
    let last = objects.last().filter(|_| has_more);
    Ok(Page {
        next: last.map(|last| last.object_id().to_owned()),
        objects,
        names: BTreeMap::new(),
        limit: None,
        partial: false,
    })
}

/// Sorts the objects by id, and makes a page of the first `limit` of them.
fn first<T: ListItem>(mut objects: Vec<T>, limit: usize) -> Page<T> {
    objects.sort_by(|a, b| a.object_id().cmp(b.object_id()));
    // While a partition moves, two instances can return the same object.
    objects.dedup_by(|a, b| a.object_id() == b.object_id());
    let more = objects.len() > limit;
    objects.truncate(limit);
    let last = objects.last().map(|o| o.object_id().to_owned());
    let ids = objects.iter().map(ListItem::object_id);
    Page {
        names: ids
            .filter_map(|id| idn::unicode_name(id).map(|name| (id.to_owned(), name)))
            .collect(),
        next: last.filter(|_| more),
        objects,
        limit: None,
        partial: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ListItem for &str {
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

    #[test]
    fn a_short_page_ends_the_merged_one() {
        let pages = vec![first(vec!["b", "c"], 1), first(vec!["a", "d"], 3)];
        let page = merge(pages, 3);
        assert_eq!(page.objects, ["a", "b"]);
        assert_eq!(page.next.as_deref(), Some("b"));
    }
}
