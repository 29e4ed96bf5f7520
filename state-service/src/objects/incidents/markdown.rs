//! The timeline of an incident as Markdown, for a ticket.

use std::time::Duration;

use common::{
    process::text::printable,
    schema::{
        ActionKind, Fields, IncidentDetails, Phase,
        number::{join_rate, label, readable},
        with_unit,
    },
};
use jiff::Timestamp;

use super::timeline::{Timeline, TimelineEvent, measured_peak};

impl Timeline {
    /// The timeline as a heading, a list of facts and a table. Times are in UTC. `unit` is that of the
    /// scenario's measurements.
    pub(crate) fn markdown(&self, unit: &str) -> String {
        let incident = &self.listed.incident;
        let (object, verdict) = (
            code(&self.listed.object_id),
            incident.verdict.replace('_', " "),
        );
        let status = match (incident.phase, incident.ended_ms) {
            (Phase::Over, Some(ended_ms)) => {
                format!("over; it lasted {}", span(incident.began_ms, ended_ms))
            }
            (Phase::Over, None) => "over; its end is missing from the archive".to_owned(),
            (Phase::Alarm, _) => "open".to_owned(),
            (Phase::AgentsSilent, _) => "open; the agents are silent".to_owned(),
            (Phase::AgentsTied, _) => "open; the votes are tied".to_owned(),
            (Phase::SetToNormal, _) => {
                "open; an operator has set it to normal against its agents".to_owned()
            }
            (Phase::Fading | Phase::Calm, _) => "open; normal at the moment".to_owned(),
        };
        let mut lines = vec![
            format!("# {verdict}: {object}\n"),
            format!("- Status: {status}"),
        ];
        lines.extend(incident.details.iter().flat_map(facts));
        if let Some(peak) = measured_peak(incident) {
            lines.push(format!(
                "- Peak: {}",
                measured(peak.kind.as_deref(), peak.measured(), unit)
            ));
        }
        if !incident.agents.is_empty() {
            let agents: Vec<String> = incident.agents.iter().map(|agent| code(agent)).collect();
            lines.push(format!("- Agents that agreed: {}", agents.join(", ")));
        }
        if incident.pause_count > 0 {
            lines.push(format!("- Pauses: {}", incident.pause_count));
        }
        if let Some(taken) = &incident.taken {
            let (by, after) = (
                operator(taken.operator.as_deref()),
                span(incident.began_ms, taken.at_ms),
            );
            let fact = format!("- Acknowledged by {by} after {after}");
            lines.push(with_note(fact, taken.note.as_deref()));
        }
        lines.push(format!("- Incident: {}\n", incident.id));
        lines.push("| time (UTC) | what happened |\n|---|---|".to_owned());
        let is_about_findings = incident
            .details
            .as_ref()
            .is_some_and(|all| all.is_about_findings);
        for step in &self.steps {
            // In a table, a bar ends the cell even within code.
            let what = describe_finding(&step.what, unit)
                .filter(|_| is_about_findings)
                .unwrap_or_else(|| describe(&step.what, step.at_ms, unit))
                .replace('|', "\\|");
            lines.push(format!("| {} | {what} |", time(step.at_ms)));
        }
        lines.join("\n") + "\n"
    }
}

/// The cause and the fields of an incident, and what it has left out, as items of a list.
fn facts(details: &IncidentDetails) -> Vec<String> {
    let mut lines = Vec::from_iter(
        details
            .cause
            .iter()
            .map(|cause| format!("- Cause: {}", code(cause))),
    );
    for (name, value) in details.fields.iter().flat_map(Fields::iter) {
        lines.push(format!("- {}: {}", code(name), code(&value.to_string())));
    }
    if details.findings_left_out > 0 {
        lines.push(format!(
            "- Milder or older findings that are not listed: {}",
            details.findings_left_out
        ));
    }
    let earlier = details
        .change_count
        .saturating_sub_unsigned(details.changes.len() as u64);
    if earlier > 0 {
        lines.push(format!(
            "- Earlier changes of the verdict that are not listed: {earlier}"
        ));
    }
    let forgotten = details
        .action_count
        .saturating_sub_unsigned(details.actions.len() as u64);
    if forgotten > 0 {
        lines.push(format!(
            "- Earlier actions of operators, of which only acknowledgements are listed: {forgotten}"
        ));
    }
    lines
}

/// The verdict of a finding is left out, because mostly it is not the sensor's own word.
fn describe_finding(what: &TimelineEvent, unit: &str) -> Option<String> {
    let TimelineEvent::Finding {
        agent_id,
        kind: Some(kind),
        rate,
        ..
    } = what
    else {
        return None;
    };
    let amount = rate.map(|rate| format!(" ({})", measured(None, Some(rate), unit)));
    Some(format!(
        "{} found {}{}",
        code(agent_id),
        code(kind),
        amount.unwrap_or_default()
    ))
}

fn describe(what: &TimelineEvent, at_ms: i64, unit: &str) -> String {
    match what {
        TimelineEvent::FirstReport { agent_id } => format!("{} saw it first", code(agent_id)),
        TimelineEvent::Began => "the alarm began".to_owned(),
        TimelineEvent::Verdict { verdict, why } => with_note(
            format!("it became {}", verdict.replace('_', " ")),
            why.as_deref(),
        ),
        TimelineEvent::Finding {
            agent_id,
            verdict,
            kind,
            rate,
        } => {
            let verdict = verdict.as_deref().map(|name| name.replace('_', " "));
            let parts = verdict
                .into_iter()
                .chain([measured(kind.as_deref(), *rate, unit)]);
            let parts = Vec::from_iter(parts.filter(|part| !part.is_empty()));
            format!("{} reported {}", code(agent_id), parts.join(": "))
        }
        TimelineEvent::Peak {
            kind,
            rate,
            exact_rate,
        } => {
            format!(
                "peak: {}",
                measured(kind.as_deref(), join_rate(*rate, *exact_rate), unit)
            )
        }
        TimelineEvent::Paused { until_ms } => format!("a pause of {}", span(at_ms, *until_ms)),
        TimelineEvent::AgentsSilent {
            until_ms: Some(until_ms),
        } => format!("the agents were silent for {}", span(at_ms, *until_ms)),
        TimelineEvent::AgentsSilent { until_ms: None } => "the agents fell silent".to_owned(),
        TimelineEvent::Taken { operator: by, note } => with_note(
            format!("{} acknowledged it", operator(by.as_deref())),
            note.as_deref(),
        ),
        TimelineEvent::Action {
            action,
            operator: by,
            note,
            target,
            expires_at_ms,
            is_undo,
        } => {
            let deed = deed(*action, target.as_deref(), *is_undo);
            let until = expires_at_ms.map(|end_ms| format!(" until {}", time(end_ms)));
            let text = format!(
                "{} {deed}{}",
                operator(by.as_deref()),
                until.unwrap_or_default()
            );
            with_note(text, note.as_deref())
        }
        TimelineEvent::Notified { recipient, news } => {
            format!("{} was notified: {}", code(recipient), code(news))
        }
        TimelineEvent::Ended => "the alarm ended".to_owned(),
        TimelineEvent::Over => "the incident was over".to_owned(),
        TimelineEvent::Released { operator, note } => with_note(
            format!("{} released the alarm", code(operator)),
            note.as_deref(),
        ),
        TimelineEvent::Deleted { operator: by } => {
            format!("{} deleted the object", operator(by.as_deref()))
        }
    }
}

/// What an operator did, as the rest of a sentence.
fn deed(action: ActionKind, target: Option<&str>, is_undo: bool) -> String {
    let named = operator(target);
    let verdict = target.unwrap_or_default().replace('_', " ");
    match (action, is_undo) {
        (ActionKind::Acknowledge, false) => "acknowledged it".to_owned(),
        (ActionKind::Acknowledge, true) => format!("undid an action, so {named} has it again"),
        (ActionKind::ClearAcknowledgement, false) => "ended the acknowledgement".to_owned(),
        (ActionKind::ClearAcknowledgement, true) => "undid the acknowledgement".to_owned(),
        (ActionKind::Silence, false) => "silenced it".to_owned(),
        (ActionKind::Silence, true) => {
            format!("undid an action, so the silence of {named} applies again")
        }
        (ActionKind::ClearSilence, false) => "ended the silence".to_owned(),
        (ActionKind::ClearSilence, true) => "undid the silence".to_owned(),
        (ActionKind::SetState, false) => format!("set it to {verdict}"),
        (ActionKind::SetState, true) => format!("undid an action, so it is set to {verdict} again"),
        (ActionKind::ClearOverride, false) => "ended the override".to_owned(),
        (ActionKind::ClearOverride, true) => "undid the override".to_owned(),
        (ActionKind::Release, _) => "released the alarm".to_owned(),
        (ActionKind::WithdrawVote, _) => format!("withdrew the vote of {named}"),
        (ActionKind::MuteAgent, _) => format!("muted {named}"),
        (ActionKind::UnmuteAgent, _) => format!("ended the mute of {named}"),
    }
}

fn with_note(text: String, note: Option<&str>) -> String {
    match note {
        Some(note) => format!("{text}: {}", code(note)),
        None => text,
    }
}

fn operator(name: Option<&str>) -> String {
    name.map_or_else(|| "an operator".to_owned(), code)
}

fn measured(kind: Option<&str>, rate: Option<f64>, unit: &str) -> String {
    let parts = rate
        .map(|rate| with_unit(label(readable(rate)), unit))
        .into_iter()
        .chain(kind.map(code));
    parts.collect::<Vec<_>>().join(" ")
}

/// Writes a text from an agent or an operator as code. Within code, Markdown has no links, tags or mentions.
fn code(text: &str) -> String {
    let text = printable(&text.replace(char::is_control, " "));
    let longest = text.split(|c| c != '`').map(str::len).max();
    match longest.unwrap_or(0) {
        0 if !text.is_empty() => format!("`{text}`"),
        longest => format!("{fence} {text} {fence}", fence = "`".repeat(longest + 1)),
    }
}

fn time(at_ms: i64) -> String {
    let time = Timestamp::from_millisecond(at_ms);
    time.map_or_else(
        |_| at_ms.to_string(),
        |time| time.strftime("%Y-%m-%d %H:%M:%S").to_string(),
    )
}

/// The time between two moments, rounded to seconds.
fn span(from_ms: i64, until_ms: i64) -> String {
    let ms = u64::try_from(until_ms.saturating_sub(from_ms)).unwrap_or(0);
    humantime::format_duration(Duration::from_secs((ms + 500) / 1_000)).to_string()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_text_cannot_turn_its_line_around() {
        assert_eq!(super::code("\u{202e}a\nb"), "`\u{fffd}a b`");
    }
}
