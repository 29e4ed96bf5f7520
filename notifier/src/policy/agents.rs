//! Turns what the state service says of expected agents into states.
//!
//! An agent that is silent or disagrees is tracked like an object with a warning. So it gets the same grouping and
//! retries, and the journal prevents a second notice after a restart. If too few agents are left, the watchdog reports an
//! outage that names the silent ones, and people who get that message get no second one.

use common::{
    http::alerting::{AlertingStatus, ProblemReason},
    schema::{Severity, incident::shortened},
};
use serde::{Deserialize, Serialize};

use super::{NotificationPolicy, incident::normal_state, subject::Subject};
use crate::routing::{AGENT_PREFIX, Level, RouteTarget, routes::Routes};

pub(crate) const SILENT: &str = "AGENT_SILENT";
pub(crate) const DISAGREES: &str = "AGENT_DISAGREES";
pub(crate) const MUTED: &str = "AGENT_MUTED";
pub(crate) const NOT_EXPECTED: &str = "AGENT_NOT_EXPECTED";
const OK: &str = "AGENT_OK";
/// The scenario in the states of agents, which is also the `alertname` of their alerts.
const SCENARIO: &str = "expected-agent";
/// Up to this lag, the state service itself calls its state current.
pub(crate) const MAX_LAG_MS: i64 = 10_000;

/// The answer of `GET /v1/agents`.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct AgentList {
    pub agents: Vec<AgentStatus>,
    pub truncated: bool,
    pub partial: bool,
    /// How far the slowest partition is behind, in ms; `None` if the service does not know it.
    pub behind_ms: Option<i64>,
    pub alerting: Option<AlertingStatus>,
    /// Does the watchdog report an outage if too few agents are left? The notifier adds this.
    #[serde(skip)]
    pub is_watched: bool,
}

impl AgentList {
    /// Has the service processed all reports, but for those of the last seconds?
    pub(crate) fn is_current(&self) -> bool {
        self.behind_ms.is_some_and(|ms| ms <= MAX_LAG_MS)
    }

    fn is_planned(&self, now_ms: i64) -> bool {
        let work = self
            .alerting
            .as_ref()
            .and_then(|status| status.planned_work);
        work.is_some_and(|work| work.excuses(now_ms))
    }

    /// `None` if something else blocks alarms, so that the service has not judged its agents.
    fn has_enough_agents(&self) -> Option<bool> {
        let problems = &self.alerting.as_ref()?.problems;
        match problems.iter().find(|problem| problem.blocks_alarms) {
            Some(worst) => (worst.reason == ProblemReason::TooFewAgents).then_some(false),
            None => Some(true),
        }
    }
}

/// An agent in an [`AgentList`]. Times are in ms since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AgentStatus {
    pub agent_id: String,
    /// `None` if the agent is not expected.
    pub max_silence_ms: Option<i64>,
    /// `None` while the service does not know it, as for `disagrees`.
    pub silent: Option<bool>,
    pub disagrees: Option<bool>,
    pub last_heard_ms: Option<i64>,
    /// The number of objects for which only this agent votes for an alarm.
    pub alone: i64,
    pub mute: Option<AgentMute>,
    pub last_refusal: Option<AgentRefusal>,
    /// Do enough agents count for an alarm? The notifier adds this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub are_enough_left: Option<bool>,
    /// Is the agent silent, and does the watchdog report that as an outage? The notifier adds this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_outage: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgentMute {
    pub operator: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgentRefusal {
    pub at_ms: i64,
    pub reason: String,
}

impl AgentStatus {
    /// The agent's new verdict; `None` if nothing changes. `open` is the verdict of its present warning.
    fn next_verdict(&self, open: Option<&str>) -> Option<&'static str> {
        let verdict = match (self.silent, self.disagrees, open) {
            _ if self.mute.is_some() => MUTED,
            _ if self.max_silence_ms.is_none() => NOT_EXPECTED,
            (Some(true), ..) => SILENT,
            (None, _, Some(SILENT)) | (_, None, Some(DISAGREES)) => return None,
            (_, Some(true), _) => DISAGREES,
            _ => OK,
        };
        open.map_or(is_warning(verdict), |open| open != verdict)
            .then_some(verdict)
    }
}

/// Does the recipient `to` learn of `subject` from the messages about an outage? Programs get both alerts.
pub(super) fn is_covered_by_outage(subject: &Subject, to: &str, routes: &Routes) -> bool {
    let mut of_outages = routes.of_target(RouteTarget::Outage(None));
    subject.agent().is_some_and(|agent| agent.is_in_outage)
        && routes.kind(to).is_for_people()
        && of_outages.any(|route| route.has(to))
}

fn is_warning(verdict: &str) -> bool {
    [SILENT, DISAGREES].contains(&verdict)
}

impl NotificationPolicy {
    /// Takes the list of expected agents. Returns the ids of those with a new warning that no route reports.
    pub(crate) fn agents(&mut self, mut list: AgentList, now_ms: i64) -> Vec<String> {
        if let Some(lag_ms) = list.behind_ms {
            self.service_is_behind_by(lag_ms, now_ms);
        }
        // An agent that a complete list lacks is no longer expected.
        if !list.truncated && !list.partial {
            for known in self
                .objects
                .awake()
                .filter_map(|o| o.tracked.subject.agent())
            {
                if list.agents.iter().all(|a| a.agent_id != known.agent_id) {
                    list.agents.push(AgentStatus {
                        agent_id: known.agent_id.clone(),
                        ..AgentStatus::default()
                    });
                }
            }
        }
        let is_planned = list.is_planned(now_ms);
        let are_enough_left = list.has_enough_agents();
        let mut unrouted = Vec::new();
        for mut agent in list.agents {
            let id = format!("{AGENT_PREFIX}{}", agent.agent_id);
            let tracked = self.objects.get(&id).map(|object| &object.tracked);
            let open = tracked.filter(|tracked| tracked.level() == Level::Alarm);
            let Some(verdict) = agent.next_verdict(open.map(|t| t.state.verdict.as_str())) else {
                if let Some(are_enough_left) = are_enough_left {
                    self.update_silent_agent(&id, are_enough_left, list.is_watched);
                }
                continue;
            };
            if is_warning(verdict) && is_planned {
                continue;
            }
            agent.are_enough_left = are_enough_left;
            agent.is_in_outage =
                verdict == SILENT && are_enough_left == Some(false) && list.is_watched;
            let mut state = normal_state(&id, SCENARIO, verdict, now_ms);
            if is_warning(verdict) {
                state.severity = Some(Severity::Warning);
            }
            if let Some(refusal) = &mut agent.last_refusal {
                refusal.reason = shortened(&refusal.reason).to_owned();
            }
            let agent_id = agent.agent_id.clone();
            self.track(Subject::Agent(Box::new(agent)), state, now_ms);
            if self.is_unrouted(&id) {
                unrouted.push(agent_id);
            }
        }
        unrouted
    }

    /// An outage can begin or end while an agent stays silent, because other agents stop or start.
    fn update_silent_agent(&mut self, id: &str, are_enough_left: bool, is_watched: bool) {
        let Some(object) = self.objects.get_mut(id) else {
            return;
        };
        let is_in_outage = !are_enough_left && is_watched;
        if let Subject::Agent(agent) = &mut object.tracked.subject
            && object.tracked.state.verdict == SILENT
            && agent.is_in_outage != is_in_outage
        {
            agent.is_in_outage = is_in_outage;
            agent.are_enough_left = Some(are_enough_left);
            object.compare(&self.routes, self.timing);
            self.changed_objects.insert(id.to_owned());
        }
    }
}
