//! The list for firewalls: the ids of all objects with a verdict, one on each line. It is whole, or there is none.
//! There is none during a replay either, because firewalls would enforce the past.
//!
//! The stores keep a digest of the ids with each verdict, so the tag of a list is known without reading a row. An instance
//! builds one list at a time, and keeps the last one.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use axum::body::Bytes;
use common::schema::Verdict as _;
use engine::{
    runtime::{
        instance::query::LocalTask,
        store::{IdDigest, OBJECT},
    },
    scenario::general::Scenario,
    voting::{object::EXCLUSIONS_LAYOUT, processor::view},
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{ObjectError, ObjectResult, ObjectService, list::VerdictFilter};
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

/// Selects the objects of a list.
#[derive(Debug, Clone)]
pub(crate) struct PlainQuery {
    pub(crate) verdicts: VerdictFilter,
    /// See [`ReadTolerance::stale`].
    pub(crate) stale: Duration,
}

/// What the partitions of one instance have.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ListPart {
    digest: IdDigest,
    /// The stored ids, each followed by a line end; empty if only the digest was asked for. None is added after
    /// [`MAX_BYTES`].
    ids: String,
}

/// A list that was built.
#[derive(Debug)]
pub(crate) struct BuiltList {
    verdicts: VerdictFilter,
    /// When the first row was read.
    began: Instant,
    /// Was each partition's owner confirmed then?
    is_current: bool,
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

impl<S: Scenario> ObjectService<S> {
    /// The whole list, unless its tag is one of `known`.
    pub(crate) async fn plain_list(
        &self,
        query: &PlainQuery,
        known: &[String],
        budget: &HttpBudget,
    ) -> ObjectResult<PlainList> {
        if self.cluster.query.object_layout() < EXCLUSIONS_LAYOUT {
            return Err(ObjectError::EarlierRelease);
        }
        let arrived = Instant::now();
        let parts = self.list_parts(&GatherScope::Cluster, query, false).await?;
        let digest: IdDigest = parts.iter().map(|part| part.digest).sum();
        let tag = self.tag(digest);
        if known.contains(&tag) {
            return Ok(PlainList { tag, text: None });
        }
        if digest.count > MAX_OBJECTS {
            return Err(too_long());
        }
        let mut last = self.last_list.lock().await;
        // A list that was begun while this request waited is as new as one of its own.
        let fits = |list: &BuiltList| {
            list.verdicts == query.verdicts
                && (list.tag == tag || list.is_current && list.began >= arrived)
        };
        let list = match last.take().filter(fits) {
            Some(list) => last.insert(list),
            None => {
                let bytes = usize::try_from(digest.count).unwrap_or_default() * OBJECT_BYTES;
                let _memory = budget.requests(bytes).reserve(bytes).await;
                last.insert(self.build_list(query).await?)
            }
        };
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
        let text = tokio::task::block_in_place(|| merge(&*self.encoder.scenario, &parts))?;
        Ok(BuiltList {
            verdicts: query.verdicts.clone(),
            began,
            is_current: query.stale.is_zero(),
            tag: self.tag(parts.iter().map(|part| part.digest).sum()),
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
        let (verdicts, stale) = (&query.verdicts, query.stale);
        let path =
            form_urlencoded::Serializer::for_suffix(format!("{PART_PATH}?"), PART_PATH.len() + 1)
                .append_pair("verdict", &verdicts.0.join(","))
                .append_pair("stale", &format!("{}ms", stale.as_millis()))
                .append_pair("ids", &with_ids.to_string())
                .finish();
        let read = |tasks: &[LocalTask]| {
            let check_lag = || self.cluster.lag.check(&self.cluster.query, tasks, stale);
            check_lag()?;
            let part = if with_ids {
                read_ids::<S>(tasks, verdicts)
            } else {
                read_digest::<S>(tasks, verdicts)
            };
            // A replay can have begun during the read.
            check_lag()?;
            part.map_err(ClusterError::internal)
        };
        let tolerance = ReadTolerance {
            stale,
            partial: false,
        };
        Ok(gather(&self.cluster, scope, &path, tolerance, read)
            .await?
            .parts)
    }

    /// The rules are part of the tag, because they say which objects are left out.
    fn tag(&self, digest: IdDigest) -> String {
        let rules = self.encoder.scenario.rule_file().unwrap_or_default();
        format!(
            "l{}-{:016x}",
            digest.count,
            digest.hashes ^ xxh3_64(rules.as_bytes())
        )
    }
}

type StoreResult<T> = Result<T, engine::runtime::store::StoreError>;

fn read_digest<S: Scenario>(
    tasks: &[LocalTask],
    verdicts: &VerdictFilter,
) -> StoreResult<ListPart> {
    let digests = tasks
        .iter()
        .map(|task| view::digest::<S>(&task.store, |verdict| verdicts.has(verdict)));
    Ok(ListPart {
        digest: digests.sum::<StoreResult<_>>()?,
        ids: String::new(),
    })
}

/// The digest is that of the rows that were read, so it fits the ids even if a commit comes in between.
fn read_ids<S: Scenario>(tasks: &[LocalTask], verdicts: &VerdictFilter) -> StoreResult<ListPart> {
    let mut part = ListPart::default();
    let mut visit = |id: &[u8], verdict: &str| {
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
    };
    let are_findings =
        (verdicts.0.iter()).all(|name| S::Verdict::named(name).is_some_and(view::is_finding));
    for task in tasks {
        if !(are_findings && view::scan_findings::<S>(&task.store, &mut visit)?) {
            task.store.scan(&[OBJECT], |key, row| {
                if let Some(verdict) = view::verdict::<S>(row) {
                    visit(&key[1..], verdict);
                }
                true
            })?;
        }
    }
    Ok(part)
}

/// Could a reader take this character for the end of a line?
fn is_line_break(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}')
}

/// Sorts the ids of all parts into one text. Objects that were stored under earlier rules get today's spelling, or are left
/// out if today's rules refuse them.
fn merge<S: Scenario>(scenario: &S, parts: &[ListPart]) -> ObjectResult<String> {
    let bytes = parts.iter().map(|part| part.ids.len()).sum();
    if bytes > MAX_BYTES {
        return Err(too_long());
    }
    let ids = parts.iter().flat_map(|part| part.ids.lines());
    let mut ids: Vec<_> = ids
        .filter(|id| scenario.check_object(id).is_ok())
        .map(S::canonical)
        .collect();
    // Each store's ids are sorted already, which this algorithm makes use of.
    ids.sort();
    ids.dedup();
    let mut text = String::with_capacity(bytes);
    text.extend(ids.iter().flat_map(|id| [id, "\n"]));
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
    use site_attack::SiteAttack;

    use super::*;

    #[test]
    fn parts_become_one_sorted_list_or_an_error() {
        let scenario = SiteAttack::new(engine::scenario::majority::Rules::default());
        let merged = |ids: [&str; 2]| {
            merge(
                &scenario,
                &ids.map(|ids| ListPart {
                    ids: ids.to_owned(),
                    ..ListPart::default()
                }),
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
}
