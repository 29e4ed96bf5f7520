//! Checks that all records were processed. Then the committed offset of the consumer group is at the end of each
//! partition. With a source topic, the service must also have noticed that all copies have arrived.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use e2e::topics::Record;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::{Offset, TopicPartitionList};

use super::ledger::{Written, content};
use super::{Checker, Class, Finding, input};
use crate::now_ms;

/// Decides when all records are processed. The service forwards a record on a wrong partition in the same transaction
/// that commits its offset. So when all offsets are committed, the topic must be read once more. All records are
/// processed only if this read finds no new ones.
#[derive(Default)]
struct Rest {
    all_committed: bool,
}

impl Rest {
    /// Call this after the topic was read. `new` is the number of new records. Returns whether all records are
    /// processed.
    fn is_at_rest(&mut self, new: usize) -> bool {
        self.all_committed &= new == 0;
        self.all_committed
    }

    /// Call this after the committed offsets were read. `behind` is the number of partitions whose committed offset is
    /// not at the end.
    fn looked(&mut self, behind: usize) {
        self.all_committed = behind == 0;
    }
}

/// The partitions whose timers may still wait for copies. That can last long if the copier has moved several times.
struct BlockedTimers {
    /// When the writing ended, in ms since 1970.
    paused_ms: i64,
    partitions: BTreeSet<i32>,
}

impl BlockedTimers {
    fn add(&mut self, tick: &Record) -> Result<()> {
        let content: serde_json::Value =
            serde_json::from_slice(tick.value.as_deref().unwrap_or_default())?;
        let has_timers = content["repeats"] == true;
        if has_timers && content["copied_until_ms"].as_i64() < Some(self.paused_ms) {
            self.partitions.insert(tick.partition);
        } else {
            self.partitions.remove(&tick.partition);
        }
        Ok(())
    }
}

impl Checker {
    /// Waits until all records are processed. Returns those that are new since the last round.
    pub(super) fn processed(
        &mut self,
        patience: Duration,
    ) -> Result<(input::Stretch, Vec<Finding>)> {
        let deadline = Instant::now() + patience;
        let mut input = input::Stretch::new();
        let mut rest = Rest::default();
        let mut blocked = BlockedTimers {
            paused_ms: now_ms(),
            partitions: BTreeSet::new(),
        };
        loop {
            let new = self.input.advance_with_originals()?;
            // The service goes on writing ticks.
            let is_at_rest = rest.is_at_rest(new.iter().filter(|(one, _)| !one.is_tick()).count());
            for (record, original_ms) in new {
                let place = (record.partition, record.offset);
                self.originals
                    .extend(original_ms.map(|at_ms| (place, at_ms)));
                if !record.is_tick() {
                    self.input_ends.insert(record.partition, record.offset + 1);
                } else if self.place.has_source_topic {
                    blocked.add(&record)?;
                }
                let judged = self.reader.judge(&record)?;
                if self.copies.count(&record) || matches!(judged, input::Judged::Position) {
                    self.ledger.wrote(vec![Written {
                        at: Some(place),
                        content: content(record.key.as_deref(), record.value.as_deref()),
                    }]);
                }
                input.push((record, judged));
            }
            if is_at_rest {
                input.sort_by_key(|(record, _)| (record.partition, record.offset));
                return Ok((input, Vec::new()));
            }
            let behind = match self.behind() {
                // While brokers restart, the group can get another coordinator. So errors are expected until the
                // deadline.
                Err(_) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(50));
                    continue;
                }
                behind => behind.context("cannot read the committed offsets of the reports")?,
            };
            rest.looked(behind.len() + self.copies.missing() + blocked.partitions.len());
            if Instant::now() > deadline {
                let lost = behind.into_iter().map(|(partition, committed, end)| {
                    let what = format!(
                        "group {} has committed offset {committed} of {} partition {partition}, whose records go to \
                         {end}, and does not go on",
                        self.place.application_id, self.names.reports
                    );
                    Finding::new(Class::Lost, "offsets", what)
                });
                let lost = lost.collect();
                input.sort_by_key(|(record, _)| (record.partition, record.offset));
                return Ok((input, lost));
            }
            if !rest.all_committed {
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }

    /// The partitions whose committed offset is not at the end, each as (partition, committed offset, end).
    fn behind(&self) -> Result<Vec<(i32, i64, i64)>> {
        let mut wanted = TopicPartitionList::new();
        for partition in 0..self.place.partitions {
            wanted.add_partition(&self.names.reports, partition);
        }
        // Create a new consumer for each call, because an old one can still use a coordinator that was killed.
        let config = self
            .place
            .kafka
            .consumer("soak", &self.place.application_id);
        let group: BaseConsumer = config.create()?;
        let committed = group.committed_offsets(wanted, Duration::from_secs(10))?;
        let mut behind = Vec::new();
        for element in committed.elements() {
            let offset = match element.offset() {
                Offset::Offset(offset) => offset,
                _ => 0,
            };
            let end = self.input_ends.get(&element.partition());
            let end = end.copied().unwrap_or(0);
            if offset < end {
                behind.push((element.partition(), offset, end));
            }
        }
        Ok(behind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rests_when_nothing_is_new_after_the_offsets() {
        let mut rest = Rest::default();
        // Each case has the number of new records, the number of partitions that are behind, and whether all records
        // are processed. The second is `None` if the coordinator did not answer.
        let looks = [
            (3, Some(1), false),
            (0, Some(0), false),
            // A record came that was forwarded in the transaction with the last offsets.
            (1, None, false),
            (0, Some(1), false),
            (0, Some(0), false),
            (0, Some(0), true),
        ];
        for (new, behind, expected) in looks {
            assert_eq!(rest.is_at_rest(new), expected, "{new} new");
            if let Some(behind) = behind {
                rest.looked(behind);
            }
        }
    }
}
