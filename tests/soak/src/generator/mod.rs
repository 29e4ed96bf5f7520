//! Generates the records that the soak writes: valid and invalid ones of agents and operators, with many special cases.
//! The same seed and the same times give the same records.

use std::collections::VecDeque;

use common::{
    avro::Encoder,
    kafka::partitioner::partition_of,
    schema::{
        ClearOverride, DeleteObject, SetState, SiteAttackReport, SiteAttackVerdict, Verdict as _,
    },
};

use crate::{model::kind_of, random::Random};

pub mod bad;
mod checks;
mod schemas;

pub use schemas::Schemas;

/// A record that the soak must write to the reports topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Partition to which the record is written. It can be the wrong one on purpose.
    pub partition: i32,
    /// Key of the record.
    pub key: Option<Vec<u8>>,
    /// Value of the record.
    pub value: Option<Vec<u8>>,
    /// Is the record for the foreign topic instead?
    pub is_foreign: bool,
}

/// Numbers that determine the generated records.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Number of partitions of the reports topic.
    pub partitions: u32,
    /// Number of objects.
    pub objects: usize,
    /// Number of agents. The votes of the first one have the weight [`HEAVY`], those of the others 1.
    pub agents: usize,
    /// How long a vote counts, in ms.
    pub freshness_ms: i64,
    /// How long a report with `valid_until_ms` counts at most, in ms. It must be longer than the freshness.
    pub max_validity_ms: i64,
    /// How far in the future the service accepts the observation time of a report, in ms.
    pub max_skew_ms: i64,
    /// Do the instances copy reports from a foreign topic?
    pub has_source_topic: bool,
}

/// Number of partitions of the foreign topic.
pub const FOREIGN_PARTITIONS: u32 = 4;

/// Name of the foreign topic, given that of the reports topic.
pub fn foreign_topic(reports: &str) -> String {
    format!("{reports}.foreign")
}

/// Weight of the first agent's votes. Those of the other agents have weight 1.
pub const HEAVY: i64 = 2;

/// Number of agents that report about a [crowded](checks::CROWD) object.
const PODS: u64 = 60;

/// An object, and what the agents report about it.
#[derive(Debug)]
struct Site {
    id: String,
    attacked: bool,
    /// Agents do not report about the object until this time, so that its votes expire.
    silent_until_ms: i64,
    /// From the end of the pause until this time, agents report about the object. Then the next pause begins.
    active_until_ms: i64,
}

/// An agent, whose clock can be wrong.
#[derive(Debug)]
struct Agent {
    id: String,
    sequence: i64,
    /// How far the agent's clock is ahead, in ms. Negative if it is behind.
    ahead_ms: i64,
}

/// The generator of records.
pub struct History {
    shape: Shape,
    schemas: Schemas,
    random: Random,
    sites: Vec<Site>,
    agents: Vec<Agent>,
    /// The latest reports. Some are sent again, and others are changed to become outdated reports.
    recent: VecDeque<SiteAttackReport>,
    unique: u64,
}

impl History {
    /// Creates a generator. `seed` determines all random choices.
    pub fn new(seed: u64, shape: Shape, schemas: Schemas) -> Self {
        let site = |i: usize| Site {
            id: format!(
                "{}-{i:03}.example.com",
                checks::KINDS[i % checks::KINDS.len()]
            ),
            attacked: false,
            silent_until_ms: 0,
            active_until_ms: 0,
        };
        let agent = |i| Agent {
            id: format!("agent-{i}"),
            sequence: 0,
            ahead_ms: 0,
        };
        Self {
            sites: (0..shape.objects).map(site).collect(),
            agents: (0..shape.agents).map(agent).collect(),
            random: Random::of(seed, "history"),
            recent: VecDeque::new(),
            unique: 0,
            shape,
            schemas,
        }
    }

    /// Sets how far the clock of an agent is ahead, in ms. Returns the id of the agent.
    pub fn set_clock(&mut self, agent: u32, ahead_ms: i64) -> Option<String> {
        let count = self.agents.len();
        let index = usize::try_from(agent).ok()?.checked_rem(count)?;
        let agent = self.agents.get_mut(index)?;
        agent.ahead_ms = ahead_ms;
        Some(agent.id.clone())
    }

    /// Generates the next record; `None` if the agents are silent about all objects at this time.
    pub fn next(&mut self, now_ms: i64) -> Option<Write> {
        match self.random.below(100) {
            0..=3 => self.bad(now_ms),
            4 => self.misrouted(now_ms),
            5..=7 => self.set_state(now_ms),
            8 => self.clear_override(now_ms),
            9 => self.delete(now_ms),
            10..=15 => self.repeated(),
            16..=21 => self.outdated(now_ms),
            22..=26 => self.late(now_ms),
            27..=28 => self.early(now_ms),
            _ => {
                let report = self.report(now_ms)?;
                // The copier itself would reject a report from the future.
                let can_be_copied = self.shape.has_source_topic && report.observed_at_ms <= now_ms;
                if can_be_copied && self.random.percent(50) {
                    return self.foreign(report);
                }
                self.sent(report)
            }
        }
    }

    /// Generates a report for the foreign topic; `None` if there is none to write at this time.
    pub fn foreign_report(&mut self, now_ms: i64) -> Option<Write> {
        let report = self.report(now_ms)?;
        let is_in_future = report.observed_at_ms > now_ms;
        self.foreign(report).filter(|_| !is_in_future)
    }

    /// A report for the foreign topic, with its agent as the key. It is never sent again.
    fn foreign(&mut self, mut report: SiteAttackReport) -> Option<Write> {
        // No other record can overtake the copies about these objects, so the model must explain all their states.
        if self.random.percent(60) {
            report.object_id += ".only-copies.example";
        }
        let agent = report.agent_id.as_bytes();
        Some(Write {
            partition: i32::try_from(partition_of(agent, FOREIGN_PARTITIONS)).ok()?,
            key: Some(agent.to_vec()),
            value: self.with_check(&report)?.value,
            is_foreign: true,
        })
    }

    /// Generates a command that always changes the state of the object. The soak recognises the new state by `note`.
    pub fn probe(&self, id: &str, note: u64, now_ms: i64) -> Option<Write> {
        let verdict = match note % 2 {
            0 => SiteAttackVerdict::Clear,
            _ => SiteAttackVerdict::UnderAttack,
        };
        let command = SetState {
            object_id: id.to_owned(),
            verdict: verdict.name().to_owned(),
            operator: None,
            note: Some(format!("probe-{note}")),
            expires_at_ms: None,
            issued_at_ms: now_ms,
            ends_with_incident: false,
        };
        self.framed(id, &self.schemas.set_state, &command)
    }

    /// Generates a command for this partition that changes nothing, because its object does not exist.
    pub fn idle_command(&mut self, partition: i32, now_ms: i64) -> Option<Write> {
        loop {
            let command = ClearOverride {
                object_id: format!("{}.example.org", self.note()),
                operator: None,
                issued_at_ms: now_ms,
            };
            let write = self.framed(&command.object_id, &self.schemas.clear_override, &command)?;
            if write.partition == partition {
                return Some(write);
            }
        }
    }

    /// Generates an ordinary report about an object on which agents currently report.
    fn report(&mut self, now_ms: i64) -> Option<SiteAttackReport> {
        let site = self.site(now_ms)?;
        // Most agents report the same verdict, so that an object keeps its verdict for a while.
        if self.random.percent(2) {
            self.sites[site].attacked = !self.sites[site].attacked;
        }
        let attacked = self.sites[site].attacked != self.random.percent(15);
        let agent = usize::try_from(self.random.below(self.agents.len() as u64)).ok()?;
        let agent = self.agents.get_mut(agent)?;
        agent.sequence += 1;
        let rate = u32::try_from(self.random.between(100, 999)).ok()?;
        let rate = attacked.then_some(rate);
        let agent_id = match self.sites[site].id.starts_with(checks::CROWD) {
            true => format!("pod-{}", self.random.below(PODS)),
            false => agent.id.clone(),
        };
        Some(SiteAttackReport {
            object_id: self.sites[site].id.clone(),
            agent_id,
            verdict: if attacked {
                SiteAttackVerdict::UnderAttack
            } else {
                SiteAttackVerdict::Clear
            },
            observed_at_ms: now_ms + agent.ahead_ms - self.random.between(0, 40),
            sequence: agent.sequence,
            attack_kind: rate.map(|rate| kind_of(rate.into())),
            requests_per_second: rate.map(f64::from),
            detail: None,
        })
    }

    /// Chooses a random object on which agents currently report. Each object has times without reports, in which its
    /// votes expire.
    fn site(&mut self, now_ms: i64) -> Option<usize> {
        for _ in 0..20 {
            let index = usize::try_from(self.random.below(self.sites.len() as u64)).ok()?;
            let site = self.sites.get_mut(index)?;
            if now_ms < site.silent_until_ms {
                continue;
            }
            if now_ms >= site.active_until_ms {
                let silent_ms = self.random.between(0, 2 * self.shape.freshness_ms);
                site.silent_until_ms = now_ms + silent_ms;
                site.active_until_ms = site.silent_until_ms + self.random.between(2_000, 20_000);
                if site.id.starts_with(checks::ENDS) {
                    self.unique += 1;
                    site.id = format!("{}-{}.example.net", checks::ENDS, self.unique);
                }
                continue;
            }
            return Some(index);
        }
        None
    }

    fn sent(&mut self, report: SiteAttackReport) -> Option<Write> {
        let write = self.with_check(&report);
        self.recent.push_back(report);
        if self.recent.len() > 200 {
            self.recent.pop_front();
        }
        write
    }

    fn some_recent(&mut self) -> Option<SiteAttackReport> {
        let index = self.random.below(self.recent.len() as u64);
        self.recent.get(usize::try_from(index).ok()?).cloned()
    }

    /// Sends a recent report again, byte for byte.
    fn repeated(&mut self) -> Option<Write> {
        let report = self.some_recent()?;
        self.with_check(&report)
    }

    /// Changes the verdict of a recent report. The result is older than the original, or newer only by its sequence
    /// number.
    fn outdated(&mut self, now_ms: i64) -> Option<Write> {
        let mut report = self.some_recent()?;
        report.verdict = match report.verdict {
            SiteAttackVerdict::Clear => SiteAttackVerdict::UnderAttack,
            SiteAttackVerdict::UnderAttack => SiteAttackVerdict::Clear,
        };
        match self.random.below(4) {
            0 => report.observed_at_ms -= 1,
            1 => report.sequence -= 1,
            2 => report.sequence += 1,
            _ => {
                let latest_ms = report.observed_at_ms.min(now_ms);
                report.observed_at_ms = latest_ms - self.random.between(1, 3_000);
            }
        }
        self.sent(report)
    }

    /// Generates a report that arrives so late that its vote is expired or about to expire.
    fn late(&mut self, now_ms: i64) -> Option<Write> {
        let mut report = self.report(now_ms)?;
        let age_ms = self.shape.freshness_ms + self.random.between(-600, 600);
        report.observed_at_ms = now_ms - age_ms;
        self.sent(report)
    }

    /// Generates a report whose observation time is in the future: within the service's limit, just beyond it, or far
    /// beyond it. If it is just beyond the limit, it depends on the time of processing whether the report keeps its time.
    fn early(&mut self, now_ms: i64) -> Option<Write> {
        let mut report = self.report(now_ms)?;
        let skew_ms = self.shape.max_skew_ms;
        report.observed_at_ms = now_ms
            + match self.random.below(3) {
                0 => self.random.between(0, skew_ms / 2),
                1 => skew_ms + self.random.between(0, 400),
                _ => skew_ms + self.random.between(500, 5_000),
            };
        self.sent(report)
    }

    fn any_id(&mut self) -> Option<String> {
        self.random.pick(&self.sites).map(|site| site.id.clone())
    }

    fn note(&mut self) -> String {
        self.unique += 1;
        format!("note-{}", self.unique)
    }

    fn set_state(&mut self, now_ms: i64) -> Option<Write> {
        let id = self.any_id()?;
        let expires_at_ms = match self.random.below(6) {
            0 => None,
            1 => Some(now_ms + self.random.between(-50, 50)),
            2 => Some(now_ms - 10_000),
            _ => Some(now_ms + self.random.between(200, 6_000)),
        };
        let command = SetState {
            object_id: id.clone(),
            verdict: self.random.pick(SiteAttackVerdict::ALL)?.name().to_owned(),
            operator: Some("soak".to_owned()),
            note: Some(self.note()),
            expires_at_ms,
            issued_at_ms: now_ms,
            ends_with_incident: false,
        };
        self.framed(&id, &self.schemas.set_state, &command)
    }

    fn clear_override(&mut self, now_ms: i64) -> Option<Write> {
        let command = ClearOverride {
            object_id: self.any_id()?,
            operator: None,
            issued_at_ms: now_ms,
        };
        self.framed(&command.object_id, &self.schemas.clear_override, &command)
    }

    fn delete(&mut self, now_ms: i64) -> Option<Write> {
        let command = DeleteObject {
            object_id: self.any_id()?,
            operator: None,
            issued_at_ms: now_ms,
        };
        self.framed(&command.object_id, &self.schemas.delete_object, &command)
    }

    /// Generates a valid report, and writes it to a wrong partition. Its bytes are unique, so the checker recognises it
    /// when the service has forwarded it.
    fn misrouted(&mut self, now_ms: i64) -> Option<Write> {
        let mut report = self.report(now_ms)?;
        report.detail = Some(self.note());
        let mut write = self.with_check(&report)?;
        let partitions = i32::try_from(self.shape.partitions).ok()?;
        write.partition = (write.partition + 1) % partitions.max(1);
        Some(write)
    }

    /// Encodes a valid report, with its check fields if it has any.
    fn with_check(&self, report: &SiteAttackReport) -> Option<Write> {
        let mut write = self.framed(&report.object_id, &self.schemas.report, report)?;
        let fields = checks::fields(report, &self.shape);
        if !fields.is_empty() {
            let Schemas {
                checks, checks_id, ..
            } = &self.schemas;
            write.value = Some(checks.append(&write.value?, &fields, *checks_id));
        }
        Some(write)
    }

    fn framed<T: serde::Serialize>(
        &self,
        id: &str,
        encoder: &Encoder<T>,
        value: &T,
    ) -> Option<Write> {
        Some(Write {
            partition: i32::try_from(partition_of(id.as_bytes(), self.shape.partitions)).ok()?,
            key: Some(id.as_bytes().to_vec()),
            value: Some(encoder.encode(value).ok()?),
            is_foreign: false,
        })
    }
}

#[cfg(test)]
mod tests;
