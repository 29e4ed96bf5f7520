//! Keeps an instance from taking a lost application for a new one, and from deleting what may be the last copy of its state.
//!
//! Kafka cannot say what it has lost. So a file beside the stores names the cluster and the changelog that they belong to.

use std::{fs, io::Write as _, path::Path};

use anyhow::{Context as _, Result, bail};
use common::process::{config::program, time::now_ms};
use serde::{Deserialize, Serialize};

const ORIGIN_FILE: &str = "origin.json";
/// The beginning of the names of folders with former stores. The time follows.
const KEPT_PREFIX: &str = "stores-until-";
/// An instance keeps this many such folders.
const MAX_KEPT: usize = 3;

/// Kafka's ids, as far as the brokers tell them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoreOrigin {
    pub(super) cluster_id: Option<String>,
    pub(super) changelog_id: Option<String>,
}

/// Where the rows of the present changelog come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Changelog {
    Missing,
    /// It is empty, and no instance has used it yet.
    Unused,
    /// An instance without stores has begun with it when it was empty.
    BeganEmpty,
    /// Something else has filled it, such as a reset, an import or a mirror.
    Filled,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// The changelog has the state, so the stores can be used or replaced.
    Restorable,
    KeptAside,
    LastCopy,
}

fn fate(stored: Option<&StoreOrigin>, present: &StoreOrigin, changelog: Changelog) -> Fate {
    let is_other = |stored: &StoreOrigin| {
        let ids = stored
            .changelog_id
            .as_ref()
            .zip(present.changelog_id.as_ref());
        changelog == Changelog::Missing || ids.is_some_and(|(old, new)| old != new)
    };
    match (stored, changelog) {
        (_, Changelog::Filled) | (None, Changelog::BeganEmpty) => Fate::Restorable,
        (Some(stored), _) if !is_other(stored) => Fate::Restorable,
        (Some(stored), _)
            if stored.cluster_id.is_some() && stored.cluster_id == present.cluster_id =>
        {
            Fate::LastCopy
        }
        _ => Fate::KeptAside,
    }
}

impl StoreOrigin {
    fn read(stores: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(stores.join(ORIGIN_FILE)).ok()?).ok()
    }

    /// Fails if Kafka has lost the state of which `stores` are a copy. Moves the stores of another cluster aside.
    pub(super) fn check(&self, stores: &Path, topic: &str, changelog: Changelog) -> Result<()> {
        match fate(Self::read(stores).as_ref(), self, changelog) {
            Fate::Restorable => Ok(()),
            Fate::KeptAside => keep_aside(stores),
            Fate::LastCopy => bail!(
                "Kafka has lost topic {topic}, which had the state of all objects, and {0} may be its last copy. Restore Kafka's \
                 data, or restore a backup with `{1} import`. To begin without objects, mutes and silences, move that folder away",
                stores.display(),
                program()
            ),
        }
    }

    /// Notes that `stores` belong to this changelog.
    pub(super) fn write(&self, stores: &Path) -> Result<()> {
        if Self::read(stores).as_ref() == Some(self) {
            return Ok(());
        }
        let path = stores.join(ORIGIN_FILE);
        let write = || {
            fs::create_dir_all(stores)?;
            let mut file = fs::File::create(&path)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.sync_all()
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Renames the folder `stores` if it has any store, so that nothing discards them.
pub(crate) fn keep_aside(stores: &Path) -> Result<()> {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let has_stores = entries(stores).any(|entry| entry.path().join("CURRENT").exists());
    let Some(slot) = stores.parent().filter(|_| has_stores) else {
        return Ok(());
    };
    let older =
        entries(slot).filter(|entry| entry.file_name().to_string_lossy().starts_with(KEPT_PREFIX));
    let mut older = Vec::from_iter(older.map(|entry| entry.path()));
    older.sort();
    let to = slot.join(format!("{KEPT_PREFIX}{}", now_ms()));
    fs::rename(stores, &to).with_context(|| format!("cannot move {} aside", stores.display()))?;
    tracing::warn!(to = %to.display(), "this Kafka does not have the state in the stores; they are kept aside");
    for old in older.iter().rev().skip(MAX_KEPT - 1) {
        fs::remove_dir_all(old).with_context(|| format!("cannot remove {}", old.display()))?;
    }
    Ok(())
}

#[test]
fn stores_are_the_last_copy_if_their_cluster_has_lost_the_changelog() {
    use Changelog::{BeganEmpty, Filled, Missing, Unused};
    use Fate::{KeptAside, LastCopy, Restorable};
    let origin = |ids: &str| StoreOrigin {
        cluster_id: ids.get(..1).map(str::to_owned),
        changelog_id: ids.get(1..2).map(str::to_owned),
    };
    for (what, stored, present, changelog, expected) in [
        ("a restart", Some("a1"), "a1", BeganEmpty, Restorable),
        ("the topics are lost", Some("a1"), "a", Missing, LastCopy),
        (
            "a tool has created them again",
            Some("a1"),
            "a2",
            Unused,
            LastCopy,
        ),
        ("a new instance has", Some("a1"), "a2", BeganEmpty, LastCopy),
        ("a reset or an import", Some("a1"), "a2", Filled, Restorable),
        ("a mirror", Some("a1"), "b2", Filled, Restorable),
        ("a fresh Kafka", Some("a1"), "b", Missing, KeptAside),
        (
            "brokers without topic ids",
            Some("a"),
            "a",
            Unused,
            Restorable,
        ),
        ("an upgrade", None, "a1", BeganEmpty, Restorable),
        (
            "an upgrade on an empty Kafka",
            None,
            "a",
            Missing,
            KeptAside,
        ),
    ] {
        assert_eq!(
            fate(stored.map(origin).as_ref(), &origin(present), changelog),
            expected,
            "{what}"
        );
    }
}
