//! The quiet runs, in which no site is attacked, and the rules for their messages: no page, and few mails.

use std::collections::BTreeSet;

use super::ChainFault;

/// What happens in a quiet run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum QuietRun {
    /// Noise, reboots, bursts and an agent with a wrong clock; also a repeated warning is a finding
    Noise,
    /// Rollouts, test agents, a longer interval and planned restores; also a third mail in half an hour is a finding, unless it is about a restore
    Routine,
}

impl QuietRun {
    pub(super) fn faults(self) -> &'static [ChainFault] {
        use ChainFault::{
            Burst, LongerInterval, Noise, PlannedReboot, PlannedRestore, Rollout, TestAgent,
        };
        match self {
            Self::Noise => &[Noise, PlannedReboot, Burst],
            Self::Routine => &[Rollout, TestAgent, LongerInterval, PlannedRestore],
        }
    }

    /// `subjects` are those of all mails of a run of so many `minutes`.
    pub(super) fn findings(
        self,
        subjects: &[String],
        pages: usize,
        planned_stops: usize,
        minutes: f64,
    ) -> Vec<String> {
        let mut findings = match self {
            Self::Noise => repeated_warnings(subjects),
            Self::Routine => surplus_mails(subjects, minutes),
        };
        // Each planned stop may have a mail with its period.
        let gaps = subjects.iter().filter(|subject| is_gap(subject)).count();
        if gaps > planned_stops {
            findings.push(format!("{gaps} mails about {planned_stops} planned stops"));
        }
        if pages > 0 {
            findings.push(format!("{pages} pages in a quiet run"));
        }
        findings
    }
}

/// Each half hour that has begun may have two mails, apart from those about gaps.
fn surplus_mails(subjects: &[String], minutes: f64) -> Vec<String> {
    let others: Vec<_> = subjects.iter().filter(|one| !is_gap(one)).collect();
    let pairs = others.chunks(2).zip(0_u32..);
    pairs
        .filter(|(_, half_hours)| f64::from(*half_hours) * 30.0 >= minutes)
        .flat_map(|(pair, _)| pair)
        .map(|subject| format!("a mail too many: {subject}"))
        .collect()
}

fn repeated_warnings(subjects: &[String]) -> Vec<String> {
    let mut findings = Vec::new();
    let mut causes = BTreeSet::new();
    let parts = subjects.iter().flat_map(|subject| subject.split("; "));
    for part in parts.filter(|part| !is_gap(part)) {
        if !part.starts_with("AGENT ")
            || !causes_of(part)
                .into_iter()
                .all(|cause| causes.insert(cause))
        {
            findings.push(format!("a needless mail: {part}"));
        }
    }
    findings
}

fn is_gap(subject: &str) -> bool {
    subject.contains("ALERTING GAP") || subject.contains("ALERTING RESTORED")
}

/// Splits `AGENT REPORTS LOST 2 warnings: a, b` into a title for each name.
fn causes_of(part: &str) -> Vec<String> {
    let Some((head, names)) = part.split_once(" warnings: ") else {
        return vec![part.to_owned()];
    };
    let title = head.trim_end_matches(char::is_numeric);
    names
        .split(", ")
        .map(|name| format!("{title}{name}"))
        .collect()
}

#[test]
fn routine_allows_two_mails_in_half_an_hour_and_no_page() {
    for (mails, pages, minutes, expected) in [
        (2, 0, 3.0, 0),
        (2, 1, 30.0, 1),
        (3, 0, 30.0, 1),
        (4, 0, 31.0, 0),
    ] {
        let subjects = vec!["AGENT SILENT chain".to_owned(); mails];
        let findings = QuietRun::Routine.findings(&subjects, pages, 0, minutes);
        assert_eq!(
            findings.len(),
            expected,
            "{mails} mails in {minutes} minutes"
        );
    }
}

#[test]
fn only_one_mail_for_each_cause_is_allowed() {
    for (subjects, pages, expected) in [
        (
            &["AGENT SILENT a", "AGENT SILENT b; ALERTING GAP chain"][..],
            0,
            0,
        ),
        (&[], 1, 1),
        (&["ALERTING GAP chain", "ALERTING RESTORED notifier"], 0, 1),
        (&["AGENT SILENT 2 warnings: a, b", "AGENT SILENT b"], 0, 1),
        (&["UNDER ATTACK shop"], 0, 1),
    ] {
        let subjects = Vec::from_iter(subjects.iter().map(ToString::to_string));
        assert_eq!(
            QuietRun::Noise.findings(&subjects, pages, 1, 60.0).len(),
            expected,
            "{subjects:?}"
        );
    }
}
