//! The rules of an incident: when it begins, pauses and ends. They are pure, and get the time as an argument.
//!
//! The state service applies them to each decision. The notifier applies them to stored states that have
//! no incident. `docs/reference/incidents.md` has the rules as a table.

pub(super) mod details;
pub(super) mod findings;
pub(super) mod records;

#[doc(hidden)]
pub use findings::{FindingNews, MAX_STATUSES, ReportedFinding, SeverityOf};

use crate::schema::{Incident, Pause, Peak, Phase, Severity, number::split_rate};

/// By default, an incident is over when its object has been normal for this time, in ms.
pub const CALM_FOR_MS: i64 = 60_000;
/// Maximum number of pauses, and of agents, that an incident lists.
pub const MAX_LISTED: usize = 20;
/// Maximum length in bytes of a text that an incident takes from an agent or an operator.
const MAX_TEXT_BYTES: usize = 200;

/// The latest decision about an object, as its incident sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncidentInput<'v> {
    /// The verdict with this name is an alarm.
    Alarm(&'v str, Severity),
    /// The verdict is normal, and a report or an operator has just confirmed that.
    Normal,
    /// The verdict is normal, but only time has passed since the last decision.
    NormalByExpiry,
    /// An operator has set a normal verdict, and the agents say alarm.
    SetToNormal,
    /// The votes are tied.
    Tied,
    /// There are too few fresh votes.
    Silent,
}

/// The beginning of a text, so that agents and operators cannot make an incident large.
#[must_use]
pub fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

/// When the incident with this id began, in ms since 1970. `None` if the text is not the id of an incident.
#[must_use]
pub fn began_ms(id: &str) -> Option<i64> {
    let (began_ms, hash) = id.split_once('-')?;
    let is_hash = hash.len() == 16 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    began_ms.parse().ok().filter(|_| is_hash)
}

/// The id of an incident: its time, so that the archive can be read from there, and the FNV-1a hash of its object's id.
fn id(object_id: &[u8], began_ms: i64) -> String {
    let hash = object_id
        .iter()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    let mut id = String::with_capacity(32);
    // Writing to a string cannot fail.
    let _ = std::fmt::Write::write_fmt(&mut id, format_args!("{began_ms}-{hash:016x}"));
    id
}

impl Incident {
    /// The incident that begins when the verdict of an object becomes an alarm at `began_ms`.
    #[must_use]
    pub fn begin(object_id: &[u8], verdict: &str, severity: Severity, began_ms: i64) -> Self {
        Self {
            id: id(object_id, began_ms),
            verdict: verdict.to_owned(),
            severity,
            phase: Phase::Alarm,
            phase_since_ms: began_ms,
            first_report: None,
            began_ms,
            ended_ms: None,
            over_ms: None,
            peak: None,
            pause_count: 0,
            pauses: Vec::new(),
            agents: Vec::new(),
            taken: None,
            details: None,
        }
    }

    /// Follows a decision at `now_ms`. The incident is over after the object has been normal for `calm_for_ms`; call
    /// [`Self::is_over`] first. Returns `true` if the alarm is more serious than any before in this incident.
    pub fn see(&mut self, sight: IncidentInput<'_>, now_ms: i64, calm_for_ms: i64) -> bool {
        let phase = self.phase_after(sight);
        if phase != self.phase {
            self.enter(phase, now_ms, calm_for_ms);
        }
        match sight {
            IncidentInput::Alarm(verdict, severity) if severity > self.severity => {
                verdict.clone_into(&mut self.verdict);
                self.severity = severity;
                true
            }
            _ => false,
        }
    }

    #[inline]
    fn phase_after(&self, sight: IncidentInput<'_>) -> Phase {
        match (self.phase, sight) {
            (_, IncidentInput::Alarm(..)) => Phase::Alarm,
            (_, IncidentInput::SetToNormal) => Phase::SetToNormal,
            // Agents that have said "normal" may fall silent.
            (_, IncidentInput::Normal) | (Phase::Calm, _) => Phase::Calm,
            // Only an operator has raised the alarm, so the agents' absence has nothing to do with it.
            _ if self.agents.is_empty() => Phase::Calm,
            (_, IncidentInput::NormalByExpiry) => Phase::Fading,
            (_, IncidentInput::Tied) => Phase::AgentsTied,
            (_, IncidentInput::Silent) => Phase::AgentsSilent,
        }
    }

    fn enter(&mut self, phase: Phase, now_ms: i64, calm_for_ms: i64) {
        let is_calming = matches!(phase, Phase::Fading | Phase::Calm);
        if self.phase == Phase::AgentsSilent {
            self.add_pause(self.phase_since_ms, now_ms, true);
        }
        if is_calming || phase == Phase::SetToNormal {
            self.ended_ms.get_or_insert(now_ms);
        } else if let Some(from_ms) = self.ended_ms.take()
            // Votes that expire one after the other are the beginning of a silence, not a pause.
            && (self.phase != Phase::Fading || phase == Phase::Alarm)
        {
            self.add_pause(from_ms, now_ms, false);
        }
        self.over_ms = if is_calming {
            self.over_ms.or(Some(now_ms.saturating_add(calm_for_ms)))
        } else {
            None
        };
        self.phase = phase;
        self.phase_since_ms = now_ms;
    }

    fn add_pause(&mut self, from_ms: i64, until_ms: i64, agents_silent: bool) {
        if self.pauses.len() >= MAX_LISTED {
            self.pauses.remove(0);
        }
        self.pause_count += 1;
        self.pauses.push(Pause {
            from_ms,
            until_ms,
            agents_silent,
        });
    }

    /// Has the object been normal for long enough at `now_ms`?
    #[must_use]
    pub fn is_over(&self, now_ms: i64) -> bool {
        self.over_ms.is_some_and(|over_ms| over_ms <= now_ms)
    }

    /// Ends the incident at `now_ms`, or earlier if it was already over.
    pub fn close(&mut self, now_ms: i64) {
        let over_ms = self.over_ms.map_or(now_ms, |over_ms| over_ms.min(now_ms));
        if self.phase == Phase::AgentsSilent {
            self.add_pause(self.phase_since_ms, over_ms, true);
        }
        self.ended_ms.get_or_insert(over_ms);
        self.over_ms = Some(over_ms);
        self.phase = Phase::Over;
        self.phase_since_ms = over_ms;
    }

    /// Notes that an agent reports trouble.
    pub fn agree(&mut self, agent_id: &str) {
        let agent_id = shortened(agent_id);
        if self.agents.len() < MAX_LISTED && !self.agents.iter().any(|known| known == agent_id) {
            self.agents.push(agent_id.to_owned());
        }
    }

    /// Notes what an agent measured at `at_ms`. It becomes the peak if its rate is the highest so far.
    pub fn measure(&mut self, kind: Option<&str>, rate: Option<f64>, at_ms: i64) {
        let rate = rate.filter(|rate| rate.is_finite());
        if self
            .peak
            .as_ref()
            .is_some_and(|peak| peak.measured() >= rate)
        {
            return;
        }
        let (rate, exact_rate) = split_rate(rate);
        let kind = kind.map(super::urls::without_secrets);
        let kind = kind.as_deref().map(shortened);
        match &mut self.peak {
            Some(peak) if peak.kind.as_deref() == kind => {
                (peak.rate, peak.exact_rate, peak.at_ms) = (rate, exact_rate, at_ms);
            }
            _ if kind.is_none() && rate.is_none() => {}
            peak => {
                let kind = kind.map(str::to_owned);
                *peak = Some(Peak {
                    kind,
                    rate,
                    at_ms,
                    exact_rate,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests;
