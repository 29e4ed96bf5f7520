//! Damages the files of a broker as a power cut or a full disk does.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::Result;

use crate::now_ms;

/// Kafka syncs this partition, unlike all others.
const METADATA: &str = "__cluster_metadata-0";

/// The sizes of the broker's segments at one moment.
pub(super) struct SegmentSizes {
    /// All records that were acknowledged before this time are included.
    pub(super) at_ms: i64,
    data: PathBuf,
    bytes: BTreeMap<PathBuf, u64>,
}

impl SegmentSizes {
    pub(super) fn of(data: &Path) -> Result<Self> {
        let (at_ms, mut bytes) = (now_ms(), BTreeMap::new());
        for partition in partitions(data)? {
            bytes.extend(segments(&data.join(partition))?);
        }
        Ok(Self {
            at_ms,
            data: data.to_owned(),
            bytes,
        })
    }

    /// Removes what was appended to the partition after this moment. Returns the number of bytes.
    pub(super) fn cut(&self, partition: &str) -> Result<u64> {
        let mut lost = 0;
        for (segment, bytes) in segments(&self.data.join(partition))? {
            let kept = self.bytes.get(&segment).map_or(0, |kept| bytes.min(*kept));
            fs::File::options()
                .write(true)
                .open(segment)?
                .set_len(kept)?;
            lost += bytes - kept;
        }
        Ok(lost)
    }
}

/// The sorted names of the partitions that are not synced, such as `app.states-0`.
pub(super) fn partitions(data: &Path) -> Result<Vec<String>> {
    let folders = fs::read_dir(data)?
        .flatten()
        .filter(|entry| entry.path().is_dir());
    let names = folders.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| name != METADATA).collect();
    names.sort();
    Ok(names)
}

fn segments(folder: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let files = fs::read_dir(folder)?.flatten();
    let sized = files.filter_map(|file| Some((file.path(), file.metadata().ok()?.len())));
    Ok(sized
        .filter(|(path, _)| path.extension().is_some_and(|end| end == "log"))
        .collect())
}

/// Removes all topics of a stopped broker. The cluster keeps its id.
pub(super) fn lose_topics(data: &Path) -> Result<()> {
    for partition in partitions(data)? {
        fs::remove_dir_all(data.join(partition))?;
    }
    for file in fs::read_dir(data.join(METADATA))?.flatten() {
        // Formatting the storage has written this file.
        if file.file_name() != "00000000000000000000-0000000000.checkpoint" {
            fs::remove_file(file.path())?;
        }
    }
    Ok(())
}
