//! A scenario that a TOML file describes: a majority, k of n, thresholds for a median, a mean or a sum, or counts of findings.
//!
//! A process runs one such scenario: the first [`File`] that is [adopted](File::adopt) fixes its name, its verdicts and
//! the fields of its reports. Other files may differ from it in their numbers.

use std::{borrow::Cow, sync::Arc, time::Duration};

use engine::scenario::{
    AnyTally, Case, Decision, FieldValue, Histogram, Measurement, Opinion, Scenario, Tally as _,
    Verdict as _, VoteValue as _,
    majority::{self, Count, KOfN},
};
use engine::schema::{Severity, number::without_noise};

mod addresses;
mod file;
mod findings;
mod report;
mod shape;
mod thresholds;

use addresses::AddressRules;
pub use file::File;
pub use report::{Read, Report};
pub use shape::{Level, Vote};
use shape::{Objects, Role, shape};
use thresholds::Thresholds;

/// The file, and flags that replace its numbers.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Vote")]
#[group(skip)]
pub struct Rules {
    /// TOML file that describes the scenario, or a shipped one: site-down, site-flood, site-slow or address-ban
    #[arg(long, env = "SCENARIO", value_name = "FILE", value_parser = |name: &str| File::open(name).map(Arc::new).map_err(|mistakes| mistakes.join("; ")))]
    pub scenario: Arc<File>,
    /// How long a report counts; default: as in the scenario's file
    #[arg(long, env = "FRESHNESS", value_name = "DURATION", value_parser = common::process::time::parse_duration)]
    pub freshness: Option<Duration>,
    /// Minimum number of fresh votes for a verdict; default: as in the scenario's file
    #[arg(long, env = "QUORUM", value_name = "VOTES")]
    pub quorum: Option<u32>,
    /// Weight of an agent's vote, from its next report on (default 1); repeatable
    #[arg(long, env = "WEIGHT", value_name = "AGENT=N", value_delimiter = ',', value_parser = majority::parse_weight)]
    pub weight: Vec<(String, u32)>,
    /// Raise this alarm at K fresh votes, regardless of what the other agents say; default: as in the scenario's file
    #[arg(long, env = "VOTES_FOR", value_name = "VERDICT=K", value_delimiter = ',', value_parser = KOfN::parse_votes)]
    pub votes_for: Vec<(String, u32)>,
}

impl From<File> for Rules {
    fn from(file: File) -> Self {
        Self {
            scenario: Arc::new(file),
            freshness: None,
            quorum: None,
            weight: Vec::new(),
            votes_for: Vec::new(),
        }
    }
}

impl Rules {
    fn votes(&self) -> KOfN {
        let mut votes = self.scenario.votes.clone();
        votes.rules.freshness = self.freshness.unwrap_or(votes.freshness);
        votes.rules.quorum = self.quorum.unwrap_or(votes.quorum);
        votes.rules.weight.clone_from(&self.weight);
        votes.votes_for.extend_from_slice(&self.votes_for);
        votes
    }

    /// The flags that are set, although a file with findings has no use for them.
    fn flags_for_votes(&self) -> impl Iterator<Item = &'static str> {
        let flags = [
            ("quorum", self.quorum.is_some_and(|quorum| quorum != 0)),
            ("weight", !self.weight.is_empty()),
            ("votes-for", !self.votes_for.is_empty()),
        ];
        flags
            .into_iter()
            .filter_map(|(flag, is_set)| is_set.then_some(flag))
    }
}

/// The scenario.
pub struct FromFile {
    file: Arc<File>,
    votes: KOfN,
    /// `None` if agents vote for verdicts.
    thresholds: Option<Thresholds>,
    /// `None` unless the objects are addresses.
    addresses: Option<AddressRules>,
}

impl FromFile {
    /// The thresholds, if the numbers of the agents are added up.
    #[inline]
    fn sum(&self) -> Option<&Thresholds> {
        self.thresholds
            .as_ref()
            .filter(|thresholds| thresholds.cap().is_some())
    }

    /// The reason of a held alarm whose votes are findings without a name; `None` for any other verdict.
    fn why_held(&self, case: &Case<'_, Self>, verdict: Level) -> Option<String> {
        let (_, needed) = self
            .votes
            .votes_for
            .iter()
            .rfind(|(name, _)| name == verdict.name())?;
        (self.votes.quorum == 0
            && self.file.held.contains(&verdict)
            && case.votes().all(|vote| vote.weight == 1))
        .then(|| findings::why_by_sensors(case, verdict, *needed))
    }

    /// A sum must not shrink by a finding, or its verdict would depend on the order of arrival.
    fn check_summands(&self, report: &Read<'_>) -> Result<(), String> {
        let mut fields = self
            .file
            .findings
            .iter()
            .flat_map(findings::FindingRules::summed_fields);
        let is_wrong = |number: f64| number < 0.0 || !number.is_finite();
        match fields.find(|field| report.number(*field).is_some_and(is_wrong)) {
            Some(field) => Err(format!(
                "{} must be a number from 0 on",
                shape().field_names[field]
            )),
            None => Ok(()),
        }
    }
}

/// The running count of an object's votes.
#[derive(Debug)]
pub enum Counted {
    /// Agents vote for verdicts.
    Verdicts(Count<Level>),
    /// Agents report numbers.
    Numbers(Histogram),
}

impl AnyTally<Level> for Counted {
    type Vote = Vote;

    fn empty() -> Self {
        match shape().step {
            None => Self::Verdicts(Count::default()),
            Some(_) => Self::Numbers(Histogram::new()),
        }
    }

    fn count(&mut self, vote: Vote, weight: u32) {
        match self {
            Self::Verdicts(count) => count.add(Level(vote.to_index()), weight),
            Self::Numbers(histogram) => histogram.add(counted(vote), weight),
        }
    }

    fn uncount(&mut self, vote: Vote, weight: u32) {
        match self {
            Self::Verdicts(count) => count.subtract(Level(vote.to_index()), weight),
            Self::Numbers(histogram) => histogram.subtract(counted(vote), weight),
        }
    }

    fn allocated_bytes(&self) -> usize {
        match self {
            Self::Verdicts(count) => count.heap_bytes(),
            Self::Numbers(histogram) => AnyTally::<Level>::allocated_bytes(histogram),
        }
    }
}

/// What the number of a vote counts for.
fn counted(vote: Vote) -> f64 {
    let number = vote.number().unwrap_or_default();
    shape().step.map_or(number, |step| step.counted(number))
}

impl Scenario for FromFile {
    // The functions `name` and `report_schema` replace these two.
    const NAME: &'static str = "";
    const REPORT_SCHEMA: &'static str = "";
    type Report = Report;
    type Read<'r> = Read<'r>;
    type Verdict = Level;
    type Tally = Counted;
    type Rules = Rules;

    fn name() -> &'static str {
        &shape().name
    }

    fn report_schema() -> &'static str {
        &shape().schema
    }

    fn unit() -> &'static str {
        &shape().unit
    }

    fn vote_field() -> Option<&'static str> {
        let place = shape().roles.iter().position(|role| *role == Role::Value)?;
        Some(shape().field_names[place])
    }

    fn new(rules: Rules) -> Self {
        // `check` names a file that does not fit.
        drop(rules.scenario.adopt());
        Self {
            file: Arc::clone(&rules.scenario),
            votes: rules.votes(),
            thresholds: rules.scenario.thresholds.clone(),
            addresses: rules.scenario.addresses.clone(),
        }
    }

    fn check(rules: &Rules) -> Vec<String> {
        if let Err(why) = rules.scenario.adopt() {
            return vec![format!("scenario: {why}")];
        }
        let mut mistakes = rules.votes().check::<Level>();
        if rules.scenario.thresholds.is_some() && !rules.votes_for.is_empty() {
            mistakes
                .push("votes-for: the agents of this scenario report numbers, not verdicts".into());
        }
        if rules.scenario.findings.is_some() {
            let flags = rules.flags_for_votes();
            mistakes.extend(flags.map(|flag| format!("{flag}: this scenario counts findings, so change the conditions in its file instead")));
        }
        mistakes
    }

    fn question(&self) -> Option<&str> {
        self.file.question.as_deref()
    }

    fn rule_file(&self) -> Option<&str> {
        Some(&self.file.text)
    }

    fn meaning(rules: &Rules) -> Option<String> {
        let File {
            text: _,
            question: _,
            warnings: _,
            votes: _,
            has_freshness,
            shape,
            thresholds,
            findings,
            addresses,
            is_normal_without_votes,
            forget_after,
            held,
            state_fields: _,
            verbatim_fields: _,
            link_fields: _,
        } = &*rules.scenario;
        let votes = rules.votes().meaning();
        let mut meaning = format!(
            "{:?}",
            (
                votes,
                shape,
                thresholds,
                addresses,
                is_normal_without_votes,
                forget_after
            )
        );
        // Commits store the hash of this text, so it must stay the same for a file without `hold`.
        if !held.is_empty() {
            meaning = format!("{meaning} held {held:?}");
        }
        if let Some(findings) = findings {
            meaning = format!("{meaning} {findings:?}");
        }
        if *has_freshness && rules.votes().freshness == KOfN::default().freshness {
            meaning += " limited";
        }
        Some(meaning)
    }

    fn trouble_from(&self) -> Option<f64> {
        // Votes know the threshold of the process. Only a replay can have another one.
        let own = self.file.shape.trouble_from;
        (own != shape().trouble_from).then(|| own.unwrap_or(f64::INFINITY))
    }

    fn canonical(object_id: &str) -> Cow<'_, str> {
        match shape().objects {
            Objects::Names => Cow::Borrowed(object_id),
            Objects::Sites => site_attack::site::canonical(object_id),
            Objects::Addresses => addresses::canonical(object_id, shape().ipv6_prefix),
        }
    }

    #[inline]
    fn check_object(&self, object_id: &str) -> Result<(), String> {
        match &self.addresses {
            Some(rules) => rules.check(object_id),
            None => Ok(()),
        }
    }

    #[inline]
    fn validate(&self, report: &Read<'_>) -> Result<(), String> {
        if self.file.findings.is_some() {
            return self.check_summands(report);
        }
        if self.thresholds.is_none() || report.measured.is_some_and(|number| number >= 0.0) {
            return Ok(());
        }
        Err("the measurement must be a number from 0 on".to_owned())
    }

    #[inline]
    fn opinion<'r>(&self, report: &'r Read<'_>) -> Opinion<'r, Vote> {
        let vote = match self.thresholds {
            None => Vote::Verdict(report.verdict),
            Some(_) => Vote::Number(report.measured.unwrap_or_default()),
        };
        let opinion = self.votes.vote(
            report.object_id,
            report.agent_id,
            vote,
            report.observed_at_ms,
        );
        opinion.with_sequence(report.sequence)
    }

    #[inline]
    fn finding<'r>(&self, report: &'r Read<'_>) -> Option<&'r str> {
        let name = report.text(self.file.findings.as_ref()?.name);
        // A problem without a name is a finding, too. A normal report without one ends all findings.
        name.or((report.verdict.severity() != Severity::Normal).then_some(""))
    }

    #[inline]
    fn counts_findings(&self) -> bool {
        self.file.findings.is_some()
    }

    fn finding_group(&self, report: &Read<'_>) -> u64 {
        let rules = self.file.findings.as_ref();
        rules.map_or(0, |rules| rules.group_of(report))
    }

    fn agents_for_alarm(&self) -> Option<usize> {
        let agent_field = shape().roles.iter().position(|role| *role == Role::Agent)?;
        Some(self.file.findings.as_ref()?.sensors_for_alarm(agent_field))
    }

    fn measurement<'r>(&self, report: &'r Read<'_>) -> Measurement<'r> {
        if let Some(rules) = &self.file.findings {
            let summand = || report.number(rules.summed_fields().next()?);
            return Measurement::new(report.kind, report.measured.or_else(summand));
        }
        // The measurement of a sum is its total.
        Measurement::new(
            report.kind,
            report.measured.filter(|_| self.sum().is_none()),
        )
    }

    #[inline]
    fn total(&self, case: &Case<'_, Self>) -> Option<f64> {
        // This is what the agents have sent, without caps, steps and weights.
        let sent = || case.votes().filter_map(|vote| vote.value.number());
        self.sum().map(|_| without_noise(sent().sum()))
    }

    fn freshness_ms(&self) -> i64 {
        self.votes.freshness_ms()
    }

    fn is_freshness_a_limit(&self) -> bool {
        self.file.has_freshness || self.votes.freshness != KOfN::default().freshness
    }

    fn decide_case(&self, case: &Case<'_, Self>) -> Decision<Level> {
        if let Some(rules) = &self.file.findings {
            return Decision::Verdict(rules.decide(case));
        }
        match (case.tally, &self.thresholds) {
            (Counted::Verdicts(count), _) => self.votes.decide(count),
            (Counted::Numbers(numbers), Some(thresholds))
                if numbers.votes() >= self.votes.quorum =>
            {
                let before = case.previous.and_then(|previous| previous.verdict);
                Decision::Verdict(thresholds.decide(numbers, before))
            }
            _ => Decision::NoQuorum,
        }
    }

    fn is_normal_without_votes(&self) -> bool {
        self.file.is_normal_without_votes
    }

    fn forget_after_ms(&self) -> Option<i64> {
        Some(i64::try_from(self.file.forget_after?.as_millis()).unwrap_or(i64::MAX))
    }

    #[inline]
    fn held_verdicts(&self) -> &[Level] {
        &self.file.held
    }

    #[inline]
    fn report_fields(&self) -> &[&'static str] {
        &self.file.state_fields
    }

    fn verbatim_fields(&self) -> &[&'static str] {
        &self.file.verbatim_fields
    }

    fn link_fields(&self) -> &[&'static str] {
        &self.file.link_fields
    }

    fn report_field(report: &Read<'_>, name: &str) -> Option<FieldValue> {
        report.field(name)
    }

    fn why(&self, case: &Case<'_, Self>, verdict: Option<Level>) -> Option<String> {
        if let Some(rules) = &self.file.findings {
            return rules.why(case);
        }
        match case.tally {
            Counted::Verdicts(count) => verdict
                .and_then(|verdict| self.why_held(case, verdict))
                .or_else(|| self.votes.why(count, verdict)),
            Counted::Numbers(numbers) => self.thresholds.as_ref()?.why(numbers, verdict?, shape()),
        }
    }
}

#[cfg(test)]
mod tests;
