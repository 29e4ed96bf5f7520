//! Finds where the replay of the reports topic must begin, so that it has the votes and incidents of `--since`.
//!
//! A report with `valid_until_ms` can count for days, but most applications have no such reports. So the replay goes back
//! that far only if a sample of the earlier records has one.

use std::{ops::Range, time::Duration};

use common::{avro::wire, process::output};
use engine::scenario::Scenario;

use super::ReplayFactory;
use crate::{
    objects::incidents::rules::{RuleFlags, as_ms},
    tools::offline::time,
};

/// Maximum number of records in the sample.
const SAMPLE_RECORDS: i64 = 50_000;

/// When the replay begins, in ms since 1970. `asked` is the value of `--warm-up`.
pub(super) fn begin_ms<S: Scenario>(
    factory: &ReplayFactory<'_, S>,
    since_ms: i64,
    asked: Option<Duration>,
) -> anyhow::Result<i64> {
    let usual_ms = since_ms.saturating_sub(factory.earlier_ms());
    if let Some(asked) = asked {
        return Ok(usual_ms.min(since_ms.saturating_sub(as_ms(asked))));
    }
    let [today_ms, new_ms] = factory.rules.map(RuleFlags::max_validity_ms);
    let earliest_ms = usual_ms.saturating_sub(today_ms.max(new_ms));
    let application = factory.application;
    let mut topic = application.open(&application.names.reports)?;
    let starts = topic
        .offsets(earliest_ms)?
        .into_iter()
        .zip(topic.offsets(usual_ms)?);
    let earlier: Vec<_> = starts
        .map(|(earliest, usual)| earliest.start..usual.start)
        .collect();
    let sample = newest(&earlier, SAMPLE_RECORDS);
    topic.start((0..).zip(sample.iter().cloned()))?;
    let (mut pace, mut records) = (application.pace(SAMPLE_RECORDS), 0);
    while let Some(record) = topic.next_record()? {
        let value = record.value.unwrap_or_default();
        if let Ok(schema) = application.schema_of(&value)?
            && let Ok(fields) = factory
                .codecs
                .checks()
                .read(&schema, &value[wire::HEADER_LEN..])
            && fields.valid_until_ms.is_some()
        {
            return Ok(earliest_ms);
        }
        records += 1;
        pace.keep(records);
    }
    if sample != earlier {
        output::complain(format!(
            "the replay begins at {} UTC, because the {records} records before that have no valid_until_ms; if older \
             reports have it, set --warm-up to their longest validity",
            time(usual_ms)
        ));
    }
    Ok(usual_ms)
}

/// The last offsets of each partition, at most `most` in all. The partitions share what the smaller ones do not need.
fn newest(partitions: &[Range<i64>], most: i64) -> Vec<Range<i64>> {
    let mut sample = partitions.to_vec();
    let mut by_size: Vec<_> = sample.iter_mut().collect();
    by_size.sort_by_key(|offsets| offsets.end - offsets.start);
    let (mut left, mut sharers) = (most, i64::try_from(partitions.len()).unwrap_or(i64::MAX));
    for offsets in by_size {
        offsets.start = offsets.start.max(offsets.end - left / sharers);
        left -= offsets.end - offsets.start;
        sharers -= 1;
    }
    sample
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_has_all_records_if_they_fit_and_else_the_newest() {
        let cases = [
            ([0..0, 5..5], [0..0, 5..5]),
            ([0..9, 5..6], [0..9, 5..6]),
            ([0..100, 5..7], [92..100, 5..7]),
            ([0..100, 0..50], [95..100, 45..50]),
        ];
        for (partitions, expected) in cases {
            assert_eq!(newest(&partitions, 10), expected);
        }
    }
}
