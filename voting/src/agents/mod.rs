//! What a partition knows about agents, apart from their votes.

use serde::{Deserialize, Serialize};
use streams::store::{Store, keys::PROCESSOR};

use self::changes::{ChangeQueue, Suppressions};
use super::{
    silences::PatternSilences,
    votes::row_part::{ReadError, append},
};

pub mod activity;
pub mod changes;
pub mod late;
pub mod missed;
pub mod mutes;
pub mod signatures;

/// First byte of a [`PartitionRow`].
const ROW_LAYOUT: u8 = 1;

/// What the processor stores about its whole partition. A partition that has never had a mute, a silence for patterns or a
/// signed command has no such row.
#[derive(Debug, Default)]
pub(crate) struct PartitionRow {
    pub(crate) present: Suppressions,
    pub(crate) replays: signatures::ReplayGuard,
    pub(crate) progress: ChangeProgress,
    pub(crate) queue: ChangeQueue,
}

/// Have the changes that are not in the queue reached all objects?
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChangeProgress {
    #[default]
    Done,
    /// One change, with its time. Reading a row turns this into [`Self::Unknown`].
    Pending(std::ops::Range<i64>),
    /// The row does not say, for example after an import. So a sweep checks all objects.
    Unknown,
}

impl PartitionRow {
    /// The row ends after its last part that is in use.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Suppressions {
            mutes, silences, ..
        } = &self.present;
        // While the queue has changes, it replaces the progress.
        let progress = match self.queue.len() {
            0 => &self.progress,
            _ => &ChangeProgress::Unknown,
        };
        let mut row = vec![ROW_LAYOUT];
        append(&mut row, &(mutes, &self.replays, progress));
        if self.queue.was_used() {
            append(&mut row, &(silences, &self.queue));
        } else if !silences.is_empty() || silences.changed_ms != 0 {
            append(&mut row, silences);
        }
        if self.queue.len() > 0 {
            append(&mut row, &self.queue.operators());
        }
        row
    }

    pub(crate) fn decode(row: Option<&[u8]>) -> Result<Self, String> {
        match row {
            None => Ok(Self::default()),
            Some([ROW_LAYOUT, rest @ ..]) => Self::read(rest).map_err(|e| e.to_string()),
            Some(_) => Err("the row was written by another version of this service".to_owned()),
        }
    }

    fn read(mut rest: &[u8]) -> Result<Self, ReadError> {
        let mut row = Self::default();
        ((row.present.mutes, row.replays), rest) = postcard::take_from_bytes(rest)?;
        (row.progress, rest) =
            postcard::take_from_bytes(rest).unwrap_or((ChangeProgress::Unknown, &[]));
        if !rest.is_empty() {
            (row.present.silences, rest) = postcard::take_from_bytes(rest)?;
        }
        if !rest.is_empty() {
            (row.queue, rest) = postcard::take_from_bytes(rest)?;
            row.queue.attach(&mut row.present);
        }
        if !rest.is_empty() {
            row.queue.set_operators(postcard::from_bytes(rest)?);
        }
        if row.queue.len() > 0 {
            row.progress = ChangeProgress::Done;
        } else if row.progress != ChangeProgress::Done {
            row.progress = ChangeProgress::Unknown;
        }
        Ok(row)
    }
}

/// The committed mutes of a partition.
///
/// # Errors
/// The store fails, or the row is damaged.
pub fn mutes_in(store: &Store) -> anyhow::Result<mutes::Mutes> {
    let row = PartitionRow::decode(store.get(&[PROCESSOR])?.as_deref());
    Ok(row.map_err(anyhow::Error::msg)?.present.mutes)
}

/// Like [`mutes_in`], for the silences for patterns.
pub fn silences_in(store: &Store) -> anyhow::Result<PatternSilences> {
    let row = PartitionRow::decode(store.get(&[PROCESSOR])?.as_deref());
    Ok(row.map_err(anyhow::Error::msg)?.present.silences)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_of_release_0_5_is_read() {
        let written =
            b"\x01\x08agents-0\xd4\xb9\x91\xfc\xd9h\x01\x01a\x00\x00\xd4\xb9\x91\xfc\xd9h\
            \x00\x00\x00\x00\x00\x00\xf0\xb6\x91\xfc\xd9h\x01\x02s1\x01\x01*\x00\x00\
            \xf0\xb6\x91\xfc\xd9h\xf0\xb6\x91\xfc\xd9h\xf0\xf0\xc8\xff\xd9h";
        let row = PartitionRow::decode(Some(written)).unwrap();
        assert_eq!((row.present.mutes.len(), row.queue.len()), (1, 0));
        assert!(row.present.silences.covers(
            "s1",
            &common::schema::pattern::ParsedId::new("shop.example.com")
        ));
        assert_eq!(row.encode(), written);
    }

    #[test]
    fn the_row_of_release_0_4_is_read() {
        let written = b"\x01\x08agents-0\x80\xa0\xab\xfe\xf9b\x01\x01a\x01\x03ann\x00\x80\xa0\xab\
            \xfe\xf9b\x01\xd0\xac\xac\xfe\xf9b\x00\x00\x00\x00";
        let row = PartitionRow::decode(Some(written)).unwrap();
        assert_eq!(
            (row.present.mutes.len(), &row.progress),
            (1, &ChangeProgress::Unknown)
        );
        assert!(row.encode().starts_with(written));
    }
}
