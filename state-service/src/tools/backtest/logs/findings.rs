//! What the replay of logs has found; `--json` prints it as it is. Times are in ms since 1970.

use std::collections::BTreeSet;

use anyhow::ensure;
use common::process::text::printable;
use serde::Serialize;

use super::{
    advice::Advice,
    doubts::about_changed_level,
    files::LogFiles,
    levels::{Levels, Peak, RuleShare},
    lines::{LineCounts, LineGroup, Outcome},
    player::{FoundIncident, Trial},
    thresholds::requests_at,
};
use crate::objects::incidents::rule_set::RuleSet;

#[derive(Debug, Serialize)]
pub(in super::super) struct Findings {
    /// The times of the first and the last event.
    pub(super) since_ms: Option<i64>,
    pub(super) until_ms: Option<i64>,
    pub(super) mappings: BTreeSet<String>,
    rules: RuleSet,
    pub(super) lines: Vec<LineGroup>,
    pub(super) peaks: Vec<Peak>,
    pub(super) attack_rules: Vec<RuleShare>,
    pub(super) trials: Vec<Trial>,
    /// `None` if no line has counted.
    pub(super) advice: Option<Advice>,
    /// What makes up a large part of the whole log, beside the incidents.
    pub(super) standouts: Vec<String>,
    /// Says that the usual level of a site has changed greatly within the log.
    pub(super) changed_level: Option<String>,
    pub(super) notes: Vec<String>,
    /// Why the result is incomplete.
    pub(super) gaps: Vec<String>,
    #[serde(skip)]
    pub(super) has_access_log: bool,
    #[serde(skip)]
    pub(super) counts_together: bool,
    /// Has the user chosen the thresholds of `trials`?
    #[serde(skip)]
    has_given_thresholds: bool,
}

/// What the replays have found.
pub(super) struct Results {
    pub(super) trials: Vec<Trial>,
    pub(super) advice: Option<Advice>,
    pub(super) counts_together: bool,
    /// Why events have not counted.
    pub(super) losses: Vec<String>,
}

impl Findings {
    pub(super) fn new(
        rules: RuleSet,
        lines: LineCounts,
        files: &LogFiles,
        levels: Levels,
        results: Results,
    ) -> Self {
        let (since_ms, until_ms) = levels.time.unzip();
        let is_given = |trial: &Trial| trial.thresholds.is_given();
        let mut findings = Self {
            since_ms,
            until_ms,
            mappings: lines.by_mapping.keys().cloned().collect(),
            rules,
            lines: lines.groups(files),
            peaks: Vec::new(),
            attack_rules: Vec::new(),
            has_given_thresholds: results.trials.iter().any(is_given),
            trials: results.trials,
            advice: results.advice,
            standouts: Vec::new(),
            changed_level: None,
            notes: lines.warnings().collect(),
            gaps: [lines.gaps, results.losses].concat(),
            has_access_log: levels.has_access_log,
            counts_together: results.counts_together,
        };
        findings.standouts = levels.whole_log.standouts(findings.incidents());
        let changed_level = |site| about_changed_level(site, findings.incidents());
        findings.changed_level = levels.peaks.iter().find_map(changed_level);
        let doubts = levels.doubts.notes(files);
        findings.notes.extend(doubts);
        findings.explain_missing_incident();
        findings.peaks = levels.peaks;
        findings.attack_rules = levels.rules;
        findings.warn_of_other_sites();
        findings.explain_sampling();
        findings
    }

    /// The trial that answers the question: the user's first, or else the suggested one.
    pub(super) fn main_trial(&self) -> Option<&Trial> {
        if self.has_given_thresholds {
            return self.trials.first();
        }
        self.advice.as_ref().map(|advice| &advice.trial)
    }

    /// The trials that the user has asked for.
    pub(super) fn given_trials(&self) -> &[Trial] {
        if self.has_given_thresholds {
            &self.trials
        } else {
            &[]
        }
    }

    pub(super) fn incidents(&self) -> &[FoundIncident] {
        self.main_trial().map_or(&[], |trial| &trial.incidents)
    }

    /// The number of lines with this outcome.
    pub(super) fn count(&self, outcome: Outcome) -> u64 {
        let groups = self.lines.iter().filter(|group| group.outcome == outcome);
        groups.map(|group| group.count).sum()
    }

    pub(super) fn total(&self) -> u64 {
        self.lines.iter().map(|group| group.count).sum()
    }

    fn warn_of_other_sites(&mut self) {
        if self.peaks.is_empty() && self.count(Outcome::OtherSite) > 0 {
            self.notes.push(
                "Warning: all lines that could count are about other sites: check --sites"
                    .to_owned(),
            );
        }
    }

    /// Near a large threshold, the exact peak and the incidents can seem to contradict each other.
    fn explain_sampling(&mut self) {
        let is_near = |site: &Peak, trial: &Trial| {
            let (peak, threshold) = requests_at(site, trial.thresholds.requests.as_ref()?);
            threshold.is_uncertain_for(peak).then_some(threshold)
        };
        let mut trials = self.given_trials().iter().chain(self.main_trial());
        let near = trials.find_map(|trial| self.peaks.iter().find_map(|site| is_near(site, trial)));
        self.notes.extend(near.map(|threshold| format!(
            "A peak is near {} requests. The service counts a sample of them, so that peak may or may not raise an incident.",
            threshold.0
        )));
    }

    /// A site that has reached a threshold, but has too few votes for an incident.
    pub(super) fn outvoted(&self) -> Option<&String> {
        let site = self.main_trial()?.site_without_incident.as_ref();
        site.filter(|_| !self.counts_together)
    }

    fn explain_missing_incident(&mut self) {
        self.notes.extend(self.outvoted().map(|site| format!(
            "{site} has reached a threshold, but has too few votes. If the edges share its traffic, leave out --quorum, --votes-for and --weight."
        )));
    }

    /// Fails if "no incident" would say nothing about the logs.
    pub(in super::super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            self.gaps.is_empty(),
            "the result is incomplete: {}",
            printable(&self.gaps.join("; "))
        );
        ensure!(!self.lines.is_empty(), "the logs are empty");
        let unknown = self.count(Outcome::NotUnderstood);
        ensure!(unknown < self.total(), "no line was understood");
        ensure!(
            unknown + self.count(Outcome::Message) < self.total(),
            "the logs have only messages of a server: take the access log, or a firewall's audit log with SecAuditLogFormat JSON"
        );
        ensure!(
            2 * unknown <= self.total() || !self.peaks.is_empty(),
            "most lines were not understood, and none has counted"
        );
        Ok(())
    }
}
