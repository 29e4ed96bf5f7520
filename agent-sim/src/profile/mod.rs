//! Profiles: what the reports of a scenario contain.
//!
//! The simulation always plays the same story: agents watch objects, and see attacks in waves. A profile translates what
//! an agent sees into a report of the scenario. The settings of a profile follow from the schema of reports, and a file
//! can replace them.

use std::{mem, path::PathBuf, sync::Arc};

use anyhow::{Context as _, anyhow};
use common::process::text;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    generator::Observation,
    record::Record,
    schema::{Field, Kind, Schema},
};
use behaviour::{Behaviour, Dice};

mod behaviour;
mod settings;

pub use settings::Settings;

/// The files that describe the reports of a scenario.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Scenario")]
// clap names a group after its struct, so all structs with the name `Args` would be the same group.
#[group(skip)]
pub struct Args {
    /// File with the Avro schema of the reports. Default: the schema that the registry has for the application
    #[arg(long, value_name = "FILE")]
    pub schema: Option<PathBuf>,
    /// TOML file that says what the fields of a report contain. Default: values are generated from the fields' names and types
    #[arg(long, value_name = "FILE")]
    pub profile: Option<PathBuf>,
}

/// The content of the files in [`Args`].
#[derive(Debug, Clone, Default)]
pub struct Files {
    /// The Avro schema of reports, if the user gave one.
    pub schema: Option<String>,
    /// The settings of the profile; empty if the user gave none.
    pub settings: Settings,
    /// Where the settings come from.
    path: Option<PathBuf>,
    /// Do the reports come from a recording? Then the profile need not say what all fields contain.
    pub is_recorded: bool,
}

impl Args {
    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read, the schema is not an Avro schema, or the profile is not TOML.
    pub fn read(&self) -> anyhow::Result<Files> {
        let mut files = Files {
            path: self.profile.clone(),
            ..Files::default()
        };
        if let Some(path) = &self.schema {
            let named = || format!("schema {}", path.display());
            let text = text::read(path).with_context(named)?;
            Schema::parse(&text, &[]).with_context(named)?;
            files.schema = Some(text);
        }
        if let Some(path) = &self.profile {
            let named = || format!("profile {}", path.display());
            let text = text::read(path).with_context(named)?;
            files.settings = toml::from_str(&text).with_context(named)?;
        }
        Ok(files)
    }
}

impl Files {
    /// Creates the profile for reports with this schema.
    ///
    /// # Errors
    /// Lists all mistakes of the profile.
    pub fn profile(&self, schema: Schema) -> anyhow::Result<Arc<Profile>> {
        let record = schema.name.clone();
        let mut settings = self.settings.clone();
        if self.is_recorded {
            settings.complete(&schema);
            settings.fill_others(&schema);
        }
        let profile = Profile::new(schema, settings);
        profile.map(Arc::new).map_err(|errors| {
            let what = match &self.path {
                Some(path) => format!("profile {} does not fit {record}", path.display()),
                None => format!("{record} needs a profile; --print-profile prints the rest of it"),
            };
            anyhow!("{what}:\n  - {}", errors.join("\n  - "))
        })
    }
}

/// A field that the simulation fills by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Object,
    Agent,
    Time,
    Sequence,
    /// The kind of an attack; null without one.
    AttackKind,
    /// The requests per second.
    Rate,
}

impl Role {
    const ALL: [Self; 6] = [
        Self::Object,
        Self::Agent,
        Self::Time,
        Self::Sequence,
        Self::AttackKind,
        Self::Rate,
    ];
    /// The state service needs these from each report.
    const REQUIRED: [Self; 3] = [Self::Object, Self::Agent, Self::Time];

    /// The name of this role in a profile.
    fn key(self) -> &'static str {
        match self {
            Self::Object => "object",
            Self::Agent => "agent",
            Self::Time => "time",
            Self::Sequence => "sequence",
            Self::AttackKind => "attack-kind",
            Self::Rate => "rate",
        }
    }

    /// The field that has this role if the profile names no other.
    fn usual_field(self) -> &'static str {
        match self {
            Self::Object => "object_id",
            Self::Agent => "agent_id",
            Self::Time => "observed_at_ms",
            Self::Sequence => "sequence",
            Self::AttackKind => "attack_kind",
            Self::Rate => "requests_per_second",
        }
    }

    fn fits(self, field: &Field) -> bool {
        match self {
            Self::Object | Self::Agent => field.kind == Kind::Text,
            Self::Time | Self::Sequence => field.kind == Kind::Long,
            Self::AttackKind => field.kind == Kind::Text && field.nullable,
            Self::Rate => matches!(field.kind, Kind::Float | Kind::Double),
        }
    }

    /// The names of all fields that can have this role, for messages.
    fn candidates(self, schema: &Schema) -> String {
        let fields = schema.fields.iter().filter(|field| self.fits(field));
        let names: Vec<&str> = fields.map(|field| &*field.name).collect();
        if names.is_empty() {
            "a field of the right type, and there is none".to_owned()
        } else {
            names.join(" or ")
        }
    }

    /// Finds the role and its field for a setting of a profile.
    fn parse(key: &str, value: &Value, schema: &Schema) -> Result<(Self, usize), String> {
        let Some(role) = Self::ALL.into_iter().find(|role| role.key() == key) else {
            let keys = Self::ALL.map(Self::key).join(", ");
            return Err(format!("unknown setting; use {keys} or [fields]"));
        };
        let place = value.as_str().and_then(|name| schema.position(name));
        let place = place.filter(|place| role.fits(&schema.fields[*place]));
        let place = place
            .ok_or_else(|| format!("is {value}, but must name {}", role.candidates(schema)))?;
        Ok((role, place))
    }
}

/// What a field contains.
#[derive(Debug, Clone, PartialEq)]
enum Filler {
    Role(Role),
    Value { calm: Behaviour, wave: Behaviour },
}

impl Filler {
    /// Parses the setting of a field. Returns all mistakes.
    fn parse(field: &Field, value: &Value) -> Result<Self, Vec<String>> {
        let (calm, wave) = match (value.get("calm"), value.get("wave")) {
            (None, None) => {
                let always = Behaviour::parse(field, value).map_err(|why| vec![why])?;
                return Ok(Self::Value {
                    calm: always.clone(),
                    wave: always,
                });
            }
            (Some(calm), Some(wave)) if value.as_object().is_some_and(|all| all.len() == 2) => {
                (calm, wave)
            }
            _ => {
                return Err(vec![
                    "write both `calm` and `wave`, and nothing else".to_owned(),
                ]);
            }
        };
        match (Behaviour::parse(field, calm), Behaviour::parse(field, wave)) {
            (Ok(calm), Ok(wave)) => Ok(Self::Value { calm, wave }),
            (calm, wave) => {
                let named = [("calm", calm.err()), ("wave", wave.err())].into_iter();
                Err(named
                    .filter_map(|(name, why)| Some(format!("{name}: {}", why?)))
                    .collect())
            }
        }
    }
}

/// Translates what simulated agents see into reports of a scenario.
#[derive(Debug, PartialEq)]
pub struct Profile {
    /// The schema of the reports.
    pub schema: Schema,
    /// The settings that this profile was made from, with those that were derived.
    pub settings: Settings,
    /// For each field of the schema, what it contains.
    fillers: Vec<Filler>,
    /// Place of the field with the object id.
    pub(crate) object: usize,
    /// Place of the field with the time of observation.
    pub(crate) time: usize,
    /// Place of the field with the agent's id.
    pub(crate) agent: usize,
    /// Do the reports have sequence numbers?
    pub(crate) has_sequence: bool,
}

impl Profile {
    /// Creates a profile from its settings. Settings that are missing are derived from the schema.
    ///
    /// # Errors
    /// Returns one sentence for each mistake. It begins with the name of the setting, and says what would be right.
    pub fn new(schema: Schema, mut settings: Settings) -> Result<Self, Vec<String>> {
        settings.complete(&schema);
        let mut errors = Vec::new();
        let mut fillers: Vec<Option<Filler>> = vec![None; schema.fields.len()];
        for (key, value) in &settings.roles {
            match Role::parse(key, value, &schema) {
                Ok((_, place)) if fillers[place].is_some() => {
                    errors.push(format!("{key}: {value} is named twice"));
                }
                Ok((role, place)) => fillers[place] = Some(Filler::Role(role)),
                Err(why) => errors.push(format!("{key}: {why}")),
            }
        }
        for (name, value) in &settings.fields {
            let Some(place) = schema.position(name) else {
                let names = schema.names();
                errors.push(format!("{name}: unknown field; a report has {names}"));
                continue;
            };
            if let Some(Filler::Role(role)) = fillers[place] {
                let role = role.key();
                errors.push(format!(
                    "{name}: remove it from [fields], or remove `{role}`"
                ));
                continue;
            }
            match Filler::parse(&schema.fields[place], value) {
                Ok(filler) => fillers[place] = Some(filler),
                Err(all) => errors.extend(all.iter().map(|why| format!("{name}: {why}"))),
            }
        }
        for role in Role::REQUIRED {
            if !settings.roles.contains_key(role.key()) {
                let fields = role.candidates(&schema);
                errors.push(format!("{}: must name {fields}", role.key()));
            }
        }
        for field in schema
            .fields
            .iter()
            .filter(|field| !settings.mentions(field))
        {
            errors.push(format!(
                "{}: write a value in [fields]; it must be {field}",
                field.name
            ));
        }
        let place = |role| {
            fillers
                .iter()
                .position(|filler| *filler == Some(Filler::Role(role)))
        };
        let places = place(Role::Object).zip(place(Role::Time));
        let places = places.zip(place(Role::Agent));
        let has_sequence = place(Role::Sequence).is_some();
        let fillers: Option<Vec<Filler>> = fillers.into_iter().collect();
        match (places, fillers) {
            (Some(((object, time), agent)), Some(fillers)) if errors.is_empty() => Ok(Self {
                schema,
                settings,
                fillers,
                object,
                time,
                agent,
                has_sequence,
            }),
            _ => Err(errors),
        }
    }

    /// Translates what an agent sees into a report of the scenario. `first_sequence` is the sequence number of the
    /// agent's first report. The random values depend only on `seed`, the agent, the object, and the number of reports
    /// that the agent has made before.
    #[must_use]
    pub fn record(
        self: &Arc<Self>,
        mut seen: Observation,
        seed: u64,
        first_sequence: i64,
    ) -> Record {
        let number = seen.sequence.wrapping_sub(first_sequence);
        let mut dice = Dice::new(seed, &seen, number);
        let value = |filler: &Filler| -> Value {
            match filler {
                Filler::Role(Role::Object) => mem::take(&mut seen.object_id).into(),
                Filler::Role(Role::Agent) => mem::take(&mut seen.agent_id).into(),
                Filler::Role(Role::Time) => seen.observed_at_ms.into(),
                Filler::Role(Role::Sequence) => seen.sequence.into(),
                Filler::Role(Role::AttackKind) => seen.attack_kind.take().into(),
                Filler::Role(Role::Rate) => seen.rate.into(),
                Filler::Value { calm, wave } => {
                    if seen.sees_trouble {
                        wave.value(&mut dice)
                    } else {
                        calm.value(&mut dice)
                    }
                }
            }
        };
        let values = self.fillers.iter().map(value).collect();
        Record::new(Arc::clone(self), values)
    }
}

/// Simulates one report each of 100 agents about the object `object_id`, without a profile. All agents see a wave if
/// `in_wave` is true, and no trouble otherwise. With these reports, a test of a scenario can check that `agent-sim
/// simulate` fits it.
///
/// # Errors
/// The schema is invalid or needs a profile, or `R` does not fit it.
pub fn sample<R: DeserializeOwned>(
    schema: &str,
    object_id: &str,
    in_wave: bool,
    now_ms: i64,
) -> anyhow::Result<Vec<R>> {
    let profile = Files::default().profile(Schema::parse(schema, &[])?)?;
    let report = |agent: i64| -> anyhow::Result<R> {
        let seen = Observation {
            object_id: object_id.to_owned(),
            agent_id: format!("agent-{agent:03}"),
            sees_trouble: in_wave,
            observed_at_ms: now_ms,
            sequence: agent,
            attack_kind: None,
            rate: 100.0,
        };
        let report = serde_json::to_value(profile.record(seen, 1, 1))?;
        Ok(serde_json::from_value(report)?)
    };
    (1..=100).map(report).collect()
}

#[cfg(test)]
mod tests;
