//! Keeps the meaning of schema ids when the registry loses its schemas.
//!
//! Records and stored reports name their schema by id, and an empty registry gives the same ids out again. So an application
//! *pins* each id to the schema that it first had, stores the pins, and compares them with the registry's answers
//! (`docs/adr/0040-schema-ids-are-pinned.md`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{NOT_AVRO, Registry, RegistryError, has_error_code, status};
use crate::avro::Schema;

/// The namespace of the empty records that take the ids between two pinned ones.
const PLACEHOLDERS: &str = "sharedstate.unused";
/// A property that makes the restored copy of an input differ from each writer's schema. So no writer gets the copy's id,
/// which is a wrong one if another program has registered a schema at the same moment.
const RESTORED_ID: &str = "sharedstate_restored_id";
/// A registry that would need more placeholders mostly belongs to others, and is not refilled.
const MAX_PLACEHOLDERS: usize = 64;
/// A registry is refilled only if no other program has registered a schema for this time.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Maximum number of concurrent requests of a comparison.
const MAX_REQUESTS: usize = 8;

/// The schemas of an application, by id.
pub type PinnedSchemas = BTreeMap<u32, PinnedSchema>;

/// What an id means for an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PinnedSchema {
    /// The subject under which the service has registered it; `None` for the schema of another writer.
    pub subject: Option<String>,
    /// The schema as JSON, with the types that it refers to.
    pub text: String,
}

impl PinnedSchema {
    /// Creates a pin.
    #[must_use]
    pub fn new(subject: Option<String>, text: String) -> Self {
        Self { subject, text }
    }
}

#[derive(Debug, Default)]
pub(super) struct PinState {
    /// The stored and the registered schemas. Those that were only looked up are in the client's cache.
    schemas: PinnedSchemas,
    /// Does the registry lack the highest pinned id? A new schema could then get a pinned one.
    reuses_ids: bool,
}

/// How the registry's answer for an id differs from the pinned schema.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SchemaDrift {
    /// The registry does not know the id.
    Missing,
    /// The id belongs to a schema that no input of the application is written with.
    Replaced,
    /// The id belongs to an input with this name. So a record with this id may have either schema.
    Ambiguous(String),
}

impl Registry {
    /// Reads these ids with these schemas from now on, even if the registry differs. Ids that the client learns later keep
    /// their schemas, too.
    pub fn pin(&self, mut schemas: PinnedSchemas) {
        schemas.retain(|id, pinned| {
            let added = self.remember(*id, &pinned.text);
            added
                .inspect_err(|error| tracing::warn!(%error, "ignored an invalid stored schema"))
                .is_ok()
        });
        *self.pins.lock() = Some(PinState {
            schemas,
            reuses_ids: false,
        });
    }

    /// The pinned ids, in ascending order.
    #[must_use]
    pub fn pinned_ids(&self) -> Vec<u32> {
        let known = self.known.read();
        let real = known.values().filter(|one| namespace(one) != PLACEHOLDERS);
        let mut ids: Vec<_> = real.map(|schema| schema.id).collect();
        ids.sort_unstable();
        ids
    }

    /// The pinned schemas, for storing them. Empty unless [`Self::pin`] was called.
    #[must_use]
    pub fn pinned(&self) -> PinnedSchemas {
        let own = self.pins.lock().as_ref().map(|pins| pins.schemas.clone());
        let Some(mut all) = own else {
            return PinnedSchemas::new();
        };
        for schema in self.pinned_ids().iter().filter_map(|id| self.known(*id)) {
            all.entry(schema.id).or_insert_with(|| PinnedSchema {
                subject: None,
                text: schema.text().to_owned(),
            });
        }
        all
    }

    /// Asks the registry for these pinned ids. Returns those for which its answer differs.
    ///
    /// # Errors
    /// The registry does not answer.
    pub async fn compare(
        &self,
        ids: Vec<u32>,
    ) -> Result<BTreeMap<u32, SchemaDrift>, RegistryError> {
        let highest = self.pinned_ids().pop().filter(|id| ids.contains(id));
        let answers = stream::iter(ids)
            .map(|id| async move { Ok::<_, RegistryError>(Some(id).zip(self.drift(id).await?)) });
        let answers: Vec<_> = answers.buffer_unordered(MAX_REQUESTS).try_collect().await?;
        let drifts: BTreeMap<_, _> = answers.into_iter().flatten().collect();
        if let Some(highest) = highest {
            self.set_reuses_ids(drifts.get(&highest) == Some(&SchemaDrift::Missing));
        }
        Ok(drifts)
    }

    async fn drift(&self, id: u32) -> Result<Option<SchemaDrift>, RegistryError> {
        let (present, is_copy) = match self.fetch(id).await {
            Ok((text, referenced)) => (
                Schema::parse_with(id, &text, &referenced).ok(),
                text.contains(RESTORED_ID),
            ),
            Err(error) if error.error == NOT_AVRO => (None, false),
            // A registry with access rules answers 403 for an unknown id.
            Err(error) if matches!(status(&error), Some(403 | 404)) && has_error_code(&error) => {
                return Ok(Some(SchemaDrift::Missing));
            }
            Err(error) => {
                let why = self.explain(&format!("look up schema {id}"), &error);
                return Err(RegistryError::Unavailable(why));
            }
        };
        let Some(present) = present else {
            return Ok(Some(SchemaDrift::Replaced));
        };
        let known = self.known.read();
        if known.get(&id).is_some_and(|own| own.form == present.form) {
            return Ok(None);
        }
        let is_used = |name: &&str| {
            known
                .values()
                .any(|own| inputs(own).any(|one| one == *name))
        };
        Ok(Some(match inputs(&present).find(is_used) {
            Some(name) if !is_copy => SchemaDrift::Ambiguous(name.to_owned()),
            _ => SchemaDrift::Replaced,
        }))
    }

    async fn lacks(&self, id: u32) -> Result<bool, RegistryError> {
        Ok(self.drift(id).await? == Some(SchemaDrift::Missing))
    }

    fn set_reuses_ids(&self, reuses_ids: bool) {
        if let Some(pins) = self.pins.lock().as_mut() {
            pins.reuses_ids = reuses_ids;
        }
    }

    /// Registers the pinned schemas again whose ids the registry has yet to give out. A registry counts its ids up, so each
    /// schema gets its old id if they are registered in order, with a placeholder for each id that is not pinned.
    ///
    /// # Errors
    /// The registry does not answer or refuses, another program registers schemas, or too many placeholders are needed.
    pub async fn refill(&self) -> Result<(), RegistryError> {
        let _only_one = self.refilling.lock().await;
        let pinned = self.pinned();
        let highest = pinned.keys().last().copied().unwrap_or(0);
        let (mut last, mut placeholders) = (highest, 0);
        while last > 0 && self.lacks(last).await? {
            placeholders += usize::from(!pinned.contains_key(&last));
            if placeholders > MAX_PLACEHOLDERS {
                let why = "it has lost too many schemas of other applications; restore it with its old ids";
                return Err(RegistryError::Refused(why.to_owned()));
            }
            last -= 1;
        }
        if last < highest {
            tokio::time::sleep(QUIET_TIME).await;
        }
        while last < highest {
            let id = last + 1;
            if self.lacks(id).await? {
                last = self.fill(id, pinned.get(&id)).await?;
            }
            if last != id && last < highest {
                let why = "another program is registering schemas";
                return Err(RegistryError::Unavailable(why.to_owned()));
            }
        }
        self.set_reuses_ids(false);
        // Writers that do not register schemas look for them under these subjects.
        for PinnedSchema { subject, text } in pinned.values() {
            if let Some(subject) = subject {
                self.post(subject, text).await?;
            }
        }
        Ok(())
    }

    /// Makes the registry give out its next id, which should be `id`. Returns the id that it gave.
    async fn fill(&self, id: u32, pinned: Option<&PinnedSchema>) -> Result<u32, RegistryError> {
        if let Some(PinnedSchema { subject, text }) = pinned {
            let other = format!("sharedstate.restored-{id}");
            let is_input = self
                .known(id)
                .is_some_and(|own| inputs(&own).next().is_some());
            let given = match restored_copy(id, text).filter(|_| is_input) {
                Some(copy) => self.post(&other, &copy).await?,
                None => self.post(subject.as_ref().unwrap_or(&other), text).await?,
            };
            // With a lower id, another program has registered this schema first.
            if given >= id {
                return Ok(given);
            }
        }
        let text = format!(r#"{{"type":"record","name":"{PLACEHOLDERS}.Id{id}","fields":[]}}"#);
        self.post(&format!("{PLACEHOLDERS}-{id}"), &text).await
    }

    /// Registers a schema, and never changes the meaning of a pinned id.
    pub(super) async fn register_pinned(
        &self,
        subject: String,
        text: &str,
    ) -> Result<Arc<Schema>, RegistryError> {
        let (old_id, reuses_ids) = self.pins.lock().as_ref().map_or((None, false), |pins| {
            let old = pins.schemas.iter().rfind(|(_, one)| one.text == text);
            (old.map(|(id, _)| *id), pins.reuses_ids)
        });
        let old = old_id.and_then(|id| self.known(id));
        match &old {
            Some(old) if reuses_ids => return Ok(Arc::clone(old)),
            None if reuses_ids => self.refill().await?,
            _ => {}
        }
        let id = self.post(&subject, text).await?;
        let schema = match self.known(id) {
            None => self.remember(id, text)?,
            Some(own)
                if Schema::parse_with(id, text, &[]).is_ok_and(|new| new.form == own.form) =>
            {
                own
            }
            Some(own) => {
                return old.ok_or(RegistryError::Refused(format!(
                    "it gives {subject} the id {id}, which this application uses for {}; restore the registry with its old ids",
                    own.name
                )));
            }
        };
        if let Some(pins) = self.pins.lock().as_mut() {
            let pinned = PinnedSchema {
                subject: Some(subject),
                text: text.to_owned(),
            };
            if pins
                .schemas
                .get(&id)
                .is_none_or(|one| one.subject.is_none())
            {
                pins.schemas.insert(id, pinned);
            }
        }
        Ok(schema)
    }
}

/// The schema `text`, with [`RESTORED_ID`] in its first record.
fn restored_copy(id: u32, text: &str) -> Option<String> {
    let mut schema: Value = serde_json::from_str(text).ok()?;
    let record = match &mut schema {
        Value::Array(branches) => branches.iter_mut().find_map(Value::as_object_mut),
        record => record.as_object_mut(),
    };
    record?.insert(RESTORED_ID.to_owned(), id.into());
    Some(schema.to_string())
}

fn namespace(schema: &Schema) -> &str {
    schema.name.rsplit_once('.').unwrap_or_default().0
}

/// The names of the records in `schema` that can be reports or commands. The namespace `sharedstate` has the outputs,
/// such as states, and the reports of rule files.
fn inputs(schema: &Schema) -> impl Iterator<Item = &str> {
    let whole = schema.branches.is_empty().then_some(schema);
    let records = schema.branches.iter().flatten().chain(whole);
    records
        .filter(|record| {
            record.has_field("agent_id")
                || !["sharedstate", PLACEHOLDERS].contains(&namespace(record))
        })
        .map(|record| record.name.as_str())
}
