//! The row that each commit of a task writes: its clock, and what a replay needs to go on from this commit.

use serde::{Deserialize, Serialize};

use super::{clock::LogClock, published::OutputMark, replay::ReplayEnd, rules_id::RulesId};
use crate::store::{
    OBJECT_LAYOUT, Store, StoreError, digest,
    keys::{CLOCK, PROCESSOR},
};

/// First byte of the row.
const LAYOUT: u8 = 1;
/// Maximum length of [`ClockRow::schema_ids`].
const MAX_SCHEMAS: usize = 256;

/// A part of the row that only earlier releases fill.
type Unused = Vec<(i64, i64)>;

/// Why the results of a commit do not follow from the previous commit and the records in between. Rows keep a variant as its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Discontinuity {
    /// The timestamps of the records could not be used.
    WallClock,
    /// An earlier release has made the commit, or was running beside this one. It decides by other rules.
    EarlierRelease,
    /// A topic has lost records, or was replaced.
    LogChanged,
    /// Stored values were adapted to other settings.
    RulesChanged,
    /// The registry did not return the schemas of stored records in time.
    MissingSchema,
    /// The rows come from an export file, or from a replay whose outputs were not published.
    Imported,
}

/// Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockRow {
    /// The time of the partition.
    pub clock: LogClock,
    /// The time of the last processed record. While the next record waits, the clock is ahead of this time.
    pub record_ms: i64,
    /// The time of the processor's last event, if the task [orders its timers](super::hooks::TaskDuties::orders_timers).
    pub event_ms: i64,
    /// All that was due before this time is done, for all keys.
    pub settled_ms: i64,
    /// The next offset of the input partition.
    pub next_offset: i64,
    /// The digest of all objects.
    pub digest: u64,
    /// See [`processor_digest`].
    pub processor_digest: u64,
    /// The schemas of recent records. A processor that stores records needs them after a takeover.
    pub schema_ids: Vec<u32>,
    /// The wall clock when the partition's first task started. Earlier outputs are from before a reset.
    pub created_ms: i64,
    /// See [`RulesId::spelling`].
    pub rules_id: u64,
    /// See [`RulesId::meaning`]. It is stored after all other fields.
    #[serde(skip)]
    pub rules_meaning: u64,
    /// Has the partition ever had another `rules_id`?
    pub has_had_other_rules: bool,
    /// The number of discontinuities so far, and the last one.
    pub discontinuities: Option<(u64, Discontinuity)>,
    /// When the present rules took effect; `None` once they have reached all values.
    pub new_rules_ms: Option<i64>,
    /// Has an import separated the values from their log? Then the time until the next start counts as an outage.
    pub is_interrupted: bool,
    /// Set until a replay has published its differences.
    pub replay: Option<ReplayEnd>,
    /// Up to where the output topic is known to match the store.
    pub outputs: OutputMark,
    /// Has another release written the stored row?
    #[serde(skip)]
    pub is_of_earlier_release: bool,
}

/// The digest of the processor's own row; 0 if it has none.
pub fn processor_digest(row: Option<&[u8]>) -> u64 {
    row.map_or(0, |row| digest::of_row(&[PROCESSOR], row))
}

impl ClockRow {
    /// The committed row; `None` if no commit has written it.
    pub(super) fn read(store: &Store) -> Result<Option<Self>, StoreError> {
        let row = store.get(&[CLOCK])?.map(|row| Self::decode(&row));
        row.transpose().map_err(|why| store.corrupt(&[CLOCK], why))
    }

    /// Reads a row of any release. The error says why it is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            // A row may end before its last four fields, or before what follows them. Zeros give them their defaults.
            [LAYOUT, rest @ ..] => {
                let parts = postcard::from_bytes(&[rest, &[0; 11]].concat());
                let (mut row, _, meaning, copies, _, missing): (Self, Unused, _, _, u8, _) =
                    parts.map_err(|e| e.to_string())?;
                row.clock.copies = copies;
                row.clock.missing = missing;
                row.rules_meaning = meaning;
                let mut own = Vec::new();
                row.encode(&mut own);
                row.is_of_earlier_release = own != bytes;
                Ok(row)
            }
            _ => Err("the row was written by another version of this service".to_owned()),
        }
    }

    /// Appends the row to `out`. It has a byte that identifies the release, because another one may decide by other rules.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(LAYOUT);
        postcard::to_extend(
            &(
                self,
                Unused::new(),
                self.rules_meaning,
                self.clock.copies,
                OBJECT_LAYOUT,
            ),
            &mut *out,
        )
        .unwrap_or_else(|error| unreachable!("a row serialises: {error}"));
        if self.clock.missing.is_some() {
            postcard::to_extend(&self.clock.missing, out)
                .unwrap_or_else(|error| unreachable!("a time serialises: {error}"));
        }
    }

    /// The rules by which the partition was last processed.
    pub fn rules(&self) -> RulesId {
        RulesId::new(self.rules_id, self.rules_meaning)
    }

    /// Counts a point at which a replay may differ from the original run.
    pub fn note(&mut self, why: Discontinuity) {
        let before = self.discontinuities.map_or(0, |(count, _)| count);
        self.discontinuities = Some((before + 1, why));
    }

    /// Remembers that the task has used this schema.
    pub fn note_schema(&mut self, id: u32) {
        self.schema_ids.retain(|known| *known != id);
        if self.schema_ids.len() == MAX_SCHEMAS {
            self.schema_ids.remove(0);
        }
        self.schema_ids.push(id);
    }
}

#[test]
fn a_row_without_the_progress_of_copies_is_of_an_earlier_release() {
    let row = ClockRow::default();
    let mut own = Vec::new();
    row.encode(&mut own);
    assert_eq!(ClockRow::decode(&own).unwrap(), row);
    // These are the parts that release 0.9 writes.
    let mut earlier = vec![LAYOUT];
    postcard::to_extend(&(&row, Unused::new(), row.rules_meaning), &mut earlier).unwrap();
    assert!(ClockRow::decode(&earlier).unwrap().is_of_earlier_release);
}

#[test]
fn the_time_of_missing_records_is_stored_after_all_that_the_previous_release_reads() {
    let mut row = ClockRow::default();
    row.clock.advance(9_000);
    let [mut plain, mut with_missing] = [Vec::new(), Vec::new()];
    row.encode(&mut plain);
    row.clock.note_missing(2_000);
    row.encode(&mut with_missing);
    assert!(with_missing.starts_with(&plain));
    assert_eq!(ClockRow::decode(&with_missing).unwrap(), row);
}
