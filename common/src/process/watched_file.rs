//! Notices that a file has changed, by looking at it from time to time. That also works for mounted folders and symbolic links.

use std::{
    fs,
    mem::replace,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// A file that a program reads again while it runs.
#[derive(Debug)]
pub struct WatchedFile {
    path: PathBuf,
    /// As of the last change that was returned. `None` stands for a missing file.
    known: Option<Stamp>,
    /// As of the last look.
    seen: Option<Stamp>,
}

/// How a file has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileChange {
    /// It was written in place, so its writer may not have finished.
    Overwritten,
    /// Another file has taken its name, or it is gone.
    Replaced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    bytes: u64,
    /// The seconds and nanoseconds of the last change. Unlike the time of modification, no program can set it.
    changed: (i64, i64),
}

impl WatchedFile {
    /// Call this before the file is first read.
    #[must_use]
    pub fn new(path: &Path) -> Self {
        let known = stamp_of(path);
        Self {
            path: path.to_owned(),
            known,
            seen: known,
        }
    }

    /// Returns a change once, when the file has stayed the same since the previous call. So a file is not read while it is being
    /// written, or while an editor replaces it.
    pub fn settled_change(&mut self) -> Option<FileChange> {
        let now = stamp_of(&self.path);
        if replace(&mut self.seen, now) != now || self.known == now {
            return None;
        }
        Some(match (replace(&mut self.known, now), now) {
            (Some(before), Some(now)) if before.inode == now.inode => FileChange::Overwritten,
            _ => FileChange::Replaced,
        })
    }
}

fn stamp_of(path: &Path) -> Option<Stamp> {
    let file = fs::metadata(path).ok()?;
    Some(Stamp {
        inode: file.ino(),
        bytes: file.len(),
        changed: (file.ctime(), file.ctime_nsec()),
    })
}

#[test]
fn a_change_is_returned_once_after_it_has_settled() {
    let folder = tempfile::tempdir().unwrap();
    let [path, other] = ["file", "other"].map(|name| folder.path().join(name));
    fs::write(&path, "a").unwrap();
    let mut file = WatchedFile::new(&path);
    let mut looks = || [(); 3].map(|()| file.settled_change());
    assert_eq!(looks(), [None; 3]);
    fs::write(&path, "ab").unwrap();
    assert_eq!(looks(), [None, Some(FileChange::Overwritten), None]);
    fs::write(&other, "cd").unwrap();
    fs::rename(&other, &path).unwrap();
    assert_eq!(looks(), [None, Some(FileChange::Replaced), None]);
    fs::remove_file(&path).unwrap();
    assert_eq!(looks(), [None, Some(FileChange::Replaced), None]);
}
