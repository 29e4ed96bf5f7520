//! What a partition knows about agents, apart from their votes.

use serde::{Deserialize, Serialize};

use super::silences::PatternSilences;
use crate::runtime::store::{Store, keys::PROCESSOR};

pub mod activity;
pub mod mutes;
pub mod signatures;

/// First byte of a [`PartitionRow`].
const ROW_LAYOUT: u8 = 1;

/// What the processor stores about its whole partition. A partition that has never had a mute, a silence for patterns or a
/// signed command has no such row.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartitionRow {
    pub(crate) mutes: mutes::Mutes,
    pub(crate) replays: signatures::ReplayGuard,
    /// Stored after the other fields, where release 0.4 ignores it.
    #[serde(skip)]
    pub(crate) progress: ChangeProgress,
    /// Stored after `progress`, if the partition has ever had one.
    #[serde(skip)]
    pub(crate) silences: PatternSilences,
}

/// Has the last change of the mutes or the silences reached all objects?
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeProgress {
    #[default]
    Done,
    /// From the change to the next end of a mute, or start or end of a silence, in ms since 1970.
    Pending(std::ops::Range<i64>),
    /// Release 0.4 or an import has written the row.
    Unknown,
}

impl PartitionRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut row = postcard::to_extend(&(self, &self.progress), vec![ROW_LAYOUT]);
        if !self.silences.is_empty() || self.silences.changed_ms != 0 {
            row = row.and_then(|row| postcard::to_extend(&self.silences, row));
        }
        row.unwrap_or_else(|error| unreachable!("a row serialises: {error}"))
    }

    pub(crate) fn decode(row: Option<&[u8]>) -> Result<Self, String> {
        match row {
            None => Ok(Self::default()),
            Some([ROW_LAYOUT, rest @ ..]) => {
                let (row, rest) =
                    postcard::take_from_bytes::<Self>(rest).map_err(|e| e.to_string())?;
                let (progress, rest) =
                    postcard::take_from_bytes(rest).unwrap_or((ChangeProgress::Unknown, &[]));
                let silences = match rest {
                    [] => PatternSilences::default(),
                    _ => postcard::from_bytes(rest).map_err(|e| e.to_string())?,
                };
                Ok(Self {
                    progress,
                    silences,
                    ..row
                })
            }
            Some(_) => Err("the row was written by another version of this service".to_owned()),
        }
    }
}

/// The committed mutes of a partition.
///
/// # Errors
/// The store fails, or the row is damaged.
pub fn mutes_in(store: &Store) -> anyhow::Result<mutes::Mutes> {
    let row = PartitionRow::decode(store.get(&[PROCESSOR])?.as_deref());
    Ok(row.map_err(anyhow::Error::msg)?.mutes)
}

/// Like [`mutes_in`], for the silences for patterns.
#[doc(hidden)]
pub fn silences_in(store: &Store) -> anyhow::Result<PatternSilences> {
    let row = PartitionRow::decode(store.get(&[PROCESSOR])?.as_deref());
    Ok(row.map_err(anyhow::Error::msg)?.silences)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_of_release_0_4_is_read() {
        let written = b"\x01\x08agents-0\x80\xa0\xab\xfe\xf9b\x01\x01a\x01\x03ann\x00\x80\xa0\xab\
            \xfe\xf9b\x01\xd0\xac\xac\xfe\xf9b\x00\x00\x00\x00";
        let row = PartitionRow::decode(Some(written)).unwrap();
        assert_eq!(
            (row.mutes.len(), &row.progress),
            (1, &ChangeProgress::Unknown)
        );
        assert!(row.encode().starts_with(written));
    }
}
