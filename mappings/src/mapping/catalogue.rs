//! All mappings of a service: the shipped ones, and those of the user.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use super::{Mapping, file, tables::TableFiles, terms::ScenarioTerms};

/// The name and the text of each file in the folder `mappings`. `build.rs` lists them.
pub(crate) const SHIPPED: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/mappings.rs"));

#[derive(Debug)]
enum Entry {
    /// It is parsed when it is first used, because compiling all patterns would delay each start.
    Shipped(&'static str, OnceLock<Arc<Mapping>>),
    Own(Arc<Mapping>),
}

impl Entry {
    fn mapping(&self, name: &str) -> &Arc<Mapping> {
        match self {
            Self::Shipped(text, parsed) => parsed.get_or_init(|| {
                let mapping = file::parse(name, text, Path::new(""), &TableFiles::default());
                Arc::new(mapping.expect("a test parses it"))
            }),
            Self::Own(mapping) => mapping,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Catalogue {
    by_name: BTreeMap<String, Entry>,
    pub(crate) terms: ScenarioTerms,
    pub(crate) tables: TableFiles,
}

impl Catalogue {
    pub(crate) fn of_shipped(terms: ScenarioTerms) -> Self {
        Self {
            by_name: shipped(),
            terms,
            tables: TableFiles::default(),
        }
    }

    /// Adds the user's `files` to the shipped mappings. Returns one sentence for each file with a mistake.
    pub(crate) fn read(files: &[PathBuf], terms: ScenarioTerms) -> Result<Self, Vec<String>> {
        let mut all = Self::of_shipped(terms);
        let mut errors = Vec::new();
        for path in files {
            match all.read_file(path) {
                Ok(own) => _ = all.by_name.insert(own.name.clone(), Entry::Own(own.into())),
                Err(why) => errors.push(format!("mapping: {}: {why}", path.display())),
            }
        }
        errors.is_empty().then_some(all).ok_or(errors)
    }

    /// A mapping has the name of its file.
    pub(crate) fn read_file(&self, path: &Path) -> Result<Mapping, String> {
        let text = common::process::text::read(path).map_err(|error| error.to_string())?;
        let name = path.file_stem().unwrap_or_default();
        let folder = path.parent().unwrap_or(path);
        self.parse(&name.to_string_lossy(), &text, folder)
    }

    /// Reads a user's mapping, which must fit the scenario. A file that it names is relative to `folder`.
    pub(crate) fn parse(&self, name: &str, text: &str, folder: &Path) -> Result<Mapping, String> {
        let mapping = file::parse(name, text, folder, &self.tables)?;
        self.terms.check(&mapping)?;
        Ok(mapping)
    }

    /// The mapping with this name. The error lists the names.
    pub(crate) fn get(&self, name: &str) -> Result<&Arc<Mapping>, String> {
        let entry = self.by_name.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.by_name.keys().map(String::as_str).collect();
            format!(
                "there is no mapping {name:?}: choose from {}, or add one with --mapping",
                names.join(", ")
            )
        })?;
        Ok(entry.mapping(name))
    }

    /// In the order of their names.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Mapping> {
        self.by_name
            .iter()
            .map(|(name, entry)| &**entry.mapping(name))
    }

    pub(crate) fn own(&self) -> impl Iterator<Item = &Mapping> {
        self.by_name.values().filter_map(|entry| match entry {
            Entry::Shipped(..) => None,
            Entry::Own(mapping) => Some(&**mapping),
        })
    }
}

fn shipped() -> BTreeMap<String, Entry> {
    let mut by_name = BTreeMap::new();
    for (name, text) in SHIPPED {
        // Grafana sends what an Alertmanager sends.
        let alias = (*name == "alertmanager").then_some("grafana");
        for name in alias.into_iter().chain([*name]) {
            by_name.insert(name.to_owned(), Entry::Shipped(text, OnceLock::new()));
        }
    }
    by_name
}
