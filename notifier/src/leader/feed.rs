//! Reads the states topic into the [`NotificationPolicy`], and says when that is up to date.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use ::metrics::counter;
use anyhow::{Result, ensure};
use common::{
    kafka::{
        bookmark::{self, Bookmark, CopySearch, PartitionLog as _, PartitionReader},
        reader::{Positions, ReadEvent, TopicReader},
        record::{DecodeError, TopicRecord},
    },
    now_ms,
    schema::ObjectState,
};
use itertools::Itertools as _;
use tokio::{runtime::Handle, task::JoinSet, time::timeout};

use super::{
    LeaderContext, POLL_TIMEOUT, cuts::suspected_cuts, election::LeaderElection,
    journal::JournalContent, stalls::StallTracker,
};
use crate::{
    config::Timeouts, health::Component, metrics, policy::NotificationPolicy, routing::RouteTarget,
};

/// Maximum number of records between two transactions.
const MAX_BATCH: usize = 1_000;
/// How long one pass of the loop waits until a dead letter is written.
const DEAD_LETTER_TIMEOUT: Duration = Duration::from_millis(500);

/// Replaces the stored positions by those of the same records in a copy of the states topic.
pub(super) fn find_in_copy(parts: &LeaderContext, stored: &mut JournalContent) -> Result<()> {
    let mut reader = PartitionReader::new(&parts.config.states_consumer(), &parts.topic)?;
    for (partition, next) in stored.positions.iter_mut().flatten() {
        let log = reader.partition(*partition);
        let Some(last) = stored.bookmarks.get_mut(partition) else {
            // The journal has no bookmark, but the mirror may have translated the group's offset.
            *next = log.group_offset()?.unwrap_or(0);
            continue;
        };
        *next = match bookmark::in_copy(log, last, 0)? {
            CopySearch::Found(resume) => resume.next,
            // Compaction has removed the record, or the mirror has not reached it.
            CopySearch::Missing { searched_to } => {
                log.first_since(last.timestamp_ms)?.unwrap_or(searched_to)
            }
        };
        // The copy can have later timestamps, which must not look like records after a cut.
        last.offset = *next - 1;
        last.read_at_ms = now_ms();
    }
    Ok(())
}

/// The reader of the states topic.
pub(super) struct StatesFeed<'a> {
    parts: &'a LeaderContext,
    pub(super) states: TopicReader,
    pub(super) positions: Positions,
    /// The last processed record of each partition.
    pub(super) bookmarks: BTreeMap<i32, Bookmark>,
    /// Have the positions changed since the last transaction?
    pub(super) has_moved: bool,
    /// The offsets that the group has committed without a journal. `Some` only at the first start, until all
    /// partitions were read to their end. The journal is not written during this time, so that an interrupted first
    /// start is repeated.
    pub(super) past: Option<Positions>,
    stalls: StallTracker,
    timeouts: Timeouts,
    /// A record that waits for the schema registry, or until it is written to the dead letters.
    parked: Option<TopicRecord>,
    /// Writes the record in `parked` to the dead letters, if it is not a state.
    rejecting: JoinSet<Result<()>>,
    /// The time of the start, or of the last record from a partition whose end was not reached yet.
    read_at: Instant,
}

impl<'a> StatesFeed<'a> {
    /// Continues at the `stored` positions, which are `None` at the first start.
    pub(super) fn open(
        parts: &'a LeaderContext,
        election: &LeaderElection,
        stored: Option<Positions>,
    ) -> Result<Self> {
        let positions = stored.clone().unwrap_or_default();
        let states = TopicReader::open(&parts.config.states_consumer(), &parts.topic, &positions)?;
        let past = stored
            .is_none()
            .then(|| election.committed(states.partitions()));
        let mut past = past.transpose()?;
        // If the group has offsets, nothing was mailed of a partition without one.
        if let Some(past) = past.as_mut().filter(|past| !past.is_empty()) {
            for partition in states.partitions() {
                past.entry(*partition).or_insert(0);
            }
        }
        let timeouts = parts.shared.timeouts;
        Ok(Self {
            parts,
            stalls: StallTracker::new(election.ends(states.partitions(), timeouts.topic_check)),
            timeouts,
            states,
            positions,
            bookmarks: BTreeMap::new(),
            has_moved: false,
            past,
            parked: None,
            rejecting: JoinSet::new(),
            read_at: Instant::now(),
        })
    }

    /// Processes the next records. Returns `true` if notices can be sent now. A record that is parked, for example for
    /// the schema registry, does not delay notices.
    pub(super) fn read(&mut self, policy: &mut NotificationPolicy) -> Result<bool> {
        let mut wait = POLL_TIMEOUT;
        for _ in 0..MAX_BATCH {
            let parked = self.parked.take().map(ReadEvent::Record);
            match parked.unwrap_or_else(|| self.states.next(wait)) {
                ReadEvent::End(partition) => self.end_past(partition),
                ReadEvent::Nothing => return Ok(self.is_up_to_date()),
                ReadEvent::Record(record) => {
                    let is_done = self.process(&record, policy)?;
                    if !is_done {
                        self.parked = Some(record);
                        return Ok(self.is_up_to_date());
                    }
                    self.pass(&record);
                    wait = Duration::ZERO;
                }
            }
        }
        Ok(false)
    }

    /// Moves the position past a processed record.
    fn pass(&mut self, record: &TopicRecord) {
        if self.states.behind().contains(&record.partition) {
            self.read_at = Instant::now();
        }
        self.positions.insert(record.partition, record.offset + 1);
        let bookmark = Bookmark {
            offset: record.offset,
            leader_epoch: -1,
            timestamp_ms: record.timestamp_ms.unwrap_or(0),
            read_at_ms: now_ms(),
            hash: Bookmark::hash(record.key.as_deref(), record.value.as_deref()),
        };
        self.bookmarks.insert(record.partition, bookmark);
        self.has_moved = true;
    }

    /// Does a record block all later ones?
    pub(super) fn is_blocked(&self) -> bool {
        self.parked.is_some()
    }

    /// The offsets for the consumer group. They include the commit markers after the last record, which Kafka's tools
    /// would otherwise show as consumer lag.
    pub(super) fn group_offsets(&self) -> Positions {
        let mut offsets = self.positions.clone();
        offsets.extend(self.states.positions());
        offsets.extend(
            self.parked
                .as_ref()
                .map(|record| (record.partition, record.offset)),
        );
        offsets
    }

    /// Were all partitions read to their end since the start? If some of them cannot be read for [`Timeouts::stall`], notices
    /// are sent nevertheless. Only the first start needs all partitions.
    fn is_up_to_date(&self) -> bool {
        let behind = self.states.behind();
        if behind.is_empty() || self.read_at.elapsed() < self.timeouts.stall {
            return behind.is_empty();
        }
        let why = format!("partition {} cannot be read", behind.iter().join(", "));
        self.parts.shared.health.set_failed(Component::STATES, &why);
        self.past.is_none()
    }

    /// Returns `false` if the caller must call this again with the same record.
    fn process(&mut self, record: &TopicRecord, policy: &mut NotificationPolicy) -> Result<bool> {
        self.check_order(record)?;
        let health = &self.parts.shared.health;
        let now_ms = now_ms();
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        // Warnings about agents use ids of this form. Any agent can create an object, so it could otherwise end the
        // warning about itself.
        if let RouteTarget::Agent(_) = RouteTarget::parse(&key) {
            tracing::warn!(object_id = %key, "ignoring an object whose id is reserved for expected agents");
            return Ok(true);
        }
        let outcome = match record
            .value
            .as_deref()
            .map(|value| Handle::current().block_on(self.parts.reader.read(value)))
        {
            None => {
                policy.deleted(&key, record.timestamp_ms.unwrap_or(now_ms), now_ms);
                "tombstone"
            }
            Some(Ok(state)) => {
                health.set_ok(Component::REGISTRY);
                self.take(record, state, policy)
            }
            Some(Err(DecodeError::Undecodable(reason, detail))) => {
                if !self.reject(record, reason, detail)? {
                    return Ok(false);
                }
                "dead-letter"
            }
            Some(Err(DecodeError::Unavailable(why))) => {
                self.wait_for_registry(&why);
                return Ok(false);
            }
        };
        counter!(metrics::RECORDS, health.labels().with("outcome", outcome)).increment(1);
        Ok(true)
    }

    /// Fails if the consumer has gone back, which it does by itself if its position is beyond the end of a log. After this
    /// error, the next start finds the cut.
    fn check_order(&self, record: &TopicRecord) -> Result<()> {
        let partition = record.partition;
        let next = self.positions.get(&record.partition);
        ensure!(
            next.is_none_or(|next| record.offset >= *next),
            "partition {partition} of the states topic has become shorter"
        );
        Ok(())
    }

    fn wait_for_registry(&self, why: &impl fmt::Display) {
        let health = &self.parts.shared.health;
        if health.is_working(Component::REGISTRY) {
            tracing::warn!("waiting for the schema registry: {why}");
        }
        health.set_failed(Component::REGISTRY, why);
        std::thread::sleep(POLL_TIMEOUT);
    }

    /// Passes a state on. Returns the outcome for the metrics.
    fn take(
        &self,
        record: &TopicRecord,
        state: ObjectState,
        policy: &mut NotificationPolicy,
    ) -> &'static str {
        let object_id = state.object_id.clone();
        let fields = state.fields.clone();
        let since_ms = state.since_ms;
        let now_ms = now_ms();
        let is_first = state.previous_verdict.as_ref() != Some(&state.verdict)
            && state.incident.iter().all(|open| open.pause_count == 0);
        let mailed = self.past.as_ref().map(|past| past.get(&record.partition));
        // Everything before the committed offset was mailed.
        match mailed.map(|mailed| mailed.map(|offset| record.offset < *offset)) {
            None => policy.state(state, now_ms),
            Some(Some(false)) => {
                policy.past_beginning(&state, now_ms);
                policy.state(state, now_ms);
            }
            Some(was_mailed) => policy.past_state(state, was_mailed.is_some(), now_ms),
        }
        let published_ms = record.timestamp_ms.unwrap_or(since_ms);
        policy.published(&object_id, since_ms, published_ms, now_ms);
        if is_first && policy.is_unrouted(&object_id) {
            let fields = fields.and_then(|fields| serde_json::to_string(&fields).ok());
            tracing::warn!(
                object_id,
                fields,
                "no route reports this alarm to any recipient"
            );
            counter!(metrics::ALARMS_UNHEARD, self.parts.shared.health.labels()).increment(1);
        }
        let mut outcome = "no-mail";
        for (to, reason, wait) in policy.explain(&object_id, now_ms) {
            tracing::debug!(object_id, recipient = %to, ?reason, wait = ?wait(), "a notification is pending");
            outcome = "mailed";
        }
        outcome
    }

    /// At the first start, ends the special treatment of old records for a partition that was read to its end.
    fn end_past(&mut self, partition: i32) {
        if let Some(past) = &mut self.past {
            past.insert(partition, 0);
        }
        if self.states.has_caught_up() {
            self.past = None;
            if self
                .stalls
                .since(self.timeouts.stall, Instant::now())
                .is_empty()
            {
                self.parts.shared.health.set_ok(Component::STATES);
            }
        }
        // Store the positions even if the topic is empty. Otherwise the next start would count as the first one again.
        self.has_moved = true;
    }

    /// Writes a record that is not a state to the dead letters. Returns `false` if the dead letter is not written yet.
    fn reject(
        &mut self,
        record: &TopicRecord,
        reason: &'static str,
        detail: String,
    ) -> Result<bool> {
        let partition = record.partition;
        let offset = record.offset;
        let shared = &self.parts.shared;
        if self.rejecting.is_empty() {
            let what = "a record is not a state, writing it to the dead letters";
            tracing::error!(
                topic = record.topic,
                partition,
                offset,
                reason,
                "{what}: {detail}"
            );
            let shared = Arc::clone(shared);
            let record = record.clone();
            let writing = async move { shared.dead_letters.write(&record, reason, &detail).await };
            self.rejecting.spawn(writing);
        }
        let writing = timeout(DEAD_LETTER_TIMEOUT, self.rejecting.join_next());
        let Ok(Some(written)) = Handle::current().block_on(writing) else {
            let record = format!("partition {partition}, offset {offset}");
            let why = format!("the record at {record} is not a state, and cannot be written yet");
            shared.health.set_failed(Component::DEAD_LETTERS, &why);
            return Ok(false);
        };
        written??;
        shared.health.set_ok(Component::DEAD_LETTERS);
        counter!(
            metrics::UNDECODABLE,
            shared.health.labels().with("reason", reason)
        )
        .increment(1);
        Ok(true)
    }

    /// Names the partitions on `/readyz` that have records, but have returned none for [`Timeouts::stall`].
    /// Fails if a partition ends before its position.
    pub(super) fn check_ends(&mut self, election: &LeaderElection) -> Result<()> {
        let error = self.states.take_error().map(|error| format!(": {error}"));
        // `is_up_to_date` covers the start. While a record is parked, no partition is read.
        if !self.states.has_caught_up() || self.parked.is_some() {
            return Ok(());
        }
        let health = &self.parts.shared.health;
        let now = Instant::now();
        let ends = election.ends(self.states.partitions(), self.timeouts.topic_check);
        let cuts = suspected_cuts(&self.positions, &ends, &Positions::new());
        ensure!(cuts.is_empty(), "the states topic has become shorter");
        self.stalls.compare(&self.states.positions(), &ends, now);
        let stalled = self
            .stalls
            .since(self.timeouts.stall, now)
            .iter()
            .join(", ");
        if stalled.is_empty() {
            health.set_ok(Component::STATES);
            return Ok(());
        }
        let why = format!("partition {stalled} cannot be read") + &error.unwrap_or_default();
        tracing::warn!(topic = self.parts.topic, "{why}");
        health.set_failed(Component::STATES, &why);
        Ok(())
    }
}
