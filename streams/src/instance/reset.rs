//! Finds and fences the instances of an application, so that its state can be replaced. [`execute`] deletes the state: its
//! offsets, changelog, membership topics and local stores. The input and output topics are kept.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
    time::Instant,
};

use anyhow::{Context as _, bail};
use common::kafka::{
    self, KafkaArgs, KafkaContext, RecordWriter,
    permissions::{self, MissingAcls, Need, Operation},
    topics::TopicNames,
};
use rdkafka::{
    Offset, TopicPartitionList,
    admin::{AdminClient, AdminOptions},
    consumer::Consumer as _,
    error::RDKafkaErrorCode,
    producer::FutureRecord,
};

use super::identity::{self, InstanceFolder};
use crate::{
    kafka::transactional::is_refused,
    membership::{
        Assignment, InstanceId, InstanceRow, InstanceStatus, Plan, PlanRow,
        link::{self, Link, MembershipUpdate},
    },
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
use crate::membership::heartbeat::HEARTBEAT_INTERVAL;

/// Time for reading the membership topics.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to listen for heartbeats; a running instance sends several in this time.
const LISTEN: Duration = Duration::from_secs(2);

/// The application to reset.
#[derive(Debug, Clone)]
pub struct ResetTarget {
    /// Connection settings for Kafka.
    pub kafka: KafkaArgs,
    /// Application id.
    pub application_id: String,
    /// State directory of the application's instances on this machine.
    pub state_dir: PathBuf,
}

/// Everything that a reset would delete.
#[derive(Debug)]
pub struct ResetPlan {
    /// Running instances. An application with running instances cannot be reset.
    pub active: Vec<InstanceId>,
    /// Instances that have not left but send no heartbeats. They may be suspended, so their producers are fenced.
    pub silent: Vec<InstanceId>,
    /// All instances that have a row.
    instances: Vec<InstanceId>,
    /// The transactional ids of all instances.
    transactional_ids: Vec<String>,
    /// The number of partitions in the last plan.
    pub partitions: Option<u32>,
    /// The committed offset and the end offset of each input partition.
    pub offsets: Vec<(Option<i64>, i64)>,
    /// The existing internal topics, with their number of records.
    pub internal: Vec<(String, i64)>,
    /// Folders of the application's instances on this machine.
    pub slots: Vec<InstanceFolder>,
}

impl ResetPlan {
    /// Is there nothing to reset?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.internal.is_empty()
            && self.slots.is_empty()
            && self.offsets.iter().all(|(offset, _)| offset.is_none())
    }
}

/// The permissions that a reset needs, apart from the transactional ids.
fn needs(application_id: &str, names: &TopicNames) -> Vec<Need> {
    use Operation::{Delete, Describe, Read};
    vec![
        Need::topic(&names.reports, &[Describe]),
        Need::topic(&names.changelog, &[Delete]),
        Need::topic(&names.instances, &[Read, Delete]),
        Need::topic(&names.plans, &[Read, Delete]),
        Need::group(application_id, &[Delete]),
    ]
}

/// Collects everything that [`execute`] would delete. Blocks for some seconds.
///
/// # Errors
/// Fails if the brokers do not answer or the state directory cannot be read.
pub fn survey(target: &ResetTarget) -> anyhow::Result<ResetPlan> {
    let id = &target.application_id;
    survey_with(target, &needs(id, &TopicNames::of(id)), true)
}

/// Like [`survey`], without the offsets, which Kafka withholds while the transaction of a killed instance is open. It asks for no
/// permission to delete anything.
pub fn survey_without_offsets(target: &ResetTarget) -> anyhow::Result<ResetPlan> {
    let id = &target.application_id;
    let names = TopicNames::of(id);
    let read = [Operation::Read];
    let needs = [
        Need::topic(&names.instances, &read),
        Need::topic(&names.plans, &read),
        Need::group(id, &read),
    ];
    survey_with(target, &needs, false)
}

/// The instances that send heartbeats. Blocks for some seconds.
pub fn running_instances(
    kafka: &KafkaArgs,
    application_id: &str,
) -> anyhow::Result<Vec<InstanceId>> {
    Ok(listen(kafka, application_id)?.alive.into_iter().collect())
}

fn survey_with(
    target: &ResetTarget,
    needs: &[Need],
    has_offsets: bool,
) -> anyhow::Result<ResetPlan> {
    let id = &target.application_id;
    let names = TopicNames::of(id);
    let client = target.kafka.consumer(&format!("{id}-reset"), id);
    let client: kafka::Consumer = kafka::create(&client)?;
    let answer = permissions::ask(client.client(), needs, REQUEST_TIMEOUT);
    kafka::native::serve_logs(client.client());
    let mut lacking = answer.context("the brokers do not answer")?.lacking;
    lacking.extend(permissions::refused_groups(
        &target.kafka,
        needs,
        REQUEST_TIMEOUT,
    ));
    if !lacking.is_empty() {
        return Err(MissingAcls(lacking).into());
    }
    let metadata = client
        .fetch_metadata(None, REQUEST_TIMEOUT)
        .context("the brokers do not answer")?;
    let partitions = |name: &str| {
        let mut topics = metadata.topics().iter();
        let topic = topics.find(|topic| topic.name() == name);
        let count = topic.map_or(0, |topic| topic.partitions().len());
        i32::try_from(count).unwrap_or(i32::MAX)
    };
    let mut internal = Vec::new();
    for name in [&names.changelog, &names.plans, &names.instances] {
        if partitions(name) > 0 {
            internal.push((name.clone(), records(&client, name, partitions(name))?));
        }
    }
    let rows = match partitions(&names.instances).min(partitions(&names.plans)) {
        0 => InstanceRows::default(),
        _ => listen(&target.kafka, id)?,
    };
    let silent = |id: &&InstanceId| !rows.alive.contains(*id);
    let present = rows
        .all
        .iter()
        .filter(|(_, row)| row.status == InstanceStatus::Present);
    Ok(ResetPlan {
        silent: present.map(|(id, _)| id).filter(silent).cloned().collect(),
        partitions: rows.partitions,
        instances: rows.all.keys().cloned().collect(),
        active: rows.alive.into_iter().collect(),
        transactional_ids: rows
            .all
            .into_values()
            .flat_map(|row| row.transactional_ids)
            .collect(),
        offsets: if has_offsets {
            offsets(&client, &names.reports, partitions(&names.reports))?
        } else {
            Vec::new()
        },
        internal,
        slots: identity::slots(&target.state_dir, id)?,
    })
}

#[derive(Default)]
struct InstanceRows {
    all: BTreeMap<InstanceId, InstanceRow>,
    alive: BTreeSet<InstanceId>,
    partitions: Option<u32>,
}

/// Reads the rows of all instances, and then listens for heartbeats.
fn listen(kafka: &KafkaArgs, application_id: &str) -> anyhow::Result<InstanceRows> {
    let mut rows = InstanceRows::default();
    let client_id = format!("{application_id}-reset");
    let mut link = Link::new(
        kafka,
        &TopicNames::of(application_id),
        application_id,
        &client_id,
    )?;
    link.read_to_end(READ_TIMEOUT, &|| true, &mut |update| match update {
        MembershipUpdate::Row(id, Some(row)) => _ = rows.all.insert(id, row),
        MembershipUpdate::Plan(PlanRow::Known(plan)) => {
            rows.partitions = plan.tasks.len().try_into().ok();
        }
        _ => {}
    })?;
    // A lone or distant instance says that its heartbeats are rarer.
    let present = rows
        .all
        .values()
        .filter(|row| row.status == InstanceStatus::Present);
    let longest = present
        .map(|row| HEARTBEAT_INTERVAL * row.suspected_after())
        .fold(LISTEN, Duration::max);
    let deadline = Instant::now() + longest;
    while Instant::now() < deadline {
        link.poll(Duration::from_millis(50), &mut |update| {
            if let MembershipUpdate::Row(id, Some(row)) = update {
                if row.status == InstanceStatus::Present {
                    rows.alive.insert(id.clone());
                }
                rows.all.insert(id, row);
            }
        });
    }
    Ok(rows)
}

fn records(client: &kafka::Consumer, topic: &str, partitions: i32) -> anyhow::Result<i64> {
    let mut sum = 0;
    for partition in 0..partitions {
        let (low, high) = client.fetch_watermarks(topic, partition, REQUEST_TIMEOUT)?;
        sum += high - low;
    }
    Ok(sum)
}

fn offsets(
    client: &kafka::Consumer,
    input: &str,
    partitions: i32,
) -> anyhow::Result<Vec<(Option<i64>, i64)>> {
    let mut list = TopicPartitionList::new();
    for partition in 0..partitions {
        list.add_partition(input, partition);
    }
    let committed = client
        .committed_offsets(list, REQUEST_TIMEOUT)
        .context(
            "cannot read the committed offsets; after a crash, Kafka may return them only after a minute: try again",
        )?;
    let mut offsets = Vec::new();
    for element in committed.elements() {
        let (_, end) = client.fetch_watermarks(input, element.partition(), REQUEST_TIMEOUT)?;
        let offset = match element.offset() {
            Offset::Offset(offset) => Some(offset),
            _ => None,
        };
        offsets.push((offset, end));
    }
    Ok(offsets)
}

/// Fences the leader and these transactional ids. Retries until it succeeds.
fn fence(kafka: &KafkaArgs, application_id: &str, ids: &[String]) -> anyhow::Result<()> {
    let leader = link::leader_id(application_id);
    if let Err(error) = link::claim_producer(kafka, &leader)
        && error.downcast_ref().is_some_and(is_refused)
    {
        let ids = Need::transactional_ids(&format!("{application_id}-"));
        return Err(MissingAcls(vec![ids]).into());
    }
    for id in std::iter::once(&leader).chain(ids) {
        link::fence(kafka, id, || true);
    }
    Ok(())
}

/// Makes sure that no instance that `survey` has found can write any more.
///
/// # Errors
/// Fails if one of them is running, or if Kafka refuses.
pub async fn fence_stopped(target: &ResetTarget, survey: &ResetPlan) -> anyhow::Result<()> {
    if !survey.active.is_empty() {
        bail!(
            "{} still runs: stop every instance of {} first",
            survey.active.join(", "),
            target.application_id
        );
    }
    if let Some(slot) = survey.slots.iter().find(|slot| slot.in_use) {
        bail!(
            "{} is in use: stop the instance first",
            slot.folder.display()
        );
    }
    // An instance that is suspended must not write after it resumes.
    let kafka = target.kafka.clone();
    let ids = survey.transactional_ids.clone();
    let application_id = target.application_id.clone();
    let fenced = tokio::task::spawn_blocking(move || fence(&kafka, &application_id, &ids));
    fenced.await.context("cannot fence the instances")?
}

/// Begins a generation of plans without any instance. Instances then discard their stores, and one that was suspended exits.
///
/// # Errors
/// Kafka refuses, or does not answer.
pub async fn begin_generation(
    target: &ResetTarget,
    survey: &ResetPlan,
    partitions: u32,
) -> anyhow::Result<()> {
    let (kafka, id) = (target.kafka.clone(), &target.application_id);
    let (names, leader) = (TopicNames::of(id), link::leader_id(id));
    let mut config = kafka.producer(&format!("{id}-reset"));
    // A repeated tombstone does no harm, and a producer id takes a while.
    config.set("enable.idempotence", "false");
    let tombstones = (survey.instances.iter()).map(|id| {
        FutureRecord::to(&names.instances)
            .partition(0)
            .key(id.as_str())
    });
    if !survey.instances.is_empty() {
        for written in RecordWriter::new(&config)?.write_all(tombstones).await {
            written.with_context(|| format!("cannot write to topic {}", names.instances))?;
        }
    }
    let unowned = Assignment {
        owner: None,
        since: 1,
        standbys: Vec::new(),
        warming_up: None,
        writers: Vec::new(),
    };
    let plan = Plan {
        version: Plan::version_for(crate::store::OBJECT_LAYOUT),
        number: 1,
        generation: format!("replaced-{}", common::process::time::now_ms()),
        leader: InstanceId::new(),
        leader_incarnation: String::new(),
        members: BTreeMap::new(),
        tasks: vec![unowned; partitions as usize],
    };
    let publish =
        move || link::publish(&link::claim_producer(&kafka, &leader)?, &names.plans, &plan);
    tokio::task::spawn_blocking(publish)
        .await?
        .context("cannot write the first plan")
}

/// Deletes everything that `survey` has found. If it is interrupted, it can be repeated.
///
/// # Errors
/// Fails if an instance of the application is running, or if Kafka refuses.
pub async fn execute(target: &ResetTarget, survey: &ResetPlan) -> anyhow::Result<()> {
    fence_stopped(target, survey).await?;
    let admin = target
        .kafka
        .client(&format!("{}-reset", target.application_id));
    let admin: AdminClient<KafkaContext> = kafka::create(&admin)?;
    let options = AdminOptions::new()
        .request_timeout(Some(REQUEST_TIMEOUT))
        .operation_timeout(Some(REQUEST_TIMEOUT));
    // Delete the offsets first. If the reset is interrupted after that, known reports are read again and ignored. If
    // the stores were deleted first, an interrupted reset would lose reports, because reading would continue at the old
    // offsets.
    let groups = admin.delete_groups(&[&target.application_id], &options);
    for result in groups.await.context("cannot delete the consumer group")? {
        match result {
            Ok(_) | Err((_, RDKafkaErrorCode::GroupIdNotFound)) => {}
            Err((group, code)) => bail!("cannot delete the offsets of group {group}: {code}"),
        }
    }
    let names: Vec<&str> = survey.internal.iter().map(|(name, _)| &**name).collect();
    if !names.is_empty() {
        let topics = admin.delete_topics(&names, &options);
        for result in topics.await.context("cannot delete the internal topics")? {
            match result {
                Ok(_) | Err((_, RDKafkaErrorCode::UnknownTopicOrPartition)) => {}
                Err((topic, code)) => bail!("cannot delete topic {topic}: {code}"),
            }
        }
    }
    for slot in &survey.slots {
        slot.remove_stores()?;
    }
    Ok(())
}
