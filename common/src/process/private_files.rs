//! Creates files and folders that only their owner can read, whatever the umask is. Stores, exports and recordings contain
//! reports, notes and recipients.
//!
//! If an existing file or folder is open to all users, it becomes private too. If it is open only to its group, an operator has
//! chosen that mode, so it is kept.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::Path,
};

/// The permission bits of the group, and of all other users.
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// Like [`File::create`].
///
/// # Errors
/// The file cannot be opened.
pub fn create(path: &Path) -> io::Result<File> {
    open(
        path,
        File::options().write(true).create(true).truncate(true),
    )
}

/// Like [`OpenOptions::open`].
///
/// # Errors
/// The file cannot be opened.
pub fn open(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let file = options.mode(0o600).open(path)?;
    // A device such as /dev/null must keep its mode.
    if file.metadata()?.is_file() {
        restrict(path)?;
    }
    Ok(file)
}

/// Like [`fs::create_dir_all`]. Only the last folder of `path` becomes private; that protects everything in it.
///
/// # Errors
/// A folder cannot be created.
pub fn create_folder(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    restrict(path)
}

/// The permissions that a file gets in place of its `present` ones.
#[must_use]
pub fn restricted(present: &Permissions) -> Permissions {
    let mode = present.mode();
    Permissions::from_mode(match mode & OTHERS {
        0 => mode,
        _ => mode & !(GROUP | OTHERS),
    })
}

/// A failure to change the mode is only logged, because some file systems have no modes, and a volume can belong to root.
fn restrict(path: &Path) -> io::Result<()> {
    let present = path.metadata()?.permissions();
    let wanted = restricted(&present);
    if wanted != present
        && let Err(error) = fs::set_permissions(path, wanted)
    {
        let path = path.display();
        tracing::warn!(%error, "other users can read {path}: run `chmod go-rwx` on it as its owner");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn only_a_mode_that_excludes_other_users_is_kept() {
        for (present, expected) in [
            (0o644, 0o600),
            (0o664, 0o600),
            (0o755, 0o700),
            (0o2775, 0o2700),
            (0o640, 0o640),
            (0o2770, 0o2770),
        ] {
            let found = restricted(&Permissions::from_mode(present)).mode();
            assert_eq!(found, expected, "{present:o}");
        }
    }

    #[test]
    fn new_and_existing_files_and_folders_are_private() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("parent/folder");
        let file = folder.join("file");
        for case in ["new", "existing"] {
            create_folder(&folder).unwrap();
            create(&file).unwrap();
            assert_eq!([mode(&folder), mode(&file)], [0o700, 0o600], "{case}");
            fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        }
    }

    #[test]
    fn what_is_no_regular_file_keeps_its_mode() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
        open(folder.path(), File::options().read(true)).unwrap();
        assert_eq!(mode(folder.path()), 0o755);
    }
}
