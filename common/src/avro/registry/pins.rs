//! Keeps the meaning of schema ids when the registry loses its schemas.
//!
//! Records and stored reports name their schema by id, and an empty registry gives the same ids out again. So an application
//! *pins* each id to the schema that it first had, stores the pins, and compares them with the registry's answers
//! (`docs/adr/0040-schema-ids-are-pinned.md`). Pins are only for reading: the registry decides the ids of new records.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};

use super::{NOT_AVRO, Registry, RegistryError, has_error_code, status};
use crate::avro::Schema;

/// The namespace of the empty records that take the ids between two pinned ones.
pub(super) const PLACEHOLDERS: &str = "sharedstate.unused";
/// A property that makes the restored copy of an input differ from each writer's schema. So no writer gets the copy's id,
/// which is a wrong one if another program has registered a schema at the same moment.
pub(super) const RESTORED_ID: &str = "sharedstate_restored_id";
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
    pub(super) schemas: PinnedSchemas,
    /// See [`Registry::drifts`].
    drifts: BTreeMap<u32, SchemaDrift>,
    /// See [`Registry::needs_refill`].
    pub(super) needs_refill: bool,
    written: Vec<WrittenSchema>,
}

/// A schema that this process has registered, and so may write records with.
#[derive(Debug, Clone)]
struct WrittenSchema {
    subject: String,
    text: String,
    /// Its encoders share this.
    schema: Arc<Schema>,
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
            ..PinState::default()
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
        let answers = stream::iter(ids.clone())
            .map(|id| async move { Ok::<_, RegistryError>(Some(id).zip(self.drift(id).await?)) });
        let answers: Vec<_> = answers.buffer_unordered(MAX_REQUESTS).try_collect().await?;
        let drifts: BTreeMap<_, _> = answers.into_iter().flatten().collect();
        let highest = self.pinned_ids().pop();
        if let Some(pins) = self.pins.lock().as_mut() {
            pins.add_comparison(&ids, &drifts, highest);
        }
        Ok(drifts)
    }

    pub(super) async fn drift(&self, id: u32) -> Result<Option<SchemaDrift>, RegistryError> {
        let (present, is_copy) = match self.fetch(id).await {
            Ok((text, referenced)) => (
                Schema::parse_with(id, &text, &referenced).ok(),
                text.contains(RESTORED_ID),
            ),
            Err(error) if error.error.starts_with(NOT_AVRO) => (None, false),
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
        if let Some(own) = self.known(id).filter(|own| present.is_original_of(own)) {
            if own.units != present.units {
                self.restore_logical_types(present);
            }
            return Ok(None);
        }
        let known = self.known.read();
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

    /// Checks that the registry can be read.
    ///
    /// # Errors
    /// The registry does not answer, or refuses this user.
    pub async fn check_answers(&self) -> Result<(), RegistryError> {
        self.drift(1).await.map(drop)
    }

    /// The ids whose last comparison has shown a difference.
    #[must_use]
    pub fn drifts(&self) -> BTreeMap<u32, SchemaDrift> {
        let pins = self.pins.lock();
        pins.as_ref()
            .map(|pins| pins.drifts.clone())
            .unwrap_or_default()
    }

    /// Registers a schema, and never changes the meaning of a pinned id.
    pub(super) async fn register_pinned(
        &self,
        subject: String,
        text: &str,
    ) -> Result<Arc<Schema>, RegistryError> {
        let schema = match self.pinned_with(text) {
            Some(old) if self.needs_refill() => old,
            old => {
                self.refill_if_needed().await?;
                self.register_beside(old, &subject, text).await?
            }
        };
        if let Some(pins) = self.pins.lock().as_mut() {
            pins.add_written(subject, text, &schema);
        }
        Ok(schema)
    }

    /// The pinned schema with this text and the highest id.
    fn pinned_with(&self, text: &str) -> Option<Arc<Schema>> {
        let pins = self.pins.lock();
        let mut all = pins.as_ref()?.schemas.iter();
        let (id, _) = all.rfind(|(_, one)| one.text == text)?;
        self.known(*id)
    }

    /// Registers a schema. Returns `old` if the registry gives it an id that is pinned to another schema.
    async fn register_beside(
        &self,
        old: Option<Arc<Schema>>,
        subject: &str,
        text: &str,
    ) -> Result<Arc<Schema>, RegistryError> {
        let id = self.post(subject, text).await?;
        let Some(own) = self.known(id) else {
            return self.remember(id, text);
        };
        if Schema::parse_with(id, text, &[]).is_ok_and(|new| new.is_original_of(&own)) {
            if let Some(pins) = self.pins.lock().as_mut() {
                pins.drifts.remove(&id);
            }
            return Ok(own);
        }
        old.ok_or(RegistryError::Refused(format!(
            "it gives {subject} the id {id}, which this application uses for {}; restore the registry with its old ids",
            own.name
        )))
    }

    /// Registers each schema again whose id this process writes, and the registry has lost. Its encoders then write the new id.
    /// Does nothing while a [refill](Self::refill) may bring the old ids back.
    ///
    /// # Errors
    /// The registry does not answer, or refuses a schema.
    pub async fn renew_ids(&self) -> Result<(), RegistryError> {
        let lost = self.pins.lock().as_ref().map(PinState::lost_written);
        for written in lost.unwrap_or_default() {
            let renewed = self.register_pinned(written.subject, &written.text).await?;
            written.schema.set_written_id(renewed.id);
        }
        Ok(())
    }

    /// The ids that the registry has lost, while this process writes records of the same name with ids that it knows.
    #[must_use]
    pub fn superseded_ids(&self) -> Vec<u32> {
        let pins = self.pins.lock();
        let Some(pins) = pins.as_ref() else {
            return Vec::new();
        };
        let lost = pins.drifts.keys().filter_map(|id| self.known(*id));
        lost.filter(|schema| pins.writes_with_known_ids(&schema.name))
            .map(|schema| schema.id)
            .collect()
    }
}

impl PinState {
    /// Takes the `drifts` that a comparison of these `ids` has found. `highest` is the highest pinned id.
    fn add_comparison(
        &mut self,
        ids: &[u32],
        drifts: &BTreeMap<u32, SchemaDrift>,
        highest: Option<u32>,
    ) {
        let has_new_loss = drifts
            .keys()
            .any(|id| is_missing(drifts, *id) && !is_missing(&self.drifts, *id));
        self.drifts.retain(|id, _| !ids.contains(id));
        self.drifts.extend(drifts.clone());
        let lacks_highest = highest.is_some_and(|id| is_missing(&self.drifts, id));
        self.needs_refill = lacks_highest && (self.needs_refill || has_new_loss);
    }

    fn add_written(&mut self, subject: String, text: &str, schema: &Arc<Schema>) {
        let id = schema.id;
        if self.written.iter().all(|one| one.schema.id != id) {
            self.written.push(WrittenSchema {
                subject: subject.clone(),
                text: text.to_owned(),
                schema: Arc::clone(schema),
            });
        }
        let pinned = self.schemas.get(&id);
        if pinned.is_none_or(|one| one.subject.is_none()) {
            let pinned = PinnedSchema::new(Some(subject), text.to_owned());
            self.schemas.insert(id, pinned);
        }
    }

    fn has_lost_id(&self, written: &WrittenSchema) -> bool {
        self.drifts.contains_key(&written.schema.written_id())
    }

    /// The schemas that need another id.
    fn lost_written(&self) -> Vec<WrittenSchema> {
        if self.needs_refill {
            return Vec::new();
        }
        let lost = self.written.iter().filter(|one| self.has_lost_id(one));
        lost.cloned().collect()
    }

    /// Does this process write records with this name, and only with ids that the registry knows?
    fn writes_with_known_ids(&self, name: &str) -> bool {
        let mut all = self.written.iter().filter(|one| one.schema.name == name);
        all.clone().next().is_some() && all.all(|one| !self.has_lost_id(one))
    }
}

fn is_missing(drifts: &BTreeMap<u32, SchemaDrift>, id: u32) -> bool {
    drifts.get(&id) == Some(&SchemaDrift::Missing)
}

fn namespace(schema: &Schema) -> &str {
    schema.name.rsplit_once('.').unwrap_or_default().0
}

/// The names of the records in `schema` that can be reports or commands. The namespace `sharedstate` has the outputs,
/// such as states, and the reports of rule files.
pub(super) fn inputs(schema: &Schema) -> impl Iterator<Item = &str> {
    let whole = schema.branches.is_empty().then_some(schema);
    let records = schema.branches.iter().flatten().chain(whole);
    records
        .filter(|record| {
            record.has_field("agent_id")
                || !["sharedstate", PLACEHOLDERS].contains(&namespace(record))
        })
        .map(|record| record.name.as_str())
}
