//! What the offline commands need to know about a program: whether it votes, and how its rows are read from an export file.

use anyhow::{Context as _, Error, Result, bail};
use clap::CommandFactory as _;
use common::{
    avro::{Encoder, Schema, registry::Registry},
    schema::{ObjectState, STATE},
};
use engine::{scenario::Scenario, service::Value};
use voting::{
    processor::{Codecs, view},
    snapshot::{ExportedObject, FileSchemas, ObjectImporter, Vocabulary},
};

use crate::{
    objects::incidents::{rule_set::RuleSet, rules::RuleFlags},
    server::{config::Config, stored_rules},
};

/// A scenario or another service. The type has the flags that decide about its rows. The defaults are for a service that does not
/// vote.
pub(crate) trait StateKind: clap::Args + 'static {
    /// The default application id.
    fn name() -> &'static str;

    /// The command that runs the service. An offline command accepts and ignores its other settings.
    fn service_command() -> clap::Command;

    fn vocabulary() -> Option<Vocabulary> {
        None
    }

    fn report_schema() -> Option<&'static str> {
        None
    }

    fn votes() -> bool {
        Self::report_schema().is_some()
    }

    /// Can this program run with these archived rules?
    fn accepts(_rules: &RuleSet) -> bool {
        false
    }

    /// What is wrong with the flags.
    fn mistakes(&self) -> Vec<String> {
        Vec::new()
    }

    /// `exported` is the vocabulary of the file, and `renamed` has new names for some of its verdicts.
    fn converter(
        &self,
        exported: Option<&Vocabulary>,
        renamed: &[(String, String)],
    ) -> Result<Box<dyn RowConverter>>;
}

/// Turns the lines of an export file into rows. Each method fails for the lines of the other kind of service.
pub(crate) trait RowConverter {
    fn schemas(&self) -> &FileSchemas;

    fn schemas_mut(&mut self) -> &mut FileSchemas;

    fn row(&self, _object: ExportedObject) -> Result<Vec<u8>> {
        bail!("only a scenario has objects with votes")
    }

    /// The state in the row of an object, as of `at_ms`.
    fn state(&self, _id: &str, _row: &[u8], _at_ms: i64) -> Result<Option<ObjectState>> {
        Ok(None)
    }

    /// See [`ObjectImporter::row_with_state`].
    fn row_with_state(&self, _row: Option<&[u8]>, _state: &ObjectState) -> Result<Vec<u8>> {
        bail!("only a scenario has states")
    }

    /// `None` if the rules have no such verdict.
    fn is_alarm(&self, _verdict: &str) -> Option<bool> {
        None
    }

    fn canonical(&self, id: &str) -> String {
        id.to_owned()
    }

    fn check_value(&self, _row: &[u8]) -> Result<()> {
        bail!("a scenario has no values")
    }
}

impl<S: Scenario> StateKind for RuleFlags<S> {
    fn name() -> &'static str {
        S::name()
    }

    fn service_command() -> clap::Command {
        Config::<S>::command()
    }

    fn vocabulary() -> Option<Vocabulary> {
        Some(Vocabulary::of::<S>())
    }

    fn report_schema() -> Option<&'static str> {
        Some(S::report_schema())
    }

    fn accepts(rules: &RuleSet) -> bool {
        Self::archived(rules).is_ok()
    }

    fn mistakes(&self) -> Vec<String> {
        Self::mistakes(self)
    }

    fn converter(
        &self,
        exported: Option<&Vocabulary>,
        renamed: &[(String, String)],
    ) -> Result<Box<dyn RowConverter>> {
        let exported = exported.context("the header has no vocabulary")?;
        // A command has one scenario, until it ends.
        let scenario: &S = Box::leak(Box::new(S::new(self.scenario.clone())));
        let importer = ObjectImporter::new(scenario, exported, renamed)?;
        let registry = Registry::offline();
        let states = Encoder::new(Schema::parse(0, STATE)?.into());
        Ok(Box::new(ObjectConverter {
            scenario,
            importer,
            codecs: Codecs::new(states)?.with_registry(registry.clone()),
            registry,
        }))
    }
}

struct ObjectConverter<S: Scenario> {
    scenario: &'static S,
    importer: ObjectImporter<'static, S>,
    /// These two let a scenario read the reports in a row.
    codecs: Codecs<S>,
    registry: Registry,
}

impl<S: Scenario> RowConverter for ObjectConverter<S> {
    fn schemas(&self) -> &FileSchemas {
        &self.importer.schemas
    }

    fn schemas_mut(&mut self) -> &mut FileSchemas {
        &mut self.importer.schemas
    }

    fn row(&self, object: ExportedObject) -> Result<Vec<u8>> {
        self.importer.row(object)
    }

    fn state(&self, id: &str, row: &[u8], at_ms: i64) -> Result<Option<ObjectState>> {
        if self.scenario.reads_reports() || !self.scenario.report_fields().is_empty() {
            self.importer.schemas.add_to(&self.registry)?;
        }
        view::state(self.scenario, &self.codecs, id, row, at_ms).map_err(Error::msg)
    }

    fn row_with_state(&self, row: Option<&[u8]>, state: &ObjectState) -> Result<Vec<u8>> {
        self.importer.row_with_state(row, state)
    }

    fn is_alarm(&self, verdict: &str) -> Option<bool> {
        stored_rules::is_alarm::<S>(verdict)
    }

    fn canonical(&self, id: &str) -> String {
        S::canonical(id).into_owned()
    }
}

/// Checks the values of a service that does not vote. They are imported unchanged.
pub(crate) struct ValueConverter {
    schemas: FileSchemas,
    check: fn(&[u8]) -> Result<()>,
}

impl ValueConverter {
    pub(crate) fn of<V: Value>() -> Self {
        Self {
            schemas: FileSchemas::default(),
            check: |row| V::decode(row).map(drop).map_err(Error::msg),
        }
    }
}

impl RowConverter for ValueConverter {
    fn schemas(&self) -> &FileSchemas {
        &self.schemas
    }

    fn schemas_mut(&mut self) -> &mut FileSchemas {
        &mut self.schemas
    }

    fn check_value(&self, row: &[u8]) -> Result<()> {
        (self.check)(row)
    }
}
