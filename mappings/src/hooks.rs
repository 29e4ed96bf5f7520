//! The mappings of a service, with their settings and their memory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use common::schema::Verdict;
use ipnet::IpNet;
use serde::de::DeserializeOwned;

use crate::{
    fields::Fields,
    mapping::{Mapping, catalogue::Catalogue, tables::TableFiles, terms::ScenarioTerms},
    read::{
        clients::Proxies,
        expiry::AlertMemory,
        repeats::{MessageDigest, RepeatMemory},
        request::{LogSettings, parse_sites},
        senders::SenderMemory,
        vote::Vote,
    },
};

/// The hooks of a service, and what they remember of their senders.
#[derive(Debug)]
pub struct Hooks {
    pub(crate) mappings: Arc<Catalogue>,
    pub(crate) settings: LogSettings,
    pub(crate) alerts: AlertMemory,
    pub(crate) repeats: RepeatMemory,
    pub(crate) senders: SenderMemory,
}

impl Hooks {
    /// Has the shipped mappings and `files`, for a scenario with the verdicts `V` and this schema of reports.
    ///
    /// # Errors
    /// One sentence for each file with a mistake.
    pub fn read<V: Verdict>(files: &[PathBuf], schema: &str) -> Result<Self, Vec<String>> {
        let mappings = Catalogue::read(files, ScenarioTerms::of::<V>(schema))?;
        Ok(Self::new(Arc::new(mappings), LogSettings::default()))
    }

    /// Has the shipped mappings, for a service that does not vote.
    pub fn of_service() -> Self {
        let mappings = Catalogue::of_shipped(ScenarioTerms::of_service());
        Self::new(Arc::new(mappings), LogSettings::default())
    }

    fn new(mappings: Arc<Catalogue>, settings: LogSettings) -> Self {
        Self {
            mappings,
            settings,
            alerts: AlertMemory::default(),
            repeats: RepeatMemory::default(),
            senders: SenderMemory::default(),
        }
    }

    /// The same mappings and settings, for a reader that must not count an item again that these hooks have seen.
    pub fn without_memory(&self) -> Self {
        Self::new(Arc::clone(&self.mappings), self.settings.clone())
    }

    /// Lets events count only if their object matches one of `patterns`, unless there are none.
    ///
    /// # Errors
    /// A pattern has a mistake.
    pub fn with_sites(mut self, patterns: &[String]) -> Result<Self, Vec<String>> {
        self.settings.sites = parse_sites(patterns).map_err(|why| vec![why])?;
        Ok(self)
    }

    /// Lets the events of these rules be no attacks.
    pub fn with_ignored_rules(mut self, names: &[String]) -> Self {
        let names = names.iter().map(|name| name.trim());
        self.settings.ignored_rules = names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect();
        self
    }

    /// Believes these networks when they name the client of a request.
    pub fn with_proxies(mut self, networks: &[IpNet]) -> Self {
        self.settings.proxies = Proxies::with(networks);
        self
    }

    /// The mapping with this name. The error lists the names.
    pub fn get(&self, name: &str) -> Result<&Mapping, String> {
        Ok(self.mappings.get(name)?)
    }

    /// The mapping in the file `name`, or else the one with this name.
    pub fn open(&self, name: &str) -> Result<Arc<Mapping>, String> {
        let path = Path::new(name);
        match self.mappings.get(name) {
            Err(_) if path.extension().is_some() || path.is_file() => {
                let mapping = self.mappings.read_file(path);
                mapping
                    .map(Arc::new)
                    .map_err(|why| format!("{name}: {why}"))
            }
            named => named.cloned(),
        }
    }

    /// The files with the tables of all mappings that are opened here.
    pub fn tables(&self) -> TableFiles {
        self.mappings.tables.clone()
    }

    /// The names of the mappings from `--mapping`.
    pub fn own_names(&self) -> impl Iterator<Item = &str> {
        self.mappings.own().map(|mapping| mapping.name.as_str())
    }

    /// Do the scenario's reports have a field with this name?
    pub fn has_field(&self, name: &str) -> bool {
        self.mappings.terms.types.contains_key(name)
    }

    /// One sentence for each of the user's mappings whose reports cannot be read as `R`.
    pub fn unreadable<R: DeserializeOwned>(&self) -> Vec<String> {
        self.mappings.unreadable::<R>()
    }

    /// Like [`Self::unreadable`], for one mapping.
    pub fn why_unreadable<R: DeserializeOwned>(&self, mapping: &Mapping) -> Option<String> {
        self.mappings.why_unreadable::<R>(mapping)
    }

    /// Call this when all reports of a message were stored.
    pub fn note_stored(&self, digest: MessageDigest, now_ms: i64) {
        self.repeats.note(digest, now_ms);
    }

    /// The fields of the report that casts this vote.
    pub fn report_of(&self, vote: Vote) -> Fields<'static> {
        vote.into_report(&self.mappings.terms)
    }
}
