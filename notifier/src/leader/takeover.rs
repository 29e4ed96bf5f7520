//! Opens the journal for a notifier that has become active, and finds out whether Kafka has lost records meanwhile.

use anyhow::Context as _;
use common::now_ms;

use super::{
    LeaderContext, LeaderMemory,
    cuts::{self, JournalIntegrity},
    election::LeaderElection,
    feed,
    journal::{Journal, JournalContent, TopicChange},
};

/// If the previous notifier has crashed and its checkpoint is older than this, Kafka was probably down too; in ms.
const MAX_TAKEOVER_MS: i64 = 30_000;

/// The journal as the previous notifier has left it.
pub(super) struct Takeover {
    pub(super) journal: Journal,
    pub(super) stored: JournalContent,
    pub(super) integrity: JournalIntegrity,
    /// May states have been lost, so that the journal must be compared with the state service?
    pub(super) has_gap: bool,
}

impl Takeover {
    /// Fences the previous notifier, and reads its journal. Blocks.
    pub(super) fn open(
        parts: &LeaderContext,
        election: &LeaderElection,
        memory: &LeaderMemory,
    ) -> anyhow::Result<Self> {
        let config = &parts.config;
        let within = parts.shared.timeouts.topic_check;
        let (mut journal, mut stored) = Journal::open(&config.kafka, &config.journal())?;
        let is_emptied = stored.positions.is_none() && memory.knew_other_journal(election, within);
        let integrity = JournalIntegrity::of(journal.writer(), is_emptied, memory.written);
        if integrity == JournalIntegrity::Cut {
            let since_ms = journal.last_read.map_or_else(now_ms, |(_, at_ms)| at_ms);
            parts.report_loss(since_ms, "the journal has become shorter");
        }
        let are_states_cut = find_positions(parts, election, &mut journal, &mut stored)?;
        let is_journal_cut = match integrity {
            JournalIntegrity::Whole => false,
            JournalIntegrity::Cut => true,
            JournalIntegrity::InDoubt => journal
                .checkpoint()
                .is_some_and(|checkpoint| now_ms() - checkpoint.at_ms > MAX_TAKEOVER_MS),
        };
        Ok(Self {
            journal,
            stored,
            integrity,
            has_gap: are_states_cut || is_journal_cut,
        })
    }
}

/// Corrects the stored positions if the states topic was replaced, copied or cut. Returns `true` if it was cut.
fn find_positions(
    parts: &LeaderContext,
    election: &LeaderElection,
    journal: &mut Journal,
    stored: &mut JournalContent,
) -> anyhow::Result<bool> {
    let topic = &parts.topic;
    match journal.topic_change(topic, parts.shared.timeouts.topic_check) {
        Some(TopicChange::Recreated) => {
            tracing::warn!(
                topic,
                "the topic was deleted and created again, reading it from its beginning"
            );
            stored.positions = Some(Default::default());
            stored.bookmarks = Default::default();
        }
        Some(TopicChange::Copied) => {
            feed::find_in_copy(parts, stored)
                .context("cannot find the positions in the copied topic")?;
            tracing::warn!(
                topic,
                "the topic was copied from another cluster; continuing after the last processed states"
            );
        }
        None => {
            if let Some(since_ms) = cuts::rewind_states(parts, election, stored)? {
                parts.report_loss(since_ms, "the states topic has become shorter");
                return Ok(true);
            }
        }
    }
    Ok(false)
}
