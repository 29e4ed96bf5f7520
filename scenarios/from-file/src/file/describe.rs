//! Says what a file means, for `state-service check`.

use engine::schema::{Severity, with_unit};

use super::File;
use crate::{findings::FindingRules, thresholds::Thresholds};

impl File {
    /// Says in a few lines what the file means.
    #[must_use]
    pub fn describe(&self) -> String {
        let (shape, votes) = (&self.shape, &self.votes);
        let mut lines = vec![format!(
            "{}: a report has {}",
            shape.name,
            shape.field_names.join(", ")
        )];
        for (place, name) in shape.verdict_names.iter().enumerate() {
            let needs = votes.votes_for.iter().find(|(verdict, _)| verdict == name);
            if let Some(rules) = &self.findings {
                lines.push(self.describe_by_findings(rules, place));
                continue;
            }
            let when = match (&self.thresholds, needs) {
                (Some(thresholds), _) => {
                    let rule = thresholds.aggregate.name();
                    let from = with_unit(thresholds.from[place.max(1) - 1], &shape.unit);
                    format!(
                        "a {rule} {} {from}",
                        if place == 0 { "below" } else { "from" }
                    )
                }
                (None, Some((_, needs))) => format!("{needs} or more votes"),
                (None, None) if votes.votes_for.is_empty() => "the most votes".to_owned(),
                (None, None) => "the most of the remaining votes".to_owned(),
            };
            let note = self.note(place);
            lines.push(format!("  {name} needs {when}{note}"));
        }
        if let Some(cap) = self.thresholds.as_ref().and_then(Thresholds::cap) {
            lines.push(format!(
                "one agent counts for at most {}",
                with_unit(cap, &shape.unit)
            ));
        }
        if let Some(step) = shape.step.filter(|step| step.rounds) {
            lines.push(format!(
                "measurements are rounded down to steps of {}",
                with_unit(step.size, &shape.unit)
            ));
        }
        let is_capless = |rules: &Thresholds| rules.cap().is_some_and(|cap| cap >= rules.from[0]);
        if self.thresholds.as_ref().is_some_and(is_capless) {
            lines
                .push("warning: cap reaches a threshold, so one agent can decide alone".to_owned());
        }
        if let Some(rules) = &self.addresses {
            let (ipv4, ipv6, prefix) = (rules.widest_ipv4, rules.widest_ipv6, rules.ipv6_prefix);
            lines.push(format!("the widest networks are /{ipv4} and /{ipv6}, and an IPv6 address stands for its /{prefix}"));
            let never = rules.never();
            lines.extend((!never.is_empty()).then(|| format!("never: {}", never.join(", "))));
        }
        let freshness = humantime::format_duration(votes.freshness);
        lines.push(match &self.findings {
            Some(rules) => format!(
                "a finding counts for {freshness}, and once for each {} of a sensor",
                shape.field_names[rules.name]
            ),
            None => format!(
                "a vote counts for {freshness}, and the quorum is {}",
                votes.quorum
            ),
        });
        if self.is_normal_without_votes {
            lines.push("an object without votes is normal, unless its alarm is open".to_owned());
        }
        if let Some(time) = self.forget_after.map(humantime::format_duration) {
            lines.push(format!("an idle object is forgotten after {time}"));
        }
        if !self.state_fields.is_empty() {
            let names = self.state_fields.join(", ");
            lines.push(format!("a state has these fields: {names}"));
        }
        lines.extend_from_slice(&self.warnings);
        lines.join("\n")
    }

    /// The line about the verdict at this place.
    fn describe_by_findings(&self, rules: &FindingRules, place: usize) -> String {
        let shape = &self.shape;
        let name = shape.verdict_names[place];
        match rules.describe(shape.levels[place], &shape.field_names) {
            Some(needs) => format!("  {name} needs {needs}{}", self.note(place)),
            None if shape.severities[place] == Severity::Normal => {
                format!("  {name} needs no findings")
            }
            None => format!("  {name} only grades findings, and no object gets it"),
        }
    }

    fn note(&self, place: usize) -> &'static str {
        if self.shape.routines[place] {
            ", and is routine"
        } else if self.held.contains(&self.shape.levels[place]) {
            ", and is held until an operator releases it"
        } else {
            ""
        }
    }
}
