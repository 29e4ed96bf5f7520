//! Sets silences for patterns, and lists silences and overrides.

use std::{collections::BTreeMap, time::Instant};

use common::{
    process::time::now_ms,
    schema::{
        Override, SetPatternSilence, Silence,
        pattern::{likely_mistake, without_query},
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use streams::instance::query::LocalTask;
use voting::{
    agents::silences_in,
    object::{StoredObject, has_silence, is_overridden},
    silences::{PatternSilence, PatternSilences},
};

use super::{
    ObjectError, ObjectResult, ObjectService,
    list::{ListItem, ListQuery, Page, collect},
    scenario::AnyScenario,
};
use crate::cluster::{
    ClusterError,
    gather::{GatherScope, ReadTolerance, gather},
};

/// Path at which an instance answers with the silences of its partitions.
pub(crate) const SILENCES_PATH: &str = "/v1/internal/silences";

/// A silence for patterns, as several partitions have it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ListedSilence {
    #[serde(flatten)]
    pub(crate) silence: PatternSilence,
    /// Does a partition lack the silence, or have an older form of it?
    incomplete: bool,
}

/// An object with a silence of its own.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SilencedObject {
    object_id: String,
    silence: Silence,
}

impl ListItem for SilencedObject {
    const PATH: &str = "/v1/silences";

    fn object_id(&self) -> &str {
        &self.object_id
    }
}

/// An object whose verdict an operator has set.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OverriddenObject {
    object_id: String,
    #[serde(rename = "override")]
    override_: Override,
}

impl ListItem for OverriddenObject {
    const PATH: &str = "/v1/overrides";

    fn object_id(&self) -> &str {
        &self.object_id
    }
}

impl ObjectService {
    /// Writes the command to each partition. Returns whether all have applied it by the `deadline`, and a warning for the client.
    pub(crate) async fn set_pattern_silence(
        &self,
        mut command: SetPatternSilence,
        deadline: Option<Instant>,
    ) -> ObjectResult<(bool, Option<String>)> {
        for pattern in &command.objects {
            // The name of a real object can look like a regular expression: `Shop (EU)`.
            if let Some(why) = likely_mistake(pattern.trim())
                && (pattern.trim().is_empty()
                    || self.current_state(pattern.trim()).await?.is_none())
            {
                return Err(ObjectError::Invalid(format!("objects: {pattern:?} {why}")));
            }
        }
        for pattern in &mut command.objects {
            *pattern = without_query(pattern).into_owned();
        }
        let is_end = command.objects.is_empty();
        // A partition without an owner must not keep all other partitions silenced.
        let tolerance = ReadTolerance {
            partial: is_end,
            ..ReadTolerance::default()
        };
        // Each partition checks this, too. But without `deadline`, the client would not learn of their refusal.
        let present = self
            .pattern_silences(&GatherScope::Cluster, tolerance)
            .await?;
        let is_unknown = is_end && present.iter().all(|one| one.silence.id != command.id);
        let warning = is_unknown.then(|| format!("no silence has the id {:?}", command.id));
        let mut present = PatternSilences::from_iter(present.into_iter().map(|one| one.silence));
        present
            .apply(&command)
            .map_err(|why| ObjectError::Invalid(why.to_string()))?;
        Ok((
            self.execute_on_all_partitions(deadline, |key| SetPatternSilence {
                key,
                ..command.clone()
            })
            .await?,
            warning,
        ))
    }

    /// The silences for patterns that are in force or planned, sorted by id.
    pub(crate) async fn pattern_silences(
        &self,
        scope: &GatherScope,
        tolerance: ReadTolerance,
    ) -> ObjectResult<Vec<ListedSilence>> {
        let now_ms = now_ms();
        let path = format!("{SILENCES_PATH}?stale={}ms", tolerance.stale.as_millis());
        Ok(merged(
            gather(
                &self.cluster,
                scope,
                &path,
                tolerance,
                |tasks: &[LocalTask]| {
                    tasks
                        .iter()
                        .map(|task| silences_of(task, now_ms))
                        .collect::<Result<_, _>>()
                        .map(merged)
                },
            )
            .await?
            .parts,
        ))
    }

    /// A page of the objects with a silence of their own, including those without a state.
    pub(crate) async fn silenced(&self, query: &ListQuery) -> ObjectResult<Page<SilencedObject>> {
        collect(&self.cluster, query, Some(has_silence), read_silenced).await
    }

    /// A page of the objects with an override.
    pub(crate) async fn overridden(
        &self,
        query: &ListQuery,
    ) -> ObjectResult<Page<OverriddenObject>> {
        collect(&self.cluster, query, Some(is_overridden), |id, row| {
            read_overridden(&*self.scenario, id, row)
        })
        .await
    }
}

fn read_overridden(
    scenario: &dyn AnyScenario,
    id: &str,
    row: &[u8],
) -> Result<Option<OverriddenObject>, String> {
    let set = scenario.state(id, row)?.and_then(|state| state.override_);
    Ok(set.map(|override_| OverriddenObject {
        object_id: id.to_owned(),
        override_,
    }))
}

fn read_silenced(id: &str, row: &[u8]) -> Result<Option<SilencedObject>, String> {
    let silence = StoredObject::decode(row)?.silence;
    Ok(silence.map(|silence| SilencedObject {
        object_id: id.to_owned(),
        silence,
    }))
}

/// The silences for patterns in one partition that have not ended.
fn silences_of(task: &LocalTask, now_ms: i64) -> Result<Vec<ListedSilence>, ClusterError> {
    let all = silences_in(&task.store).map_err(ClusterError::internal)?;
    let current = all.iter().filter(|one| one.expires_at_ms > now_ms).cloned();
    Ok(current
        .map(|silence| ListedSilence {
            silence,
            incomplete: false,
        })
        .collect())
}

/// Makes one list from those of partitions or instances. The newest form of each silence counts.
fn merged(lists: Vec<Vec<ListedSilence>>) -> Vec<ListedSilence> {
    let count = lists.len();
    let mut by_id = BTreeMap::<_, Vec<_>>::new();
    for one in lists.into_iter().flatten() {
        by_id.entry(one.silence.id.clone()).or_default().push(one);
    }
    by_id
        .into_values()
        .filter_map(|forms| newest_form(&forms, count))
        .collect()
}

/// The newest form of one silence. It is incomplete unless all `count` lists have this form.
fn newest_form(forms: &[ListedSilence], count: usize) -> Option<ListedSilence> {
    let mut newest = forms
        .iter()
        .max_by_key(|one| one.silence.set_at_ms)?
        .clone();
    newest.incomplete |= forms.iter().filter(|one| **one == newest).count() < count;
    Some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_is_incomplete_unless_all_partitions_have_its_newest_form() {
        let listed = |set_at_ms, incomplete| {
            let silence = PatternSilence {
                id: "a".into(),
                objects: vec!["*".into()],
                operator: None,
                note: None,
                set_at_ms,
                starts_at_ms: 0,
                expires_at_ms: 9,
            };
            vec![ListedSilence {
                silence,
                incomplete,
            }]
        };
        for (other, expected) in [
            (listed(1, false), listed(1, false)),
            (listed(1, true), listed(1, true)),
            (listed(2, false), listed(2, true)),
            (Vec::new(), listed(1, true)),
        ] {
            assert_eq!(merged(vec![other, listed(1, false)]), expected);
        }
    }
}
