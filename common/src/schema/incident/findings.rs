//! Which of the agents' reports an incident keeps, and which of them is its cause. This code is pure.

use std::cmp::{Ordering, Reverse};

use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    details::{IncidentDetails, is_default},
    shortened,
};
use crate::{
    avro::put,
    schema::{Severity, urls::without_secrets},
};

/// Maximum number of findings that an incident keeps.
const MAX_FINDINGS: usize = 100;
/// The same if its agents report statuses, which mostly say the same.
pub const MAX_STATUSES: usize = 20;

/// What one agent has reported during an incident.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgentFinding {
    /// Id of the agent.
    pub agent_id: String,
    /// The verdict that it voted for; `None` if it votes with numbers.
    pub verdict: Option<String>,
    /// The kind of trouble in the agent's words, such as `certificate has expired`.
    pub kind: Option<String>,
    /// The highest measurement that it reported with this verdict and kind.
    pub rate: Option<f64>,
    /// When the agent first observed it, in ms since 1970.
    pub at_ms: i64,
    /// The measurement at `at_ms`, if `peak_ms` is set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub first_rate: Option<f64>,
    /// When the agent observed `rate`, if that was not at `at_ms`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub peak_ms: Option<i64>,
    /// Set for the first finding of a kind: the [`IncidentDetails::kind_count`] that it has caused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind_number: Option<i64>,
}

/// A rate is never NaN.
impl Eq for AgentFinding {}

put::record!(AgentFinding: agent_id, verdict, kind, rate, at_ms, first_rate, peak_ms, kind_number);

/// An [`AgentFinding`] as a report has it. Most reports repeat a known finding, so nothing is copied yet.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReportedFinding<'r> {
    /// Id of the agent.
    pub agent_id: &'r str,
    /// `None` if the vote is a number.
    pub verdict: Option<&'r str>,
    /// The kind of trouble.
    pub kind: Option<&'r str>,
    /// The measurement.
    pub rate: Option<f64>,
    /// When the agent observed it, in ms since 1970.
    pub at_ms: i64,
    /// Was it seen once? Otherwise, it is a status.
    pub is_finding: bool,
    /// Has the agent reported this problem before? If the incident does not list it, it was then already counted as left out.
    pub is_repeat: bool,
}

/// What a finding means for the recipients of an incident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingNews {
    /// Nothing: its kind is known, it was left out, or it is a status.
    Nothing,
    /// No agent has reported this kind with such a serious verdict before.
    NewKind,
    /// It is also worse than all others.
    NewWorst,
}

/// The severity of the verdict with this name.
pub type SeverityOf = fn(&str) -> Option<Severity>;

impl AgentFinding {
    /// When the agent observed [`Self::rate`], in ms since 1970.
    #[must_use]
    pub fn rate_ms(&self) -> i64 {
        self.peak_ms.unwrap_or(self.at_ms)
    }

    /// Keeps the first measurement and the highest one, each with its time. Returns `false` if it is clear that nothing has changed.
    fn repeat(&mut self, rate: Option<f64>, at_ms: i64) -> bool {
        if at_ms >= self.rate_ms() && rate <= self.rate {
            return false;
        }
        let mut first = (
            self.peak_ms.map_or(self.rate, |_| self.first_rate),
            self.at_ms,
        );
        let mut peak = (self.rate, self.rate_ms());
        if at_ms < first.1 {
            first = (rate, at_ms);
        }
        if rate > peak.0 || rate == peak.0 && at_ms < peak.1 {
            peak = (rate, at_ms);
        }
        self.at_ms = first.1;
        self.rate = peak.0;
        self.peak_ms = (peak.1 != first.1).then_some(peak.1);
        self.first_rate = self.peak_ms.and(first.0);
        true
    }

    /// Orders findings from mild to serious.
    fn seriousness(&self, severity_of: SeverityOf) -> Seriousness {
        Seriousness(self.verdict.as_deref().and_then(severity_of), self.rate)
    }
}

/// The severity of a verdict, and then the measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Seriousness(Option<Severity>, Option<f64>);

impl Eq for Seriousness {}

impl PartialOrd for Seriousness {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Seriousness {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_rate = self.1.partial_cmp(&other.1).unwrap_or(Ordering::Equal);
        self.0.cmp(&other.0).then(by_rate)
    }
}

impl IncidentDetails {
    /// Adds a report of a problem. At the limit, the mildest and oldest one gives way, and is counted.
    #[doc(hidden)]
    pub fn add_finding(
        &mut self,
        reported: ReportedFinding<'_>,
        severity_of: SeverityOf,
    ) -> FindingNews {
        let agent_id = shortened(reported.agent_id);
        let kind = reported.kind.map(without_secrets);
        let kind = kind.as_deref().map(shortened);
        let rate = reported.rate.filter(|rate| rate.is_finite());
        let known = self.findings.iter_mut().find(|known| {
            known.agent_id == agent_id
                && known.kind.as_deref() == kind
                && known.verdict.as_deref() == reported.verdict
        });
        if let Some(known) = known {
            if known.repeat(rate, reported.at_ms) && self.is_about_findings {
                self.find_cause(severity_of);
            }
            return FindingNews::Nothing;
        }
        if self.was_left_out(agent_id, &reported) {
            return FindingNews::Nothing;
        }
        if self.is_full_of_same_status(agent_id, &reported) {
            self.findings_left_out += 1;
            return FindingNews::Nothing;
        }
        self.is_about_findings |= reported.is_finding;
        let mut finding = AgentFinding {
            agent_id: agent_id.to_owned(),
            verdict: reported.verdict.map(str::to_owned),
            kind: kind.map(str::to_owned),
            rate,
            at_ms: reported.at_ms,
            first_rate: None,
            peak_ms: None,
            kind_number: None,
        };
        let news = match reported.is_finding {
            true => self.news_of(&finding, severity_of),
            false => FindingNews::Nothing,
        };
        // An incident of an earlier release has findings, but no count.
        let number =
            (news != FindingNews::Nothing).then(|| self.kind_count.max(self.listed_kinds()) + 1);
        finding.kind_number = number;
        if !self.insert(finding, severity_of) {
            return FindingNews::Nothing;
        }
        self.kind_count = number.unwrap_or(self.kind_count);
        self.find_cause(severity_of);
        news
    }

    fn max_findings(&self) -> usize {
        match self.is_about_findings {
            true => MAX_FINDINGS,
            false => MAX_STATUSES,
        }
    }

    /// Was a report that is not listed counted before? If a listed agent renews a status, that has another kind or verdict.
    fn was_left_out(&self, agent_id: &str, reported: &ReportedFinding<'_>) -> bool {
        reported.is_repeat
            && self.findings.len() >= self.max_findings()
            && (reported.is_finding || self.findings.iter().all(|one| one.agent_id != agent_id))
    }

    /// Is this a further agent of many that all report the same verdict? Then the first ones stay, because they saw it first.
    fn is_full_of_same_status(&self, agent_id: &str, reported: &ReportedFinding<'_>) -> bool {
        let is_alike = |one: &AgentFinding| {
            one.verdict.as_deref() == reported.verdict && one.agent_id != agent_id
        };
        !reported.is_finding
            && self.findings.len() >= self.max_findings()
            && self.findings.iter().all(is_alike)
            && self
                .findings
                .array_windows()
                .all(|[a, b]| a.agent_id != b.agent_id)
    }

    fn news_of(&self, new: &AgentFinding, severity_of: SeverityOf) -> FindingNews {
        let all = || self.findings.iter();
        let severity = |one: &AgentFinding| one.seriousness(severity_of).0;
        if all().any(|old| old.kind == new.kind && severity(old) >= severity(new)) {
            return FindingNews::Nothing;
        }
        let worst = all().map(|old| old.seriousness(severity_of)).max();
        match Some(new.seriousness(severity_of)) > worst {
            true => FindingNews::NewWorst,
            false => FindingNews::NewKind,
        }
    }

    fn listed_kinds(&self) -> i64 {
        let kinds = self.findings.iter().map(|one| (&one.kind, &one.verdict));
        kinds.unique().count().try_into().unwrap_or(i64::MAX)
    }

    /// Inserts a finding after those of its agent. Returns `false` if it has had to give way itself.
    fn insert(&mut self, new: AgentFinding, severity_of: SeverityOf) -> bool {
        let is_own = |known: &AgentFinding| known.agent_id == new.agent_id;
        let last_own = self.findings.iter().rposition(is_own);
        let position = last_own.map_or(self.findings.len(), |last| last + 1);
        self.findings.insert(position, new);
        if self.findings.len() <= self.max_findings() {
            return true;
        }
        let mildest = self.mildest(severity_of);
        self.findings.remove(mildest);
        self.findings_left_out += 1;
        mildest != position
    }

    /// The position of the finding that gives way. Among those of one severity, each agent keeps one for as long as possible.
    fn mildest(&self, severity_of: SeverityOf) -> usize {
        let by_agent = self.findings.iter().counts_by(|one| &one.agent_id);
        let position = self.findings.iter().position_min_by_key(|one| {
            let seriousness = one.seriousness(severity_of);
            let is_only_one = by_agent[&one.agent_id] == 1;
            // A status with a low latency is no milder than one with a high latency.
            let by_rate = self.is_about_findings.then_some(seriousness);
            (seriousness.0, is_only_one, by_rate, one.at_ms)
        });
        position.unwrap_or_default()
    }

    fn find_cause(&mut self, severity_of: SeverityOf) {
        let cause = if self.is_about_findings {
            self.findings
                .sort_by_cached_key(|one| Reverse((one.seriousness(severity_of), one.at_ms)));
            self.findings.iter().find_map(|one| one.kind.as_deref())
        } else {
            self.most_frequent_kind()
        };
        if cause != self.cause.as_deref() {
            self.cause = cause.map(str::to_owned);
        }
    }

    /// How many agents have given this kind of trouble.
    fn agents_with(&self, kind: &str) -> usize {
        let findings = self.findings.iter();
        let matching = findings.filter(|finding| finding.kind.as_deref() == Some(kind));
        matching.map(|finding| &finding.agent_id).dedup().count()
    }

    fn most_frequent_kind(&self) -> Option<&str> {
        let kinds = || self.findings.iter().filter_map(|one| one.kind.as_deref());
        if let Ok(only) = kinds().all_equal_value() {
            return Some(only);
        }
        let leading = kinds()
            .unique()
            .max_set_by_key(|kind| self.agents_with(kind));
        leading.into_iter().exactly_one().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn severity_of(verdict: &str) -> Option<Severity> {
        Some(match verdict {
            "SUSPECT" => Severity::Warning,
            _ => Severity::Critical,
        })
    }

    /// Each status is an agent, a kind and a rate. Its time is its position.
    fn details_of(statuses: &[(&str, Option<&str>, f64)]) -> IncidentDetails {
        let mut details = IncidentDetails::default();
        for ((agent_id, kind, rate), at_ms) in statuses.iter().copied().zip(0..) {
            let status = ReportedFinding {
                agent_id,
                verdict: Some("DOWN"),
                kind,
                rate: Some(rate),
                at_ms,
                ..ReportedFinding::default()
            };
            assert_eq!(
                details.add_finding(status, severity_of),
                FindingNews::Nothing
            );
        }
        details
    }

    fn finding<'r>(verdict: &'r str, kind: &'r str, rate: f64, at_ms: i64) -> ReportedFinding<'r> {
        ReportedFinding {
            agent_id: "edr",
            verdict: Some(verdict),
            kind: Some(kind),
            rate: Some(rate),
            at_ms,
            is_finding: true,
            is_repeat: false,
        }
    }

    #[test]
    fn the_cause_is_the_kind_that_most_agents_gave() {
        let expired = Some("certificate has expired");
        let dns = Some("no such host");
        for (reports, cause) in [
            (&[("a", None, 1.0)][..], None),
            (&[("a", None, 1.0), ("b", None, 1.0), ("c", dns, 1.0)], dns),
            (&[("a", dns, 900.0), ("b", expired, 1.0)], None),
            (
                &[("a", dns, 900.0), ("b", expired, 1.0), ("c", expired, 1.0)],
                expired,
            ),
            (
                &[("a", dns, 1.0), ("a", dns, 2.0), ("b", expired, 1.0)],
                None,
            ),
        ] {
            assert_eq!(details_of(reports).cause.as_deref(), cause, "{reports:?}");
        }
    }

    #[test]
    fn the_first_rate_and_the_highest_have_their_own_times_in_any_order() {
        let reports = [(2.0, 0), (7.5, 1), (f64::INFINITY, 2), (3.0, 3), (7.5, 4)];
        for order in reports.into_iter().permutations(reports.len()) {
            let mut details = IncidentDetails::default();
            for (rate, at_ms) in &order {
                details.add_finding(finding("DOWN", "flood", *rate, *at_ms), severity_of);
            }
            let kept = details.findings.iter();
            let kept = kept.map(|one| (one.first_rate, one.at_ms, one.rate, one.peak_ms));
            let expected = [(Some(2.0), 0, Some(7.5), Some(1))];
            assert_eq!(kept.collect_vec(), expected, "{order:?}");
        }
    }

    #[test]
    fn the_worst_finding_leads_and_each_new_kind_is_news() {
        use FindingNews::{NewKind, NewWorst, Nothing};
        let mut details = IncidentDetails::default();
        let cases = [
            ("SUSPECT", "adware", 50.0, NewWorst, "adware"),
            ("SUSPECT", "toolbar", 50.0, NewKind, "toolbar"),
            ("SUSPECT", "adware", 60.0, Nothing, "adware"),
            ("COMPROMISED", "ransomware", 10.0, NewWorst, "ransomware"),
            ("SUSPECT", "macro", 90.0, NewKind, "ransomware"),
            ("COMPROMISED", "macro", 5.0, NewKind, "ransomware"),
        ];
        for ((verdict, kind, rate, news, cause), at_ms) in cases.into_iter().zip(0..) {
            let found = details.add_finding(finding(verdict, kind, rate, at_ms), severity_of);
            assert_eq!(
                (found, details.cause.as_deref()),
                (news, Some(cause)),
                "{at_ms}"
            );
        }
        assert_eq!(details.kind_count, 5);
    }

    #[test]
    fn at_the_limit_the_mildest_and_oldest_finding_gives_way_and_is_counted_once() {
        let mut details = IncidentDetails::default();
        details.add_finding(finding("COMPROMISED", "ransomware", 1.0, 0), severity_of);
        for number in 1..=120 {
            let kind = number.to_string();
            details.add_finding(finding("SUSPECT", &kind, 9.0, number), severity_of);
        }
        let repeat = ReportedFinding {
            is_repeat: true,
            ..finding("SUSPECT", "1", 9.0, 121)
        };
        details.add_finding(repeat, severity_of);
        let times = details.findings.iter().map(|one| one.at_ms);
        assert!(times.eq([0].into_iter().chain((22..=120).rev())));
        assert_eq!(details.findings_left_out, 21);
    }

    #[test]
    fn of_many_agents_with_one_status_the_first_stay() {
        let agents = (0..50).map(|number| number.to_string()).collect_vec();
        let details = details_of(
            &agents
                .iter()
                .map(|agent| (&**agent, None, 1.0))
                .collect_vec(),
        );
        assert!(details.findings.iter().map(|one| one.at_ms).eq(0..20));
        assert_eq!(details.findings_left_out, 30);
    }

    #[test]
    fn a_talkative_agent_leaves_room_for_the_others() {
        let kinds = (0..100).map(|number| number.to_string()).collect_vec();
        let talk = kinds.iter().map(|kind| ("talker", Some(&**kind), 1.0));
        let statuses = [("a", None, 1.0)].into_iter().chain(talk);
        let details = details_of(&statuses.chain([("b", None, 1.0)]).collect_vec());
        let agents = details.findings.iter().map(|one| &*one.agent_id);
        let counts = agents.dedup_with_count().collect_vec();
        assert_eq!(counts, [(1, "a"), (18, "talker"), (1, "b")]);
        assert_eq!(details.findings_left_out, 82);
    }

    #[test]
    fn a_finding_has_neither_the_query_of_a_url_nor_a_long_text() {
        let kind = format!("Get https://a.example/?key=secret {}", "ä".repeat(500));
        let cause = details_of(&[("a", Some(&kind), 1.0)]).cause.unwrap();
        assert!(!cause.contains("secret") && cause.len() <= 200, "{cause}");
    }
}
