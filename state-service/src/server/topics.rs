//! Creates the missing topics of the application, and checks the existing ones.

use std::{path::Path, time::Duration};

use anyhow::bail;
use common::avro::registry::pins::PinnedSchemas;
use common::kafka::topics::topic_id_text;
use common::kafka::{
    self,
    access::Operation,
    permissions::{MissingAcls, Need, Resource},
    topics::{
        BROKER_TIMESTAMPS, ExistingTopic, LARGE_RECORDS, SMALL_SEGMENTS, Timestamps, TopicAdmin,
        TopicNames, TopicSpec,
    },
};
use common::process::config::program;
use rdkafka::producer::Producer as _;
use streams::{
    instance::kafka_monitor::{archive_need, deleted_changelog, needs, too_few_partitions},
    kafka::transactional::{is_refused, transactional},
};

use super::{
    last_copy::{Changelog, StoreOrigin},
    manifest::{Manifest, ManifestStore},
    stored_rules::StoredRules,
};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new changelog keeps tombstones of deleted objects: 24 h, the default of Kafka. Without this setting, the
/// default of the cluster would apply, which can be shorter.
const TOMBSTONE_RETENTION: (&str, &str) = ("delete.retention.ms", "86400000");

/// How long a new incidents topic keeps its records: 90 days.
const INCIDENT_RETENTION: (&str, &str) = ("retention.ms", "7776000000");

/// What the service needs to know about its topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicLayout {
    /// Number of partitions of the application's state. The reports topic can have more partitions.
    pub(crate) partitions: u32,
    /// How long the changelog keeps tombstones of deleted objects; `None` if this program may not read that setting.
    pub(crate) tombstone_retention: Option<Duration>,
    /// Can incidents be archived? If not, the text says why.
    pub(crate) archive: Result<(), String>,
    /// The schemas in the manifest.
    pub(crate) schemas: PinnedSchemas,
    /// See [`Manifest::signed_commands_from_ms`].
    pub(crate) signed_commands_from_ms: Option<i64>,
}

/// What the application requires from Kafka.
pub(crate) struct RequiredTopics<'a> {
    pub(crate) kafka: &'a kafka::KafkaArgs,
    pub(crate) application_id: &'a str,
    pub(crate) names: &'a TopicNames,
    /// Number of partitions of a new application. An existing one keeps its number.
    pub(crate) partitions: u32,
    pub(crate) replication: i32,
    /// Does the service have incidents?
    pub(crate) has_incidents: bool,
}

impl RequiredTopics<'_> {
    /// Creates missing topics, and checks existing ones, the permissions, and that the stored rows fit the `rules` of the
    /// program with this `name`.
    ///
    /// # Errors
    /// A topic has wrong settings, a permission is missing, the rows are lost, incomplete or do not fit, or the brokers do not answer.
    pub(crate) async fn ensure(
        &self,
        name: &str,
        rules: Option<&StoredRules>,
        stores: &Path,
        has_token: bool,
    ) -> anyhow::Result<TopicLayout> {
        let kafka = self.kafka.client(&format!("{}-admin", self.application_id));
        let topics = TopicAdmin::look(&kafka, REQUEST_TIMEOUT).await?;
        let found = self.check_and_create(&topics, stores).await;
        // A missing permission can be the reason for an error here. So first report all missing permissions together,
        // and the error only if there are none.
        let checked = topics.check_permissions(self.kafka, &self.needs()).await;
        if let Err(MissingAcls(mut missing)) = checked {
            missing.extend(self.refused_ids().await);
            let missing = MissingAcls(missing);
            return Err(match found {
                Ok(_) => missing.into(),
                Err(error) => missing.or(error),
            });
        }
        let (manifest, mut origin, mut layout) = found?;
        // The partitions' clocks, retention and replays depend on these timestamps.
        match topics.set_broker_timestamps(&self.names.reports).await? {
            Timestamps::OfBrokers => {}
            Timestamps::Unsupported(why) | Timestamps::NotAllowed(why) => tracing::warn!("{why}"),
        }
        if let Some(warning) = topics.too_few_replicas(self.application_id, self.replication) {
            tracing::warn!("{warning}");
        }
        topics.close();
        layout.schemas.clone_from(&manifest.schemas);
        let manifest = self
            .manifests()
            .adopt(manifest, name, rules, has_token)
            .await?;
        layout.signed_commands_from_ms = manifest.signed_commands_from_ms;
        origin.changelog_id = manifest.changelog_id;
        origin.write(stores)?;
        Ok(layout)
    }

    /// The permissions of the engine, and the one that shows which timestamps the reports topic has.
    fn needs(&self) -> Vec<Need> {
        let mut all = needs(self.application_id, self.names);
        let reports = Resource::Topic(self.names.reports.clone());
        for need in all.iter_mut().filter(|need| need.resource == reports) {
            need.operations.push(Operation::DescribeConfigs);
        }
        all
    }

    fn manifests(&self) -> ManifestStore<'_> {
        ManifestStore {
            kafka: self.kafka,
            application_id: self.application_id,
        }
    }

    async fn check_and_create(
        &self,
        topics: &TopicAdmin,
        stores: &Path,
    ) -> anyhow::Result<(Manifest, StoreOrigin, TopicLayout)> {
        let store = self.manifests();
        let (manifest, ids) = tokio::join!(store.read(topics), store.ids(&self.names.changelog));
        let (mut manifest, (cluster_id, changelog_id)) = (manifest?, ids.unwrap_or_default());
        manifest.check_complete()?;
        if self
            .has_lost_its_changelog(topics, &mut manifest, changelog_id)
            .await?
        {
            bail!(deleted_changelog(&self.names.changelog));
        }
        let state = topics.partitions(&self.names.changelog);
        let changelog = match manifest.changelog_id {
            _ if state.is_none() => Changelog::Missing,
            None if store.is_changelog_empty().await? => Changelog::Unused,
            Some(_) if manifest.began_empty => Changelog::BeganEmpty,
            _ => Changelog::Filled,
        };
        manifest.began_empty = changelog != Changelog::Filled;
        let origin = StoreOrigin {
            cluster_id,
            changelog_id: changelog_id.map(topic_id_text),
        };
        origin.check(stores, &self.names.changelog, changelog)?;
        // A service that does not vote cannot publish its values again.
        if let Some((found, wanted)) = topics.partitions(&self.names.states).zip(state)
            && found < wanted
            && self.has_incidents
        {
            bail!(
                "topic {} has {found} partitions and must have {wanted}. Delete it, and keep consumers from creating it. \
                 The service then creates it, and publishes all states again. But if partitions were added to {}, keep \
                 both topics, and run `{} repartition --to {wanted}`",
                self.names.states,
                self.names.changelog,
                program()
            );
        }
        Ok((manifest, origin, self.find_or_create(topics, state).await?))
    }

    /// Creates only the topic that holds the manifest.
    pub(crate) async fn ensure_plans(&self, topics: &TopicAdmin) -> anyhow::Result<()> {
        let plans = [compacted(&self.names.plans, 1, Vec::new())];
        topics.ensure(&plans, self.replication).await.map(drop)
    }

    /// Creates missing topics, and checks the settings of the others. Their partitions may still have to be changed.
    pub(crate) async fn for_replacement(&self, topics: &TopicAdmin) -> anyhow::Result<TopicLayout> {
        let reports_spec = [spec(
            &self.names.reports,
            self.partitions,
            vec![BROKER_TIMESTAMPS],
        )];
        topics.ensure(&reports_spec, self.replication).await?;
        self.find_or_create_others(topics, self.partitions, false)
            .await
    }

    /// Like [`Self::for_replacement`], but returns the missing topics instead of creating them.
    pub(crate) async fn check_existing(
        &self,
        topics: &TopicAdmin,
    ) -> anyhow::Result<Vec<TopicSpec>> {
        let reports_spec = spec(&self.names.reports, self.partitions, Vec::new());
        let all = self.other_topics(self.partitions, false).into_iter();
        let (existing, missing): (Vec<_>, Vec<_>) = all
            .chain([reports_spec])
            .partition(|spec| topics.partitions(&spec.name).is_some());
        if !existing.is_empty() {
            let found = topics.find_or_create(&existing, self.replication).await?;
            self.check_policies(&existing, &found)?;
        }
        Ok(missing)
    }

    /// `state` is the number of partitions of the state; `None` for a new application.
    async fn find_or_create(
        &self,
        topics: &TopicAdmin,
        state: Option<u32>,
    ) -> anyhow::Result<TopicLayout> {
        let names = self.names;
        let existing = topics.partitions(&names.reports);
        let wanted = state.unwrap_or(self.partitions);
        let reports_spec = [spec(&names.reports, wanted, vec![BROKER_TIMESTAMPS])];
        let found = topics.ensure(&reports_spec, self.replication).await?;
        let reports = found.first().copied().unwrap_or(wanted);
        let partitions = partitions(names, reports, state)?;
        if let (None, Some(existing)) = (state, existing)
            && existing < self.partitions
        {
            tracing::warn!("{}", few_partitions(names, existing, self.partitions));
        }
        self.find_or_create_others(topics, partitions, true).await
    }

    /// For all topics but that of the reports. See [`TopicSpec::exact`].
    async fn find_or_create_others(
        &self,
        topics: &TopicAdmin,
        partitions: u32,
        exact: bool,
    ) -> anyhow::Result<TopicLayout> {
        let others = self.other_topics(partitions, exact);
        let found = topics.find_or_create(&others, self.replication);
        let (found, archive) = tokio::join!(found, self.archive(topics));
        let found = found?;
        self.check_policies(&others, &found)?;
        let changelog = found.first().and_then(|found| found.settings.as_ref());
        let tombstone_retention = changelog.and_then(|settings| settings.delete_retention_ms);
        Ok(TopicLayout {
            partitions,
            tombstone_retention: tombstone_retention.map(Duration::from_millis),
            archive: archive?,
            schemas: PinnedSchemas::new(),
            signed_commands_from_ms: None,
        })
    }

    fn other_topics(&self, partitions: u32, exact: bool) -> [TopicSpec; 5] {
        let names = self.names;
        let of_state = |name, config| TopicSpec {
            exact,
            ..compacted(name, partitions, config)
        };
        [
            of_state(&names.changelog, vec![TOMBSTONE_RETENTION]),
            of_state(&names.states, Vec::new()),
            compacted(&names.instances, 1, vec![SMALL_SEGMENTS]),
            compacted(&names.plans, 1, Vec::new()),
            spec(&names.dead_letters, partitions, vec![LARGE_RECORDS]),
        ]
    }

    fn check_policies(&self, specs: &[TopicSpec], found: &[ExistingTopic]) -> anyhow::Result<()> {
        for (spec, found) in specs.iter().zip(found).filter(|(spec, _)| spec.compact) {
            check_policy(self.names, &spec.name, found)?;
        }
        Ok(())
    }

    /// Creates the incidents topic if it is missing. The inner error names missing permissions. The service runs without
    /// them, and archives nothing.
    async fn archive(&self, topics: &TopicAdmin) -> anyhow::Result<Result<(), String>> {
        if !self.has_incidents {
            return Ok(Err("this service has no incidents".to_owned()));
        }
        let wanted = [spec(&self.names.incidents, 1, vec![INCIDENT_RETENTION])];
        let found = topics.ensure(&wanted, self.replication).await;
        let needs = [archive_need(self.names)];
        let error = match (found, topics.check_permissions(self.kafka, &needs).await) {
            (Ok(_), Ok(())) => return Ok(Ok(())),
            (Err(error), Ok(())) => error,
            // A broker may not know the topic yet that was just created.
            (Ok(_), Err(MissingAcls(needs))) if needs[0].operations == [Operation::Create] => {
                return Ok(Ok(()));
            }
            (Ok(_), Err(missing)) => missing.into(),
            (Err(error), Err(missing)) => missing.or(error),
        };
        let MissingAcls(needs) = error.downcast()?;
        let options = needs.iter().map(ToString::to_string).collect::<Vec<_>>();
        Ok(Err(format!(
            "incidents are not archived: grant the permission `{}` with kafka-acls, and restart the instances",
            options.join(" ")
        )))
    }

    /// Was the changelog deleted? Then the manifest has another id for it than `found_id`, or the topic is missing although the
    /// application has committed offsets.
    async fn has_lost_its_changelog(
        &self,
        topics: &TopicAdmin,
        manifest: &mut Manifest,
        found_id: Option<u128>,
    ) -> anyhow::Result<bool> {
        let is_missing = topics.partitions(&self.names.changelog).is_none();
        if manifest.changelog_id.is_some() && (is_missing || found_id.is_some()) {
            let is_replaced = manifest
                .changelog_id
                .take_if(|id| Some(&*id) != found_id.map(topic_id_text).as_ref())
                .is_some();
            // A topic with records was restored from a backup of Kafka.
            return Ok(is_replaced && (is_missing || self.manifests().is_changelog_empty().await?));
        }
        let Some(partitions) = topics
            .partitions(&self.names.reports)
            .filter(|_| is_missing)
        else {
            return Ok(false);
        };
        let offsets = self.manifests().group_offsets(partitions).await?;
        Ok(offsets.iter().any(Option::is_some))
    }

    /// Returns the permission to use the application's transactional ids, if the brokers refuse it. Brokers only say so
    /// when an id is used, so this starts a producer.
    async fn refused_ids(&self) -> Option<Need> {
        let prefix = format!("{}-", self.application_id);
        let config = transactional(self.kafka, &format!("{prefix}permissions"));
        let is_refused = tokio::task::spawn_blocking(move || {
            let producer: kafka::Producer = kafka::create(&config).ok()?;
            let claimed = producer.init_transactions(REQUEST_TIMEOUT);
            Some(claimed.is_err_and(|error| is_refused(&error)))
        });
        let is_refused = is_refused.await.ok().flatten().unwrap_or(false);
        is_refused.then(|| Need::transactional_ids(&prefix))
    }
}

/// Returns the number of partitions of the application's state. `reports` is the number of partitions of the reports
/// topic. `state` is that of the changelog, or `None` if the changelog does not exist yet.
fn partitions(names: &TopicNames, reports: u32, state: Option<u32>) -> anyhow::Result<u32> {
    let state = state.unwrap_or(reports);
    if reports < state {
        bail!(too_few_partitions(&names.reports, reports, state));
    }
    Ok(state)
}

/// The advice if the reports topic existed before the application, with fewer partitions than `wanted`. An agent or an
/// operator has created it, or a broker did when an agent first wrote to it.
fn few_partitions(names: &TopicNames, existing: u32, wanted: u32) -> String {
    format!(
        "topic {reports} existed before this service started, with {existing} of {wanted} partitions (--partitions), \
         and so has this application. For {wanted}: stop the service, and run `{program} repartition --to {wanted}`",
        reports = names.reports,
        program = program(),
    )
}

/// Refuses a clean-up policy that loses state. `compact,delete` also deletes the rows of objects that have not changed
/// for some time.
fn check_policy(names: &TopicNames, topic: &str, found: &ExistingTopic) -> anyhow::Result<()> {
    let settings = found.settings.as_ref();
    let Some(settings) = settings.filter(|settings| settings.has_policy("delete")) else {
        return Ok(());
    };
    let policy = &settings.cleanup_policy;
    let remedy = format!(
        "set it with `kafka-configs --alter --entity-type topics --entity-name {topic} --add-config \
         cleanup.policy=compact`"
    );
    if topic == names.states {
        tracing::warn!(
            topic,
            "cleanup.policy={policy} deletes the states of quiet objects, which new consumers then miss: {remedy}"
        );
        return Ok(());
    }
    bail!(
        "topic {topic} has cleanup.policy={policy}, which deletes the state of quiet objects: {remedy}"
    )
}

/// A topic with exactly `partitions` partitions, which keeps the last record of each key.
fn compacted(
    name: &str,
    partitions: u32,
    mut config: Vec<(&'static str, &'static str)>,
) -> TopicSpec {
    config.push(LARGE_RECORDS);
    TopicSpec {
        exact: true,
        compact: true,
        ..spec(name, partitions, config)
    }
}

/// A topic with any number of partitions, whose records are deleted after some time. A missing topic is created with
/// `partitions`.
fn spec(name: &str, partitions: u32, config: Vec<(&'static str, &'static str)>) -> TopicSpec {
    TopicSpec {
        name: name.to_owned(),
        partitions,
        exact: false,
        compact: false,
        config,
    }
}

#[cfg(test)]
mod tests {
    use common::kafka::topics::TopicSettings;

    use super::*;

    #[test]
    fn the_state_keeps_its_number_of_partitions() {
        let names = TopicNames::of("a");
        let cases = [
            // A new application has no changelog yet, so `state` is `None`.
            (8, None, Ok(8)),
            (8, Some(8), Ok(8)),
            // An operator has added a partition to the reports topic.
            (9, Some(8), Ok(8)),
            // The reports topic was deleted, and a broker has created it again with one partition.
            (1, Some(8), Err("--alter --topic a.reports --partitions 8")),
        ];
        for (reports, state, expected) in cases {
            let found = partitions(&names, reports, state).map_err(|error| error.to_string());
            match expected {
                Ok(expected) => assert_eq!(found, Ok(expected), "{reports} {state:?}"),
                Err(expected) => assert!(found.unwrap_err().contains(expected)),
            }
        }
    }

    #[test]
    fn a_policy_that_loses_state_is_refused() {
        let names = TopicNames::of("a");
        for (topic, policy, fits) in [
            (&names.changelog, "compact", true),
            (&names.changelog, "compact,delete", false),
            (&names.plans, "delete, compact", false),
            (&names.instances, "compact,delete", false),
            // The states topic may have this policy: the service does not read it, so only other consumers lose
            // records.
            (&names.states, "compact,delete", true),
        ] {
            let found = ExistingTopic {
                partitions: 1,
                settings: Some(TopicSettings {
                    cleanup_policy: policy.to_owned(),
                    ..TopicSettings::default()
                }),
            };
            let checked = check_policy(&names, topic, &found);
            assert_eq!(checked.is_ok(), fits, "{topic}: {checked:?}");
        }
        let unread = ExistingTopic::default();
        assert!(check_policy(&names, &names.changelog, &unread).is_ok());
    }
}
