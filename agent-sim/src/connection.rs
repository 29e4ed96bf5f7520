//! Settings for where the reports are sent: the application, Kafka and the schema registry.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{bail, ensure};
use common::{
    avro::{
        self,
        registry::{self, Registry},
    },
    kafka::{self, access::Operation, permissions::Need, topics},
    schema::SITE_ATTACK_REPORT,
};
use rdkafka::ClientConfig;

use crate::{checks::CheckWriter, schema::Schema};

/// Name of the shipped scenario. It is also the default application id.
const SITE_ATTACK: &str = "site-attack";
/// Full name of the shipped scenario's reports.
pub(crate) const SITE_ATTACK_RECORD: &str = "sharedstate.siteattack.SiteAttackReport";

/// The destination of reports.
#[derive(Debug, Clone, clap::Args)]
// clap names a group after its struct, so all structs with the name `Args` would be the same group.
#[group(skip)]
pub struct Args {
    /// Application the reports are for; they go to the topic `<application id>.reports`
    #[arg(
        long,
        env = "APPLICATION_ID",
        value_name = "ID",
        default_value = SITE_ATTACK,
        value_parser = topics::check_application_id
    )]
    pub application_id: String,
    /// Settings of the Kafka client
    #[command(flatten)]
    pub kafka: kafka::KafkaArgs,
    /// Settings of the client of the schema registry
    #[command(flatten)]
    pub registry: registry::RegistryArgs,
}

/// The schema that reports are written with.
pub(crate) struct Found {
    /// The fields of the schema.
    pub(crate) fields: Schema,
    text: String,
    /// The schema with its id; `None` if it must be registered first.
    registered: Option<Arc<avro::Schema>>,
    /// Is it the schema of site-attack, because the application has registered none?
    is_assumed: bool,
}

impl Found {
    pub(crate) fn warn_if_assumed(&self, application_id: &str) {
        if self.is_assumed {
            tracing::warn!(
                application_id,
                "no schema of reports is registered, so these are reports of site-attack; for another scenario, start \
                 its state service first, or give --schema"
            );
        }
    }
}

/// A state service that starts at the same time registers its schema within this time.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

impl Args {
    /// Name of the topic to which the reports are sent.
    #[must_use]
    pub fn topic(&self) -> String {
        topics::TopicNames::of(&self.application_id).reports
    }

    /// Settings of the Kafka producer. The queue and the batches are large, for a high rate of reports, unless the user
    /// has set other values.
    #[must_use]
    pub fn producer(&self) -> ClientConfig {
        let mut config = self.kafka.producer("agent-sim");
        let defaults = [
            ("linger.ms", "5"),
            ("compression.type", "lz4"),
            ("batch.size", "1000000"),
            ("queue.buffering.max.messages", "500000"),
        ];
        for (key, value) in defaults {
            if config.get(key).is_none() {
                config.set(key, value);
            }
        }
        config
    }

    /// Returns the mistakes that show only when librdkafka sees all Kafka settings together.
    #[must_use]
    pub fn mistakes(&self) -> Vec<String> {
        self.kafka.mistakes(&self.producer())
    }

    /// Waits until the topic exists and the schema registry answers. Returns the schema that reports are written with:
    /// `own` if it is given, or else the one that the application reads.
    ///
    /// # Errors
    /// The settings are invalid, or the brokers do not allow this user to write to the topic. Or the application cannot
    /// read reports with the schema `own`, or the registry refuses it.
    pub async fn ready(&self, own: Option<&str>) -> anyhow::Result<(Arc<avro::Schema>, Schema)> {
        let (schema, fields, _) = self.ready_for_checks(own).await?;
        Ok((schema, fields))
    }

    /// Like [`Self::ready`], and also returns the writer of check fields for that schema.
    pub(crate) async fn ready_for_checks(
        &self,
        own: Option<&str>,
    ) -> anyhow::Result<(Arc<avro::Schema>, Schema, CheckWriter)> {
        let registry = Registry::new(&self.registry)?;
        let topic = self.topic();
        let write = Need::topic(&topic, &[Operation::Write]);
        topics::wait_for_access(&self.kafka.client("agent-sim"), &[write]).await?;
        let began = Instant::now();
        loop {
            let may_wait = began.elapsed() < REGISTRATION_TIMEOUT;
            match self.schema(&registry, own, may_wait).await {
                Ok(Some((schema, found))) => {
                    let checks = CheckWriter::new(registry, &topic, &found.text)?;
                    return Ok((schema, found.fields, checks));
                }
                Ok(None) => tokio::time::sleep(Duration::from_millis(500)).await,
                Err(error) if is_temporary(&error) => {
                    tracing::warn!(%error, "the schema of reports is not known yet, retrying");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Finds the schema that reports are written with, and registers it. If the application has no schema yet, returns
    /// `None` if `may_wait` is true, or else assumes the schema of site-attack.
    async fn schema(
        &self,
        registry: &Registry,
        own: Option<&str>,
        may_wait: bool,
    ) -> anyhow::Result<Option<(Arc<avro::Schema>, Found)>> {
        let found = self.find_schema(registry, own).await?;
        if found.is_assumed && may_wait {
            return Ok(None);
        }
        let schema = match &found.registered {
            Some(schema) => Arc::clone(schema),
            None => registry.register(&self.topic(), &found.text).await?,
        };
        found.warn_if_assumed(&self.application_id);
        Ok(Some((schema, found)))
    }

    /// Finds the schema that reports are written with. Registers nothing.
    pub(crate) async fn find_schema(
        &self,
        registry: &Registry,
        own: Option<&str>,
    ) -> anyhow::Result<Found> {
        let topic = self.topic();
        let id = &self.application_id;
        if own.is_none() && id == SITE_ATTACK {
            return shipped_schema(false);
        }
        let registered = registry::records_in(&self.registry, &topic).await?;
        let reports = reports(id, registered, own.is_some());
        let names = reports.join(", ");
        let Some(own) = own else {
            return match reports.as_slice() {
                [] => shipped_schema(true),
                [name] if name == SITE_ATTACK_RECORD => shipped_schema(false),
                [name] => {
                    let (schema, text, referenced) = registry.latest(&topic, name).await?;
                    Ok(Found {
                        fields: Schema::parse(&text, &referenced)?,
                        text,
                        registered: Some(schema),
                        is_assumed: false,
                    })
                }
                _ => {
                    bail!("{topic} has reports of several kinds, choose one with --schema: {names}")
                }
            };
        };
        let fields = Schema::parse(own, &[])?;
        if !reports.is_empty() {
            let name = &fields.name;
            ensure!(
                reports.contains(name),
                "the application {id} reads {names}, and not {name}"
            );
            let (_, text, referenced) = registry.latest(&topic, name).await?;
            let errors = Schema::parse(&text, &referenced)?.unreadable(&fields);
            // An agent may have registered the latest version of the schema, so the application may read an older one.
            let subject = format!("{topic}-{name}");
            ensure!(
                errors.is_empty() || registry.find(&subject, own).await.is_some(),
                "the application {id} cannot read reports with this schema:\n  - {}",
                errors.join("\n  - ")
            );
        }
        Ok(Found {
            fields,
            text: own.to_owned(),
            registered: None,
            is_assumed: false,
        })
    }
}

/// The schema of `site-attack`, which is built in.
fn shipped_schema(is_assumed: bool) -> anyhow::Result<Found> {
    Ok(Found {
        fields: Schema::parse(SITE_ATTACK_REPORT, &[])?,
        text: SITE_ATTACK_REPORT.to_owned(),
        registered: None,
        is_assumed,
    })
}

fn is_temporary(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(registry::RegistryError::Unavailable(_))
    )
}

/// Selects the records that an application reads as reports. `registered` has the names of all records that have a
/// schema in its reports topic. `is_own` says that the user has given a schema.
fn reports(application_id: &str, mut registered: Vec<String>, is_own: bool) -> Vec<String> {
    // A service that does not vote has no commands and registers no reports. Its topic can still have the schema of
    // site-attack.
    let is_assumed = is_own && !registered.iter().any(|name| is_command(name));
    // The topic also has the commands of operators. `key` and `value` come from agents that name subjects in another way.
    registered.retain(|name| !is_command(name) && !["key", "value"].contains(&name.as_str()));
    // The registry can have the schema of site-attack for any application.
    if application_id != SITE_ATTACK && (registered.len() > 1 || is_assumed) {
        registered.retain(|name| name != SITE_ATTACK_RECORD);
    }
    registered
}

fn is_command(name: &str) -> bool {
    name.starts_with("sharedstate.command.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_which_records_are_reports() {
        let link = "example.LinkReport";
        let command = "sharedstate.command.SetState";
        let cases: [(&str, &[&str], &[&str]); 5] = [
            ("links", &[], &[]),
            ("links", &[command, link, "value"], &[link]),
            ("links", &[link, SITE_ATTACK_RECORD], &[link]),
            (
                "shops",
                &[SITE_ATTACK_RECORD, command],
                &[SITE_ATTACK_RECORD],
            ),
            ("links", &[link, "example.Other"], &[link, "example.Other"]),
        ];
        for (id, registered, expected) in cases {
            let registered = registered.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(reports(id, registered, false), expected);
        }
        let registered = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let site_attack = registered(&[SITE_ATTACK_RECORD]);
        assert!(reports("agent-monitor", site_attack, true).is_empty());
        let scenario = registered(&[SITE_ATTACK_RECORD, command]);
        assert_eq!(reports("shops", scenario, true), [SITE_ATTACK_RECORD]);
    }
}
