//! Which agents have fallen silent?
//!
//! This service does not vote. It keeps for each agent when it was last seen and how often it reports. When an agent has
//! been silent for some time, the service publishes an alarm.
//!
//! With `--source-topic site-attack.reports`, it watches the agents of that scenario. The reports can have any schema
//! with a string field `agent_id`.
//!
//! If the service itself was stopped for longer than `--silent-after`, it also publishes alarms about agents whose
//! reports still wait in Kafka. These alarms end when the reports are read.

use std::{mem, time::Duration};

use engine::{
    clap, humantime,
    serde::{Deserialize, Serialize},
    service::{Context, Encoder, Event, Failure, JsonValue, Processor, Service},
};

/// What this service reads of a report.
#[derive(Deserialize)]
#[serde(crate = "engine::serde")]
struct Report<'r> {
    agent_id: &'r str,
}

/// An agent, as it is stored, shown by the API, and published in an alarm (`agent.avsc`).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(crate = "engine::serde")]
pub struct Agent {
    /// When its last report was processed, in ms since 1970.
    pub last_seen_ms: i64,
    /// How often it reports. Reports of the last minute count most.
    pub reports_per_minute: f64,
    /// When it counts as silent if no other report comes, in ms since 1970.
    pub silent_at_ms: i64,
    /// Was an alarm published? It ends with the next report.
    pub is_silent: bool,
}

impl JsonValue for Agent {
    fn timer_ms(&self) -> Option<i64> {
        (!self.is_silent).then_some(self.silent_at_ms)
    }
}

/// The settings.
#[derive(Debug, Clone, clap::Args)]
pub struct Settings {
    /// Publish an alarm when an agent has not reported for this time
    #[arg(long, env = "SILENT_AFTER", value_name = "DURATION", default_value = "1m", value_parser = humantime::parse_duration)]
    pub silent_after: Duration,
}

/// The service.
pub struct AgentMonitor {
    silent_after_ms: i64,
    alarms: Encoder<Agent>,
}

impl Processor for AgentMonitor {
    type Value = Agent;

    fn process(&mut self, event: Event<'_>, task: &mut Context<'_, Agent>) -> Result<(), Failure> {
        match event {
            Event::Record(record) => {
                let Report { agent_id } = record.read()?;
                if record.key != agent_id.as_bytes() {
                    // The key of a report is its object id. Process the report under the agent id instead, so that one
                    // partition gets all reports of an agent.
                    task.process_under(agent_id.into());
                    return Ok(());
                }
                let agent = task.objects.entry(record.key)?.get_mut_or(Agent::default);
                let minutes = (task.now_ms - agent.last_seen_ms).max(0) as f64 / 60_000.0;
                agent.reports_per_minute = agent.reports_per_minute * (-minutes).exp() + 1.0;
                agent.last_seen_ms = task.now_ms;
                task.timers.cancel(record.key, agent.silent_at_ms);
                agent.silent_at_ms = task.now_ms.saturating_add(self.silent_after_ms);
                task.timers.set(record.key, agent.silent_at_ms);
                if mem::take(&mut agent.is_silent) {
                    task.outputs.emit(record.key, None);
                }
            }
            Event::Timer { key, due_ms } => {
                // After an outage, the agent gets its whole time to report again.
                let outage = task.last_outage();
                let again_ms = outage.map(|outage| outage.end.saturating_add(self.silent_after_ms));
                let agent = task.objects.entry(key)?.get_mut();
                if let Some(agent) = agent.filter(|agent| agent.timer_ms() == Some(due_ms)) {
                    if let Some(again_ms) = again_ms.filter(|again_ms| *again_ms > due_ms) {
                        agent.silent_at_ms = again_ms;
                        task.timers.set(key, again_ms);
                        return Ok(());
                    }
                    agent.is_silent = true;
                    task.outputs.emit(key, Some(&self.alarms.encode(agent)?));
                }
            }
            other => return Err(Failure::Broken(format!("{other:?}"))),
        }
        Ok(())
    }
}

impl Service for AgentMonitor {
    const NAME: &'static str = "agent-monitor";
    const VALUE_SCHEMA: &'static str = include_str!("../agent.avsc");
    type Settings = Settings;

    fn new(settings: &Settings, alarms: Encoder<Agent>) -> Self {
        let silent_after_ms = settings.silent_after.as_millis().try_into();
        Self {
            silent_after_ms: silent_after_ms.unwrap_or(i64::MAX),
            alarms,
        }
    }

    fn is_published(agent: &Agent) -> bool {
        agent.is_silent
    }
}

#[cfg(test)]
mod tests;
