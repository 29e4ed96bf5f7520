//! The id of an instance, and its folder on this machine.
//!
//! The folder `<state-dir>/<application>/<slot>/` has a lock file, the instance's id and its stores. An instance with a
//! configured id uses the slot of that name. Other instances use the free slot with the newest stores, so several can
//! share a state directory, and a restarted instance finds its id and stores again.
//!
//! Only its owner can enter the folder of an application. That protects all files in it, whose modes RocksDB takes from the umask.

use std::{
    cmp::Reverse,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use anyhow::{Context as _, bail};
use common::process::private_files;

const LOCK: &str = "lock";
const STORES: &str = "stores";

/// The locked folder of a running instance. Dropping it releases the lock.
#[derive(Debug)]
pub struct Identity {
    /// Id of the instance.
    pub instance_id: String,
    /// Folder of the instance's stores.
    pub stores: PathBuf,
    _lock: File,
}

/// An instance's folder on this machine.
#[derive(Debug)]
pub struct InstanceFolder {
    /// Path of the folder.
    pub folder: PathBuf,
    /// Is the folder locked by a running instance?
    pub in_use: bool,
}

impl InstanceFolder {
    /// The folder of the stores.
    #[must_use]
    pub fn stores(&self) -> PathBuf {
        self.folder.join(STORES)
    }

    /// Deletes the stores. The instance keeps its id.
    ///
    /// # Errors
    /// Fails if an instance uses the folder, or files cannot be deleted.
    pub fn remove_stores(&self) -> anyhow::Result<()> {
        let folder = self.folder.display();
        let Some(_lock) = try_lock(&self.folder)? else {
            bail!("{folder} is in use: stop the instance first");
        };
        match fs::remove_dir_all(self.stores()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(error).with_context(|| format!("cannot remove the stores in {folder}"))
            }
            _ => Ok(()),
        }
    }
}

/// The folders of all instances of `application_id` under `state_dir`.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn slots(state_dir: &Path, application_id: &str) -> anyhow::Result<Vec<InstanceFolder>> {
    let application = state_dir.join(application_id);
    let entries = match fs::read_dir(&application) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => {
            return Err(error).with_context(|| format!("cannot read {}", application.display()));
        }
    };
    let mut slots = Vec::new();
    for entry in entries {
        let folder = entry?.path();
        // Others may have folders here, such as `lost+found` on a disk of its own.
        if folder.join(LOCK).is_file() || folder.join(STORES).is_dir() {
            let in_use = try_lock(&folder)?.is_none();
            slots.push(InstanceFolder { folder, in_use });
        }
    }
    Ok(slots)
}

/// Locks a folder for an instance of `application_id`. `instance_id` is the configured id, if any.
///
/// # Errors
/// Fails if the directory cannot be written, or an instance with the same id is running.
pub fn claim(
    state_dir: &Path,
    application_id: &str,
    instance_id: Option<&str>,
) -> anyhow::Result<Identity> {
    let application = state_dir.join(application_id);
    create_folder(&application)?;
    if let Some(id) = instance_id {
        let slot = application.join(id);
        let Some(lock) = try_lock(&slot)? else {
            bail!(
                "instance {id} is already running: {} is locked; choose another --instance-id or --state-dir",
                slot.display()
            );
        };
        return identity(&slot, lock, Some(id));
    }
    let numbered = (0_u32..).map(|number| application.join(format!("slot-{number}")));
    // A rollout leaves the slot of the replaced instance behind.
    let mut used = Vec::from_iter(numbered.clone().take_while(|slot| slot.is_dir()));
    used.sort_by_cached_key(|slot| Reverse(last_flush(slot)));
    for slot in used.into_iter().chain(numbered) {
        if let Some(lock) = try_lock(&slot)? {
            return identity(&slot, lock, None);
        }
    }
    unreachable!("the loop ends at the first free slot")
}

/// When a store of this slot last got a new file.
fn last_flush(slot: &Path) -> Option<SystemTime> {
    let entries = fs::read_dir(slot.join(STORES)).ok()?;
    let stores =
        entries.filter_map(|entry| entry.ok()?.metadata().ok().filter(fs::Metadata::is_dir));
    stores.filter_map(|store| store.modified().ok()).max()
}

fn create_folder(path: &Path) -> anyhow::Result<()> {
    private_files::create_folder(path)
        .with_context(|| format!("cannot create {}: choose a --state-dir", path.display()))
}

fn try_lock(slot: &Path) -> anyhow::Result<Option<File>> {
    create_folder(slot)?;
    let path = slot.join(LOCK);
    let lock = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(e)) => {
            Err(e).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

fn identity(slot: &Path, lock: File, name: Option<&str>) -> anyhow::Result<Identity> {
    let path = slot.join("instance-id");
    let instance_id = match (name, fs::read_to_string(&path)) {
        (Some(name), _) => name.to_owned(),
        (None, Ok(kept)) if !kept.trim().is_empty() => kept.trim().to_owned(),
        (None, _) => {
            // Short enough for logs, and unique in a cluster.
            let id = uuid::Uuid::new_v4().simple().to_string();
            format!("i-{}", &id[..10])
        }
    };
    fs::write(&path, &instance_id).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(Identity {
        instance_id,
        stores: slot.join(STORES),
        _lock: lock,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn new_stores_and_those_that_were_readable_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let folders = ["app", "app/slot-0"].map(|name| dir.path().join(name));
        for case in ["new", "readable"] {
            drop(claim(dir.path(), "app", None).unwrap());
            for folder in &folders {
                let mode = folder.metadata().unwrap().permissions().mode();
                assert_eq!(mode & 0o777, 0o700, "{case} {}", folder.display());
                fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
            }
        }
    }

    #[test]
    fn instances_share_a_directory_and_keep_their_ids() {
        let dir = tempfile::tempdir().unwrap();
        let first = claim(dir.path(), "app", None).unwrap();
        let second = claim(dir.path(), "app", None).unwrap();
        assert_ne!(first.instance_id, second.instance_id);
        let id = first.instance_id.clone();
        drop(first);
        assert_eq!(claim(dir.path(), "app", None).unwrap().instance_id, id);
    }

    #[test]
    fn after_a_rollout_a_restart_finds_the_newest_stores() {
        let dir = tempfile::tempdir().unwrap();
        let start = || claim(dir.path(), "app", None).unwrap();
        // The last one has failed before it has opened a store.
        let all = [start(), start(), start()];
        for (written_s, one) in (1..=2).zip(&all) {
            let store = one.stores.join("0");
            fs::create_dir_all(&store).unwrap();
            let written = std::time::UNIX_EPOCH + std::time::Duration::from_secs(written_s);
            File::open(store).unwrap().set_modified(written).unwrap();
        }
        let [old, new, failed] = all.map(|one| one.instance_id);
        let again = [start(), start(), start()];
        assert_eq!(again.map(|one| one.instance_id), [new, old, failed]);
    }

    #[test]
    fn folders_of_others_are_no_slots() {
        let dir = tempfile::tempdir().unwrap();
        drop(claim(dir.path(), "app", Some("one")).unwrap());
        let other = dir.path().join("app/lost+found");
        fs::create_dir(&other).unwrap();
        let found = slots(dir.path(), "app").unwrap();
        assert!(found.len() == 1 && found[0].folder.ends_with("one"));
        assert_eq!(fs::read_dir(other).unwrap().count(), 0);
    }

    #[test]
    fn rejects_the_id_of_a_running_instance() {
        let dir = tempfile::tempdir().unwrap();
        let first = claim(dir.path(), "app", Some("one")).unwrap();
        assert_eq!(first.instance_id, "one");
        let error = claim(dir.path(), "app", Some("one")).unwrap_err();
        assert!(error.to_string().contains("already running"), "{error}");
    }
}
