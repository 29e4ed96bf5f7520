//! The list for firewalls: the ids of all objects with a verdict, one on each line. The API never answers with a
//! partial list. It also refuses the request during a replay, because firewalls would enforce outdated bans.
//!
//! The stores keep a digest of the ids with each verdict, so the tag of a list is known without reading a row. An instance
//! builds one list at a time, and keeps the last one of each form. No digest covers the ends of the verdicts, so a list with ends
//! is built again when it is a few seconds old. No digest covers fields either, so a request with `field` reads the rows to find its tag.

use std::{
    cmp::Reverse,
    fmt::Write as _,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use axum::body::Bytes;
use common::process::time::now_ms;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use streams::{
    instance::query::LocalTask,
    store::{IdDigest, OBJECT, row_key},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    ObjectError, ObjectResult, ObjectService,
    filter::StateFilter,
    list::VerdictFilter,
    scan::scan_rows,
    scenario::{AnyScenario, KnownVerdict},
};
use crate::{
    budget::{HttpBudget, Reserved},
    cluster::{
        ClusterError,
        gather::{GatherScope, ReadTolerance, gather},
    },
};

/// The path under which instances ask each other for their parts.
pub(crate) const PART_PATH: &str = "/v1/list/part";
/// Maximum number of objects in a list.
const MAX_OBJECTS: u64 = 500_000;
/// Maximum size of a list, in bytes.
const MAX_BYTES: usize = 8 << 20;
/// Estimated memory for each object while a list is built, in bytes.
const OBJECT_BYTES: usize = 64;

/// A list whose ids are the same is used for this time, although ends may have moved.
const ENDS_MAX_AGE: Duration = Duration::from_secs(10);

/// What a list has besides the ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListForm {
    Ids,
    /// A first line with a comment, because some firewalls take an empty answer for an error.
    Comment,
    /// That line, and a comment with the end after each id whose verdict has one.
    Ends,
}

/// Selects the objects of a list.
#[derive(Debug, Clone)]
pub(crate) struct PlainQuery {
    pub(crate) verdicts: VerdictFilter,
    pub(crate) field: StateFilter,
    /// See [`ReadTolerance::stale`].
    pub(crate) stale: Duration,
    pub(crate) form: ListForm,
}

/// What the partitions of one instance have.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListPart {
    digest: IdDigest,
    /// The stored ids, each followed by a line end; empty if only the digest was asked for. None is added after
    /// [`MAX_BYTES`].
    ids: String,
    /// For each id: when its verdict ends, in ms since 1970. Empty unless the ends were asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ends_ms: Vec<Option<i64>>,
    /// Was the parameter `field` applied? Only instances of release 0.10 read this, and they reject a part without it.
    #[serde(default)]
    is_filtered: bool,
}

/// A list that was built.
#[derive(Debug)]
pub(crate) struct BuiltList {
    verdicts: VerdictFilter,
    field: StateFilter,
    /// When the first row was read.
    began: Instant,
    /// Was each partition's owner confirmed then?
    is_current: bool,
    /// The tag that the ids alone have.
    tag_of_ids: String,
    tag: String,
    text: Bytes,
    /// Reserved once for all clients, while one of them is reading.
    memory: Weak<Reserved>,
}

/// The answer to a client.
pub(crate) struct PlainList {
    /// Equal on all instances that have the same rules, without quotes.
    pub(crate) tag: String,
    /// `None` if the client has this list. The memory is in the budget until the text is dropped.
    pub(crate) text: Option<Bytes>,
}

impl ObjectService {
    /// The whole list, unless its tag is one of `known`.
    pub(crate) async fn plain_list(
        &self,
        query: &PlainQuery,
        known: &[String],
        budget: &HttpBudget,
    ) -> ObjectResult<PlainList> {
        let arrived = Instant::now();
        let parts = self.list_parts(&GatherScope::Cluster, query, false).await?;
        let digest: IdDigest = parts.iter().map(|part| part.digest).sum();
        let tag = self.tag(digest, query.form);
        if known.contains(&tag) {
            return Ok(PlainList { tag, text: None });
        }
        if digest.count > MAX_OBJECTS {
            return Err(too_long());
        }
        let mut lists = self.last_lists.lock().await;
        let last = &mut lists[query.form as usize];

        let list = match last
            .take()
            .filter(|list| can_reuse(list, query, &tag, arrived))
        {
            Some(list) => last.insert(list),
            None => {
                let bytes = usize::try_from(digest.count).unwrap_or_default() * OBJECT_BYTES;
                let bytes = if query.form == ListForm::Ends {
                    2 * bytes
                } else {
                    bytes
                };
                let _memory = budget.requests(bytes).reserve(bytes).await;
                last.insert(self.build_list(query).await?)
            }
        };
        if known.contains(&list.tag) {
            return Ok(PlainList {
                tag: list.tag.clone(),
                text: None,
            });
        }
        let memory = list.memory.upgrade().or_else(|| {
            let mut memory = budget.transfers.empty();
            memory.resize(list.text.len()).then(|| Arc::new(memory))
        });
        let memory = memory.ok_or(ObjectError::Overloaded)?;
        list.memory = Arc::downgrade(&memory);
        Ok(PlainList {
            tag: list.tag.clone(),
            text: Some(memory.share(list.text.clone())),
        })
    }

    async fn build_list(&self, query: &PlainQuery) -> ObjectResult<BuiltList> {
        let began = Instant::now();
        let parts = self.list_parts(&GatherScope::Cluster, query, true).await?;
        let text = tokio::task::block_in_place(|| merge(&*self.scenario, &parts, query.form))?;
        let tag_of_ids = self.tag(parts.iter().map(|part| part.digest).sum(), query.form);
        Ok(BuiltList {
            verdicts: query.verdicts.clone(),
            field: query.field.clone(),
            began,
            is_current: query.stale.is_zero(),
            tag: match query.form {
                ListForm::Ends => format!("{tag_of_ids}-{:016x}", xxh3_64(text.as_bytes())),
                _ => tag_of_ids.clone(),
            },
            tag_of_ids,
            text: text.into(),
            memory: Weak::new(),
        })
    }

    /// The parts of all instances in `scope`. Without `with_ids`, they have only their digests.
    pub(crate) async fn list_parts(
        &self,
        scope: &GatherScope,
        query: &PlainQuery,
        with_ids: bool,
    ) -> ObjectResult<Vec<ListPart>> {
        let verdicts = &query.verdicts;
        let stale = query.stale;
        let path =
            form_urlencoded::Serializer::for_suffix(format!("{PART_PATH}?"), PART_PATH.len() + 1)
                .append_pair("verdict", &verdicts.0.join(","))
                .append_pair("stale", &format!("{}ms", stale.as_millis()))
                .append_pair("ids", &with_ids.to_string())
                .append_pair("ends", &(query.form == ListForm::Ends).to_string())
                .extend_pairs(query.field.parameter())
                .finish();
        let tolerance = ReadTolerance {
            stale,
            partial: false,
        };
        let gathered = gather(
            &self.cluster,
            scope,
            &path,
            tolerance,
            |tasks: &[LocalTask]| self.local_part(tasks, query, with_ids, stale),
        )
        .await?;
        Ok(gathered.parts)
    }

    /// The part of a list that the stores of this instance have.
    fn local_part(
        &self,
        tasks: &[LocalTask],
        query: &PlainQuery,
        with_ids: bool,
        stale: Duration,
    ) -> Result<ListPart, ClusterError> {
        self.cluster.lag.check(&self.cluster.query, tasks, stale)?;
        let part = if query.field.is_set() {
            read_filtered(&*self.scenario, tasks, query, with_ids)
        } else if with_ids {
            read_ids(&*self.scenario, tasks, query).map_err(ClusterError::internal)
        } else {
            read_digest(&*self.scenario, tasks, &query.verdicts).map_err(ClusterError::internal)
        };
        // A replay can have begun during the read.
        self.cluster.lag.check(&self.cluster.query, tasks, stale)?;
        part
    }

    /// The rules and the trusted networks are part of the tag, because they say which objects are left out.
    fn tag(&self, digest: IdDigest, form: ListForm) -> String {
        let mut rules = self.scenario.rule_file().unwrap_or_default().to_owned();
        rules.extend(
            self.scenario
                .trusted_networks()
                .iter()
                .map(ToString::to_string),
        );
        format!(
            "{}{}-{:016x}",
            ["l", "c", "e"][form as usize],
            digest.count,
            digest.hashes ^ xxh3_64(rules.as_bytes())
        )
    }
}

/// Does a list that was built earlier answer this request? One that was begun after the request `arrived` is as new as a
/// list of its own.
fn can_reuse(list: &BuiltList, query: &PlainQuery, tag: &str, arrived: Instant) -> bool {
    let is_recent = query.form != ListForm::Ends || list.began.elapsed() < ENDS_MAX_AGE;
    list.verdicts == query.verdicts
        && list.field == query.field
        && (list.tag_of_ids == tag && is_recent || list.is_current && list.began >= arrived)
}

type StoreResult<T> = Result<T, streams::store::StoreError>;

fn read_digest(
    scenario: &dyn AnyScenario,
    tasks: &[LocalTask],
    verdicts: &VerdictFilter,
) -> StoreResult<ListPart> {
    let digests = tasks
        .iter()
        .map(|task| scenario.digest(&task.store, &|verdict| verdicts.has(verdict)));
    Ok(ListPart {
        digest: digests.sum::<StoreResult<_>>()?,
        ..ListPart::default()
    })
}

/// The digest is that of the rows that were read, so it fits the ids even if a commit comes in between.
fn read_ids(
    scenario: &dyn AnyScenario,
    tasks: &[LocalTask],
    query: &PlainQuery,
) -> StoreResult<ListPart> {
    let mut part = ListPart::default();
    let verdicts = &query.verdicts;
    let are_findings = verdicts.0.iter().all(|name| {
        scenario
            .verdict_named(name)
            .is_some_and(KnownVerdict::is_finding)
    });
    for task in tasks {
        let first = part.ids.len();
        if !(are_findings
            && scenario.scan_findings(&task.store, &mut |id, verdict| {
                add_id(&mut part, verdicts, id, verdict);
            })?)
        {
            task.store.scan(&[OBJECT], |key, row| {
                if let Some(verdict) = scenario.verdict(row) {
                    add_id(&mut part, verdicts, &key[1..], verdict);
                }
                true
            })?;
        }
        for id in part.ids[first..]
            .lines()
            .filter(|_| query.form == ListForm::Ends)
        {
            let row = task.store.get(&row_key(OBJECT, id.as_bytes()))?;
            // If the verdict has changed since the scan, it has ended.
            let row = row.filter(|row| {
                scenario
                    .verdict(row)
                    .is_some_and(|verdict| verdicts.has(verdict))
            });
            part.ends_ms
                .push(row.map_or_else(|| Some(now_ms()), |row| scenario.until_ms(&row)));
        }
    }
    Ok(part)
}

/// Like [`read_ids`], for a query with a field. It decodes each object that has one of the verdicts.
fn read_filtered(
    scenario: &dyn AnyScenario,
    tasks: &[LocalTask],
    query: &PlainQuery,
    with_ids: bool,
) -> Result<ListPart, ClusterError> {
    let index = query.verdicts.index(scenario);
    let index = index.map(|index| scenario.index(index));
    let mut part = ListPart {
        is_filtered: true,
        ..ListPart::default()
    };
    for task in tasks {
        let mut added = Ok(());
        scan_rows(&task.store, index, &[OBJECT], |key, row| {
            added = add_if_selected(&mut part, scenario, query, &key[1..], row);
            added.is_ok()
        })
        .map_err(ClusterError::internal)?;
        added.map_err(ClusterError::Internal)?;
    }
    if !with_ids {
        part.ids = String::new();
        part.ends_ms = Vec::new();
    }
    Ok(part)
}

/// The error says why the row is damaged.
fn add_if_selected(
    part: &mut ListPart,
    scenario: &dyn AnyScenario,
    query: &PlainQuery,
    id: &[u8],
    row: &[u8],
) -> Result<(), String> {
    let Some(verdict) = scenario.verdict(row).filter(|one| query.verdicts.has(one)) else {
        return Ok(());
    };
    if query
        .field
        .has_row(scenario, &String::from_utf8_lossy(id), row)?
    {
        let bytes = part.ids.len();
        add_id(part, &query.verdicts, id, verdict);
        if query.form == ListForm::Ends && part.ids.len() > bytes {
            part.ends_ms.push(scenario.until_ms(row));
        }
    }
    Ok(())
}

fn add_id(part: &mut ListPart, verdicts: &VerdictFilter, id: &[u8], verdict: &str) {
    if verdicts.has(verdict) && part.ids.len() <= MAX_BYTES {
        part.digest.add(id);
        // An id with a line break would be two entries.
        if let Some(id) = str::from_utf8(id)
            .ok()
            .filter(|id| !id.contains(is_line_break))
        {
            part.ids.extend([id, "\n"]);
        }
    }
}

/// Could a reader take this character for the end of a line?
fn is_line_break(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Sorts the ids of all parts into one text. Objects that were stored under earlier rules get today's spelling, or are left
/// out if today's rules refuse them.
fn merge(scenario: &dyn AnyScenario, parts: &[ListPart], form: ListForm) -> ObjectResult<String> {
    let bytes = parts.iter().map(|part| part.ids.len()).sum();
    if bytes > MAX_BYTES {
        return Err(too_long());
    }
    // The parts have ends only if the form shows them.
    let entries = parts.iter().flat_map(|part| {
        let ends = part.ends_ms.iter().copied().chain(std::iter::repeat(None));
        part.ids.lines().zip(ends)
    });
    let mut entries: Vec<_> = entries
        .filter(|(id, _)| scenario.check_object(id).is_ok())
        .map(|(id, end_ms)| (scenario.canonical(id), Reverse(end_ms.unwrap_or(i64::MAX))))
        .collect();
    // Each store's ids are sorted already, which this algorithm makes use of.
    entries.sort();
    entries.dedup_by(|later, earlier| later.0 == earlier.0);
    let mut text = String::with_capacity(bytes);
    if form != ListForm::Ids {
        text.extend(["# ", scenario.name(), "\n"]);
    }
    for (id, Reverse(end_ms)) in entries {
        text.push_str(&id);
        if form == ListForm::Ends
            && let Ok(end) = Timestamp::from_millisecond(end_ms.saturating_add(999))
        {
            write!(text, " # until {end:.0}").map_err(ObjectError::internal)?;
        }
        text.push('\n');
    }
    Ok(text)
}

fn too_long() -> ObjectError {
    let why = format!(
        "the list would have more than {MAX_OBJECTS} objects or {} MiB: read /v1/objects in pages",
        MAX_BYTES >> 20
    );
    ObjectError::TooLarge(why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::scenario::site_attack;

    #[test]
    fn parts_become_one_sorted_list_or_an_error() {
        let scenario = site_attack();
        let merged = |ids: [&str; 2]| {
            merge(
                &scenario,
                &ids.map(|ids| ListPart {
                    ids: ids.to_owned(),
                    ..ListPart::default()
                }),
                ListForm::Ids,
            )
        };
        assert_eq!(
            merged(["b.example\nc.example\n", "B.example.\na.example\n"]).unwrap(),
            "a.example\nb.example\nc.example\n"
        );
        assert_eq!(merged(["", ""]).unwrap(), "");
        assert_eq!(
            merged([&"a\n".repeat(MAX_BYTES / 2), "b\n"]),
            Err(too_long())
        );
    }

    #[test]
    fn comments_keep_a_list_from_being_empty_and_have_the_latest_end() {
        let scenario = site_attack();
        assert_eq!(
            merge(&scenario, &[], ListForm::Comment).unwrap(),
            "# site-attack\n"
        );
        let part = |ids: &str, ends_ms| ListPart {
            ids: ids.to_owned(),
            ends_ms,
            ..ListPart::default()
        };
        let parts = [
            part("a\nb\n", vec![Some(1), None]),
            part("A\n", vec![Some(1_001)]),
            part("c\n", Vec::new()),
        ];
        assert_eq!(
            merge(&scenario, &parts, ListForm::Ends).unwrap(),
            "# site-attack\na # until 1970-01-01T00:00:02Z\nb\nc\n"
        );
    }
}
