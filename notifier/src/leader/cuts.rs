//! Detects that the states topic or the journal has lost its last records, as after a power cut.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use common::{
    kafka::{
        bookmark::{PartitionLog as _, PartitionReader},
        reader::Positions,
    },
    now_ms,
};
use rdkafka::Offset;

use super::{
    LeaderContext, POLL_TIMEOUT,
    election::LeaderElection,
    journal::{Journal, JournalContent, JournalWriter},
};
use crate::{config::Config, policy::outage::gap::Gap};

/// How long a committed record may take to become readable.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(10);

/// Moves each position in a partition that was cut back to the cut, so that no new record is skipped and no old one is
/// read again. Returns the time of the earliest record that is known to be lost.
pub(super) fn rewind_states(
    parts: &LeaderContext,
    election: &LeaderElection,
    stored: &mut JournalContent,
) -> Result<Option<i64>> {
    let Some(positions) = stored.positions.as_mut().filter(|all| !all.is_empty()) else {
        return Ok(None);
    };
    let within = parts.shared.timeouts.topic_check;
    let ends = election.ends(&Vec::from_iter(positions.keys().copied()), within);
    let times = stored.bookmarks.iter().map(|(partition, last)| {
        let later_ms = last.timestamp_ms.max(last.read_at_ms).saturating_add(1);
        (*partition, Offset::Offset(later_ms))
    });
    let newer = election.offsets_at(times, within);
    let cuts = suspected_cuts(positions, &ends, &newer);
    if cuts.is_empty() {
        return Ok(None);
    }
    let mut reader = PartitionReader::new(&parts.config.states_consumer(), &parts.topic)?;
    let mut lost_ms = Vec::new();
    for (partition, next) in cuts {
        let mut at_ms = now_ms();
        if let Some(last) = stored.bookmarks.get_mut(&partition) {
            // An old record also looks new if its writer's clock was ahead.
            let log = reader.partition(partition);
            if log.offsets()?.contains(&last.offset)
                && log
                    .first_from(last.offset)?
                    .is_some_and(|found| found.is_same(last))
            {
                continue;
            }
            // The times of the bookmark stay, to find a second cut.
            last.offset = next - 1;
            at_ms = last.timestamp_ms;
        }
        positions.insert(partition, next);
        lost_ms.push(at_ms);
    }
    Ok(lost_ms.into_iter().min())
}

/// Where to continue in the partitions that end before their position, or have grown again since they did. `newer` has
/// the first record of each that was written after the position was reached.
pub(super) fn suspected_cuts(
    positions: &Positions,
    ends: &Positions,
    newer: &Positions,
) -> Positions {
    let cuts = positions.iter().filter_map(|(partition, next)| {
        let cut = ends
            .get(partition)
            .into_iter()
            .chain(newer.get(partition))
            .min()?;
        (cut < next).then_some((*partition, *cut))
    });
    cuts.collect()
}

/// Whether a journal that was just opened has all that was written to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JournalIntegrity {
    Whole,
    Cut,
    /// Its last writer has crashed. Records can be lost if the broker has crashed too.
    InDoubt,
}

impl JournalIntegrity {
    /// `stored` is `None` in a journal that is empty or has no such number. `own` is what this process wrote last.
    /// `is_emptied` means that an empty journal has replaced another one.
    pub(super) fn of(
        stored: Option<JournalWriter>,
        is_emptied: bool,
        own: Option<JournalWriter>,
    ) -> Self {
        match (stored, own) {
            (None, _) if is_emptied => Self::Cut,
            (Some(stored), Some(own)) if stored.sequence < own.sequence => Self::Cut,
            (Some(stored), Some(own)) if stored.started_ms == own.started_ms => Self::Whole,
            (Some(stored), _) if !stored.has_stopped => Self::InDoubt,
            _ => Self::Whole,
        }
    }
}

/// For a journal that is [in doubt](JournalIntegrity::InDoubt): reports a gap if its broker has restarted since the last
/// writer's last transaction. A planned reboot looks the same as a power cut, so this is no loss. Call this after the first own write. It works on a thread, so that no notice waits.
pub(super) fn check_broker(parts: &LeaderContext, journal: &Journal, started_ms: i64) {
    let Some((offset, written_ms)) = journal.last_read else {
        return;
    };
    // If this process has outlived the crash, the power has not failed everywhere, and other brokers have kept the records.
    if started_ms < written_ms && journal.is_replicated(parts.shared.timeouts.topic_check) {
        return;
    }
    let config = parts.config.clone();
    let checkpoints = parts.checkpoints.clone();
    let span = tracing::Span::current();
    std::thread::spawn(move || {
        let _span = span.enter();
        let why = match has_new_leader(&config, offset) {
            Ok(false) => return,
            Ok(true) => {
                "the previous notifier and the journal's broker have both restarted".to_owned()
            }
            Err(error) => format!("the journal cannot be checked after a crash: {error:#}"),
        };
        tracing::info!(why, "reporting a gap");
        checkpoints.report_gap(&config.application_id, Gap::unclean(written_ms));
    });
}

/// Was a record after `offset` appended in another leader epoch? Each restart of the leader begins one.
fn has_new_leader(config: &Config, offset: i64) -> Result<bool> {
    let mut log = PartitionReader::new(&config.states_consumer(), &config.journal())?;
    let old = log.first_from(offset)?.context("it has become shorter")?;
    let mut last = old;
    let began = Instant::now();
    while last.leader_epoch == old.leader_epoch && began.elapsed() < VISIBILITY_TIMEOUT {
        match log.first_from(last.offset + 1)? {
            Some(record) => last = record,
            None if last.offset > offset => break,
            None => std::thread::sleep(POLL_TIMEOUT),
        }
    }
    anyhow::ensure!(last.offset > offset, "an open transaction hides its end");
    Ok(last.leader_epoch != old.leader_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_continues_at_the_cut() {
        let at = |offset: Option<i64>| Positions::from_iter(offset.map(|offset| (0, offset)));
        for (case, end, newer, expected) in [
            ("idle", Some(10), None, None),
            ("grown", Some(20), Some(10), None),
            ("no answer", None, None, None),
            ("cut", Some(9), None, Some(9)),
            ("cut and grown", Some(8), Some(6), Some(6)),
            ("grown past the position", Some(20), Some(6), Some(6)),
        ] {
            assert_eq!(
                suspected_cuts(&at(Some(10)), &at(end), &at(newer)),
                at(expected),
                "{case}"
            );
        }
    }

    #[test]
    fn a_journal_is_whole_if_its_last_write_is_known() {
        use JournalIntegrity::{Cut, InDoubt, Whole};
        let by = |started_ms, sequence, has_stopped| {
            Some(JournalWriter {
                started_ms,
                sequence,
                has_stopped,
            })
        };
        let own = by(1, 5, false);
        for (case, stored, is_emptied, own, expected) in [
            ("the first start", None, false, None, Whole),
            ("lost before the first write", None, true, None, Cut),
            ("a lost topic", None, true, own, Cut),
            ("an earlier release", None, false, own, Whole),
            ("opened again", own, false, own, Whole),
            ("an unknown outcome", by(1, 6, false), false, own, Whole),
            ("a lost write", by(1, 4, false), false, own, Cut),
            ("a rollout", by(2, 9, true), false, None, Whole),
            ("a crash", by(2, 9, false), false, None, InDoubt),
        ] {
            assert_eq!(
                JournalIntegrity::of(stored, is_emptied, own),
                expected,
                "{case}"
            );
        }
    }
}
