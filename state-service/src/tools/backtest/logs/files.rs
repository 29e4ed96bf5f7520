//! Finds the files that the arguments name, and the edge and the site that each belongs to.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use anyhow::{Context as _, Result};
use mappings::split::pattern::compile;
use regex_automata::meta::Regex;

use super::UNNAMED_SITE;

pub(super) struct LogFile {
    pub(super) path: PathBuf,
    /// An index into [`LogFiles::edges`].
    pub(super) edge: u32,
}

#[derive(Default)]
pub(super) struct LogFiles {
    pub(super) files: Vec<LogFile>,
    /// The name of each edge.
    pub(super) edges: Vec<String>,
}

impl LogFiles {
    /// A single folder stands for its entries. Of several folders, each is one edge, because providers write a new file every few
    /// minutes. A file that is named twice is read once.
    pub(super) fn find(arguments: &[PathBuf]) -> Result<Self> {
        let arguments = match arguments {
            [folder] if folder.is_dir() => {
                entries(folder).with_context(|| folder.display().to_string())?
            }
            _ => arguments.to_vec(),
        };
        let mut all = Self::default();
        let mut edge_numbers = HashMap::new();
        let mut seen = HashSet::new();
        for argument in &arguments {
            let name = log_name(argument);
            let next_number = u32::try_from(all.edges.len())?;
            let edge = *edge_numbers.entry(name).or_insert_with_key(|name| {
                all.edges.push(name.clone());
                next_number
            });
            let mut paths = Vec::new();
            add_files(argument, &mut paths).with_context(|| argument.display().to_string())?;
            paths.retain(|path| seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())));
            all.files
                .extend(paths.into_iter().map(|path| LogFile { path, edge }));
        }
        Ok(all)
    }

    /// For each file, the site of its lines that name none. If `are_files_sites`, it is named after the file, in the characters of a host.
    pub(super) fn sites(&self, are_files_sites: bool) -> Vec<String> {
        let names: Vec<_> = self.files.iter().map(|file| log_name(&file.path)).collect();
        let logs: HashSet<_> = names.iter().map(String::as_str).collect();
        if logs.len() == 1 || !are_files_sites {
            return vec![UNNAMED_SITE.to_owned(); names.len()];
        }
        let short_names: HashSet<_> = logs.iter().map(|name| name.rsplit('/').next()).collect();
        let site_of = |name: &String| {
            let short_name = name
                .rsplit('/')
                .next()
                .filter(|_| short_names.len() == logs.len());
            let site = short_name
                .unwrap_or(name)
                .replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
            site.trim_matches(['-', '.']).to_ascii_lowercase()
        };
        names.iter().map(site_of).collect()
    }

    /// Their size on the disk, as far as it is known.
    pub(super) fn bytes(&self) -> u64 {
        let sizes = self
            .files
            .iter()
            .filter_map(|file| file.path.metadata().ok());
        sizes.map(|metadata| metadata.len()).sum()
    }
}

/// Adds a file, or all files below a folder.
fn add_files(path: &Path, to: &mut Vec<PathBuf>) -> io::Result<()> {
    if !path.is_dir() {
        to.push(path.to_owned());
        return Ok(());
    }
    entries(path)?
        .iter()
        .try_for_each(|entry| add_files(entry, to))
}

/// Leaves out hidden files, and links to folders, which could form a circle.
fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if !is_hidden && (entry.file_type()?.is_dir() || entry.path().is_file()) {
            paths.push(entry.path());
        }
    }
    paths.sort();
    Ok(paths)
}

/// The path of a file without what its rotation changes: each date, a final number, and `.gz`.
fn log_name(path: &Path) -> String {
    const DATE: &str = r"[-_./]?(?:20\d\d(?:[-_./T]?\d\d)+|[A-Z][a-z]{2}-20\d\d)";
    static DATES: LazyLock<Regex> = LazyLock::new(|| compile(DATE).expect("a valid pattern"));
    let path = path.to_string_lossy();
    let path = path.strip_suffix(".gz").unwrap_or(&path);
    let mut name: String = DATES.split(path).map(|part| &path[part]).collect();
    if let Some((stem, number)) = name.rsplit_once('.')
        && stem.ends_with(char::is_alphabetic)
        && number.parse::<u64>().is_ok()
    {
        name.truncate(stem.len());
    }
    if name.is_empty() {
        "log".to_owned()
    } else {
        name
    }
}

#[test]
fn rotated_files_are_one_log() {
    for ending in [
        "",
        ".1",
        ".12.gz",
        "-20260131.gz",
        "-2026-01-31",
        ".20260131-120000.gz",
        "-Jan-2026.gz",
    ] {
        assert_eq!(
            log_name(format!("a/audit.log{ending}").as_ref()),
            "a/audit.log"
        );
    }
    assert_eq!(
        log_name("a/2026/01/31/audit_2026-01-31.log".as_ref()),
        "a/audit.log"
    );
    for path in ["edge-1", "edge2", "10.0.0.7", "edge-10.0.0.7", "-"] {
        assert_eq!(log_name(path.as_ref()), path);
    }
}
