//! Asks whether Kafka would refuse a step of a plan, and changes nothing. So a dry run meets the refusals of the real one. All
//! methods block.

use anyhow::{Context as _, Result};
use common::kafka::permissions::{Need, Operation};

use super::{
    application::{FoundApp, block_on},
    topics::TopicEditor,
};
use crate::server::{
    replacement::{OwnSettings, ReplacementPlan, TopicStep},
    topics::RequiredTopics,
};

pub(super) struct PlanCheck<'c> {
    pub(super) application: &'c FoundApp<'c>,
    pub(super) editor: &'c TopicEditor,
    pub(super) required: RequiredTopics<'c>,
}

impl PlanCheck<'_> {
    pub(super) fn run(&self, plan: &ReplacementPlan) -> Result<()> {
        let mut growing = Vec::new();
        for step in &plan.steps {
            match step {
                TopicStep::TryEmptyStates(settings) => self.check_emptying(settings)?,
                TopicStep::Grow(topic) => growing.push(topic.as_str()),
                TopicStep::CreateMissing => self.check_topics()?,
                TopicStep::RecreateChangelog(settings) => self.check_recreation(settings)?,
                TopicStep::EmptyStates(_) => {}
            }
        }
        if !growing.is_empty() {
            self.editor.check_growth(&growing, plan.partitions)?;
        }
        Ok(())
    }

    fn check_emptying(&self, settings: &OwnSettings) -> Result<()> {
        let topic = &self.required.names.states;
        // A service that does not vote cannot publish its values again.
        let other_way = if self.required.has_incidents {
            ", or stop all instances, delete the topic yourself, and run this command again"
        } else {
            ""
        };
        let checked = self
            .editor
            .check_deletable(topic, settings)
            .and_then(|()| self.check_deletion(topic));
        checked.with_context(|| {
            format!("cannot empty topic {topic}; grant AlterConfigs and Delete on it{other_way}")
        })
    }

    fn check_recreation(&self, settings: &OwnSettings) -> Result<()> {
        let topic = &self.required.names.changelog;
        self.editor.check_creation(
            &format!("{topic}-check"),
            self.required.partitions,
            settings,
        )?;
        self.check_deletion(topic)
            .context("`repartition` could use the added partitions instead")
    }

    fn check_deletion(&self, topic: &str) -> Result<()> {
        let FoundApp { kafka, topics, .. } = self.application;
        if topics.partitions(topic).is_some() {
            let needs = [Need::topic(topic, &[Operation::Delete])];
            block_on(topics.check_permissions(kafka, &needs))?;
        }
        Ok(())
    }

    /// Checks the settings of the topics that exist, and whether the others may be created.
    fn check_topics(&self) -> Result<()> {
        for missing in block_on(self.required.check_existing(&self.application.topics))? {
            let mut settings = OwnSettings {
                replicas: self.required.replication,
                ..OwnSettings::default()
            };
            if missing.compact {
                let policy = "cleanup.policy".to_owned();
                settings.values.insert(policy, "compact".to_owned());
            }
            self.editor
                .check_creation(&missing.name, missing.partitions, &settings)?;
        }
        Ok(())
    }
}
