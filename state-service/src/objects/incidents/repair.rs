//! Writes the records again that the incidents topic has lost in an outage of Kafka. The last states show what they were.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Result;
use common::{
    kafka::{
        KafkaArgs, RecordWriter,
        reader::{TopicReader, offline_settings},
        record::ValueDecoder,
        topics::TopicNames,
    },
    process::time::now_ms,
    schema::{Event, INCIDENT_EVENT, IncidentEvent},
};
use rdkafka::producer::FutureRecord;
use tokio::{sync::mpsc, time::sleep};

use super::{
    IncidentService,
    archive::{ArchiveEntry, ArchiveReader},
    listed,
    selection::ListedIncident,
};
use crate::cluster::lag::MAX_LAG_MS;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Kafka must work for this many polls before a comparison, so that the tasks can correct the states topic first.
const QUIET_POLLS: u32 = 20;
/// At most this many of the last states are read, from all partitions together.
const MAX_STATES: i64 = 20_000;
/// Older states are not read, because the retention may have deleted their incidents; in ms.
const MAX_AGE_MS: i64 = 24 * 3_600_000;

/// The last version of each incident, by its id.
type Incidents = BTreeMap<String, ListedIncident>;

/// Compares the topics after the start, and after each outage of Kafka. Of all instances, the owner of partition 0 does so.
pub(crate) async fn run(service: Arc<IncidentService>, kafka: KafkaArgs, application_id: String) {
    let (query, mut polls) = (&service.objects.cluster.query, 0_u32);
    while service.archive.is_ok() {
        sleep(POLL_INTERVAL).await;
        let is_current = query.complete_until_ms(0) >= Some(now_ms() - MAX_LAG_MS);
        polls = if query.is_connected() {
            polls.saturating_add(is_current.into())
        } else {
            0
        };
        if polls == QUIET_POLLS {
            polls += 1;
            if let Err(error) = service.repair(&kafka, &application_id).await {
                tracing::warn!(
                    "cannot compare the incidents topic with the states, retrying: {error:#}"
                );
                polls = 0;
            }
        }
    }
}

/// The record that the archive lacks, if any. `has_end` is `None` if it has no record of the incident.
fn missing_record(
    mut listed: ListedIncident,
    has_end: Option<bool>,
    now_ms: i64,
) -> Option<IncidentEvent> {
    let (event, at_ms) = match (has_end, listed.incident.over_ms) {
        (None | Some(false), Some(over_ms)) if over_ms < now_ms - MAX_LAG_MS => {
            listed.incident.close(over_ms);
            (Event::Over, over_ms)
        }
        (None, _) if (MAX_LAG_MS..MAX_AGE_MS).contains(&(now_ms - listed.incident.began_ms)) => {
            (Event::Began, listed.incident.began_ms)
        }
        _ => return None,
    };
    Some(IncidentEvent {
        object_id: listed.object_id,
        event,
        at_ms,
        operator: None,
        incident: listed.incident,
    })
}

impl IncidentService {
    async fn repair(&self, kafka: &KafkaArgs, application_id: &str) -> Result<()> {
        let (mut incidents, mut confirmed) = (
            self.last_incidents(kafka, application_id).await?,
            Incidents::new(),
        );
        for event in self.missing(incidents.clone()).await? {
            // An incident can go on without a new state, or its partition can be behind.
            let state = self.objects.current_state(&event.object_id).await?;
            let is_open = state
                .and_then(listed)
                .is_some_and(|open| open.incident.id == event.incident.id);
            if event.event == Event::Began || !is_open {
                confirmed.extend(incidents.remove_entry(&event.incident.id));
            }
        }
        // Read the archive again, because an incident may have ended just now.
        let missing = self.missing(confirmed).await?;
        if missing.is_empty() {
            return Ok(());
        }
        let topic = TopicNames::of(application_id).incidents;
        tracing::warn!(
            topic,
            records = missing.len(),
            "the topic has lost records; writing them again"
        );
        let encoder = self.objects.registry.encoder(&topic, INCIDENT_EVENT).await;
        let writer = RecordWriter::new(&kafka.producer("incidents"))?;
        for event in missing {
            let value = encoder.encode(&event)?;
            writer
                .write(
                    FutureRecord::to(&topic)
                        .key(&event.incident.id)
                        .payload(&value),
                )
                .await?;
        }
        Ok(())
    }

    /// The incidents in the last states.
    async fn last_incidents(&self, kafka: &KafkaArgs, application_id: &str) -> Result<Incidents> {
        let (mut consumer, topic) = (
            offline_settings(kafka, "incidents"),
            TopicNames::of(application_id).states,
        );
        // The service has the permission only for this group.
        consumer.set("group.id", application_id);
        let (sender, mut values) = mpsc::channel(16);
        let read = move |found: &mpsc::Sender<Result<Vec<u8>>>| {
            let mut states = TopicReader::connect(&consumer, &topic)?;
            let offsets = states.offsets(now_ms() - MAX_AGE_MS)?;
            let each = MAX_STATES / i64::try_from(offsets.len())?;
            states.start(
                (0..).zip(
                    offsets
                        .iter()
                        .map(|all| all.start.max(all.end - each)..all.end),
                ),
            )?;
            while let Some(record) = states.next_record()? {
                found.blocking_send(Ok(record.value.unwrap_or_default()))?;
            }
            Ok(())
        };
        // A blocking task of tokio would delay the end of the process while Kafka does not answer.
        std::thread::Builder::new()
            .name("archive-repair".to_owned())
            .spawn(move || {
                if let Err(error) = read(&sender) {
                    drop(sender.blocking_send(Err(error)));
                }
            })?;
        let (decoder, mut incidents) = (
            ValueDecoder::with_fallback(common::schema::STATE, self.objects.registry.clone())?,
            Incidents::new(),
        );
        while let Some(value) = values.recv().await {
            let found = decoder.read(&value?).await.ok().and_then(listed);
            incidents.extend(found.map(|found| (found.incident.id.clone(), found)));
        }
        Ok(incidents)
    }

    /// The records that the archive lacks about these incidents.
    async fn missing(&self, incidents: Incidents) -> Result<Vec<IncidentEvent>> {
        let Some(first_ms) = incidents.values().map(|one| one.incident.began_ms).min() else {
            return Ok(Vec::new());
        };
        let (mut has_end, now_ms) = (BTreeMap::new(), now_ms());
        let note = |entry| {
            if let ArchiveEntry::Event(found) = entry {
                *has_end.entry(found.incident.id).or_default() |=
                    matches!(found.event, Event::Over | Event::Deleted);
            }
        };
        let read = |archive: &mut ArchiveReader<'_>| {
            archive.read(
                &(first_ms..=i64::MAX),
                |id, _| incidents.contains_key(id),
                note,
            )
        };
        self.archive()?
            .open_unindexed(first_ms.max(now_ms - MAX_AGE_MS), read)
            .await?;
        let all = incidents.into_iter();
        Ok(all
            .filter_map(|(id, one)| missing_record(one, has_end.get(&id).copied(), now_ms))
            .collect())
    }
}

#[test]
fn the_archive_gets_only_what_it_should_have_by_now() {
    use common::schema::{Incident, Severity};
    for (has_end, over_ms, now_ms, expected) in [
        (None, None, 1_000, None),
        (None, None, 60_000, Some(Event::Began)),
        (None, None, 2 * MAX_AGE_MS, None),
        (Some(false), None, 60_000, None),
        (Some(false), Some(59_000), 60_000, None),
        (Some(false), Some(30_000), 60_000, Some(Event::Over)),
        (None, Some(30_000), 60_000, Some(Event::Over)),
        (Some(true), Some(30_000), 60_000, None),
    ] {
        let incident = Incident {
            over_ms,
            ..Incident::begin(b"shop", "DOWN", Severity::Critical, 0)
        };
        let found = missing_record(
            ListedIncident {
                object_id: "shop".to_owned(),
                incident,
            },
            has_end,
            now_ms,
        );
        assert_eq!(
            found.map(|found| found.event),
            expected,
            "{has_end:?} {over_ms:?} {now_ms}"
        );
    }
}
