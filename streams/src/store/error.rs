//! Errors of stores, and how to react to them.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Why a store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An error of RocksDB.
    #[error("store {path}: {source}")]
    RocksDb {
        /// Directory of the store.
        path: PathBuf,
        /// RocksDB's error.
        source: rocksdb::Error,
    },
    /// An error of the file system.
    #[error("store {path}: {what}: {source}")]
    Io {
        /// Directory of the store.
        path: PathBuf,
        /// The operation that failed.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The directory has the store of another application or partition.
    #[error(
        "store {path} belongs to {found}, not to {expected}: choose another --state-dir, or move this directory away"
    )]
    Foreign {
        /// Directory of the store.
        path: PathBuf,
        /// The application and partition to which the store belongs.
        found: String,
        /// The application and partition for which the store was opened.
        expected: String,
    },
    /// The store is open already.
    #[error(
        "store {path} is in use by {} process: only one process can open a store; stop the other process, or choose \
        another --state-dir", if *here { "this" } else { "another" }
    )]
    Locked {
        /// Directory of the store.
        path: PathBuf,
        /// Whether this process itself has the store open, because the store is still being closed or read by a query.
        here: bool,
    },
    /// The store's metadata is invalid.
    #[error("store {path}: {what}")]
    Damaged {
        /// Directory of the store.
        path: PathBuf,
        /// Description of the damage.
        what: String,
    },
    /// A row cannot be decoded, although the files are intact.
    #[error("store {path}: row {key:?}: {what}")]
    Corrupt {
        /// Directory of the store.
        path: PathBuf,
        /// Key of the row.
        key: String,
        /// Why the row cannot be decoded.
        what: String,
    },
}

/// How to react to an [`StoreError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFault {
    /// The files are damaged. The next opening sets the store aside, and the restorer rebuilds it from the changelog.
    Broken,
    /// The disk is full. No data is lost, because the changelog has everything that was committed.
    NoSpace,
    /// An operator must act: the store is in use, belongs to something else, or must not be accessed.
    Refused,
    /// Any other error. A retry may help.
    Other,
}

impl StoreError {
    /// How to react to this error.
    #[must_use]
    pub fn trouble(&self) -> StoreFault {
        match self {
            Self::RocksDb { source, .. } => of_rocksdb(source.as_ref()),
            Self::Io { source, .. } => of_io(source),
            Self::Foreign { .. } | Self::Locked { .. } => StoreFault::Refused,
            Self::Damaged { .. } => StoreFault::Broken,
            // The row came from the changelog: a restore would bring the same bytes again.
            Self::Corrupt { .. } => StoreFault::Other,
        }
    }

    /// Whether the instance must stop, so that other instances take over its tasks. Opening the store again helps if
    /// files are damaged, but not if the disk is full or access is refused.
    #[must_use]
    pub fn ends_the_instance(&self) -> bool {
        matches!(self.trouble(), StoreFault::NoSpace | StoreFault::Refused)
    }

    /// Whether this process itself still has the store open. Then a retry will soon succeed.
    #[must_use]
    pub fn is_still_open_here(&self) -> bool {
        matches!(self, Self::Locked { here: true, .. })
    }

    /// Converts an error that RocksDB returned when it opened the store at `path`.
    pub(super) fn opening(path: &Path, source: rocksdb::Error) -> Self {
        let path = path.to_owned();
        let here = source.as_ref().starts_with(LOCKED_HERE);
        if here || source.as_ref().starts_with(LOCKED) {
            return Self::Locked { path, here };
        }
        Self::RocksDb { path, source }
    }

    pub(super) fn io(path: &Path, what: &'static str, source: io::Error) -> Self {
        Self::Io {
            path: path.to_owned(),
            what,
            source,
        }
    }
}

/// How to react to errors of RocksDB, by the beginning and a part of their text. The first match counts.
///
/// The text has the status, the operation, and the system's error. The status can be "Corruption" for any file that
/// could not be opened, so the system's error is checked first.
const ROCKSDB_ERRORS: [(&str, &str, StoreFault); 16] = [
    ("", "No space left on device", StoreFault::NoSpace),
    ("", "Disk quota exceeded", StoreFault::NoSpace),
    ("", "Space limit reached", StoreFault::NoSpace),
    ("", "File too large", StoreFault::NoSpace),
    (LOCKED_HERE, "", StoreFault::Refused),
    (LOCKED, "", StoreFault::Refused),
    ("", "Permission denied", StoreFault::Refused),
    ("", "Read-only file system", StoreFault::Refused),
    ("", "Too many open files", StoreFault::Other),
    ("", "Cannot allocate memory", StoreFault::Other),
    ("Corruption", "", StoreFault::Broken),
    ("IO error", "No such file or directory", StoreFault::Broken),
    ("IO error", "Input/output error", StoreFault::Broken),
    ("IO error", "Structure needs cleaning", StoreFault::Broken),
    // The store was written by another version of RocksDB or with other settings. Its files are intact.
    ("Invalid argument", "", StoreFault::Refused),
    ("Not implemented", "", StoreFault::Refused),
];
/// The beginning of RocksDB's error if this process has the store open.
const LOCKED_HERE: &str = "IO error: lock hold by current process";
/// The beginning of RocksDB's error if another process has the store open.
const LOCKED: &str = "IO error: While lock file";

fn of_rocksdb(text: &str) -> StoreFault {
    let mut errors = ROCKSDB_ERRORS.iter();
    let found = errors.find(|(start, part, _)| text.starts_with(start) && text.contains(part));
    found.map_or(StoreFault::Other, |(.., trouble)| *trouble)
}

fn of_io(error: &io::Error) -> StoreFault {
    use io::ErrorKind as Kind;
    match error.kind() {
        Kind::StorageFull | Kind::QuotaExceeded | Kind::FileTooLarge => StoreFault::NoSpace,
        Kind::PermissionDenied | Kind::ReadOnlyFilesystem | Kind::NotADirectory => {
            StoreFault::Refused
        }
        _ => StoreFault::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classifies_errors_of_rocksdb() {
        // Errors of RocksDB 11.8 for damaged, missing and locked files, and for a full disk.
        let cases = [
            (
                "Corruption: Sst file size mismatch between expected 1479 and file system 739 sstable: /s/0/000008.sst  The file /s/0/MANIFEST-000005 may be corrupted.",
                StoreFault::Broken,
            ),
            (
                "Corruption: block checksum mismatch: stored(context removed) = 1, computed = 2, type = 4  in /s/0/000008.sst offset 0 size 68, block_type = Data",
                StoreFault::Broken,
            ),
            (
                "Corruption: Corruption: IO error: No such file or directory: While open a file for random read: /s/0/000008.sst: No such file or directory  The file /s/0/MANIFEST-000005 may be corrupted.",
                StoreFault::Broken,
            ),
            (
                "IO error: No such file or directory: While opening a file for sequentially reading: /s/0/MANIFEST-000005: No such file or directory",
                StoreFault::Broken,
            ),
            (
                "Corruption: CURRENT file does not end with newline",
                StoreFault::Broken,
            ),
            (
                "IO error: While pread offset 0 len 4096: /s/0/000008.sst: Input/output error",
                StoreFault::Broken,
            ),
            (
                "IO error: No space left on device: While appending to file: /s/0/000009.sst: No space left on device",
                StoreFault::NoSpace,
            ),
            (
                "IO error: While lock file: /s/0/LOCK: Resource temporarily unavailable",
                StoreFault::Refused,
            ),
            (
                "IO error: lock hold by current process, acquire time 1 acquiring thread 2: /s/0/LOCK: No locks available",
                StoreFault::Refused,
            ),
            (
                "Corruption: Corruption: IO error: While open a file for random read: /s/0/000008.sst: Too many open files",
                StoreFault::Other,
            ),
            (
                "Invalid argument: Column families not opened: other",
                StoreFault::Refused,
            ),
            ("Busy: ", StoreFault::Other),
        ];
        for (text, expected) in cases {
            assert_eq!(of_rocksdb(text), expected, "{text}");
        }
    }

    #[test]
    fn classifies_errors_of_the_system() {
        // On Linux: ENOSPC, EDQUOT, EACCES, EROFS, EINTR.
        let cases = [
            (28, StoreFault::NoSpace),
            (122, StoreFault::NoSpace),
            (13, StoreFault::Refused),
            (30, StoreFault::Refused),
            (4, StoreFault::Other),
        ];
        for (number, expected) in cases {
            let error = io::Error::from_raw_os_error(number);
            assert_eq!(of_io(&error), expected, "{error}");
        }
    }
}
