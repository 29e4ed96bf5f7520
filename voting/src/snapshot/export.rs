//! Converts a row to an [`ExportedObject`]. This needs no scenario, so a program can export rows that it would misread.

use anyhow::{Error, Result};
use common::schema::{UNDETERMINED, number};

use super::{
    Vocabulary,
    object::{
        ExportedAwaited, ExportedCheck, ExportedGrace, ExportedHistory, ExportedObject,
        ExportedOverride, ExportedPastFinding, ExportedRecord, ExportedState, ExportedTransition,
        ExportedVote,
    },
};
use crate::{
    object::{
        history::TransitionHistory,
        parts::GracePeriod,
        row::{self, ObjectRow},
    },
    votes::{
        StoredValue,
        checks::{AgentChecks, Check},
    },
};

/// Decodes a row that was written with the vocabulary `names`. Fails if the row is damaged.
pub fn export_object(id: &str, row: &[u8], names: &Vocabulary) -> Result<ExportedObject> {
    let row = row::read(row).map_err(Error::msg)?;
    let votes = votes(&row, names)?;
    let ObjectRow {
        head: (timer_ms, current, _),
        override_,
        extras: (acknowledgement, silence, evidence),
        incident,
        history: stored_history,
        checks,
        exclusions,
        grace: stored_grace,
        copies,
        event_alarm,
        early_reports,
        hold,
        past,
        schedule,
        // After an import, all objects are compared with the present mutes and silences.
        last_change: _,
        first: _,
        votes: _,
    } = row;
    let hold = hold.unwrap_or_default();
    let past = past.unwrap_or_default();
    let past_findings = past.findings.iter().map(|one| ExportedPastFinding {
        agent_id: one.agent_id.clone(),
        first_ms: one.first_ms,
        content: one.content,
        check: check(&one.check, names),
    });
    Ok(ExportedObject {
        id: id.to_owned(),
        state: current.map(|current| ExportedState {
            verdict: verdict(current.verdict, names),
            previous_verdict: current.previous.map(|index| verdict(index, names)),
            basis: current.basis,
            cause: current.cause,
            since_ms: current.since_ms,
            version: current.version,
        }),
        timer_ms,
        override_: override_.map(|set| ExportedOverride {
            verdict: name(set.verdict, &names.verdicts),
            operator: set.operator,
            note: set.note,
            set_at_ms: set.set_at_ms,
            expires_at_ms: set.expires_at_ms,
            ends_with_incident: set.ends_with_incident,
        }),
        acknowledgement,
        silence,
        silence_schedule: schedule,
        evidence,
        incident,
        history: stored_history.map(|all| history(&all, names)).transpose()?,
        from_before_mute: exclusions
            .as_ref()
            .map(|all| all.from_before_mute.clone())
            .unwrap_or_default(),
        exclusions,
        grace: stored_grace.map(|stored| grace(&stored, names)),
        copy_expiry_ms: copies.as_ref().map(|known| known.expiry_ms),
        copy_ways: copies.map(|known| known.ways).unwrap_or_default(),
        event_alarm,
        early_reports,
        held_verdict: hold.verdict.map(|index| name(index, &names.verdicts)),
        release: hold.dismissal,
        expired_statuses: checks
            .as_ref()
            .map(|all| all.expired.clone())
            .unwrap_or_default(),
        trouble_lasted_ms: checks.and_then(|checks| checks.trouble_lasted_ms),
        past_findings: past_findings.collect(),
        findings_left_out: past.left_out,
        votes,
    })
}

/// An index without a name becomes a text such as `#2`. Without a manifest, rows can have a verdict that the rules lack.
fn name(index: u8, names: &[String]) -> String {
    let found = names
        .get(usize::from(index))
        .filter(|name| !name.is_empty());
    found.map_or_else(|| format!("#{index}"), Clone::clone)
}

fn vote_name(vote: StoredValue, names: &Vocabulary) -> String {
    match vote.number_bits {
        Some(bits) => number::label(f64::from_bits(bits)),
        None => name(vote.index, &names.votes),
    }
}

fn verdict(index: Option<u8>, names: &Vocabulary) -> String {
    index.map_or_else(
        || UNDETERMINED.to_owned(),
        |index| name(index, &names.verdicts),
    )
}

fn votes(row: &ObjectRow, names: &Vocabulary) -> Result<Vec<ExportedVote>> {
    let mut all = Vec::with_capacity(row.votes.len());
    for (vote, position) in row.votes.iter().zip(0..) {
        let agent = row.checks.as_ref().and_then(|all| all.of(vote.agent));
        let checks = agent.into_iter().flat_map(AgentChecks::checks);
        all.push(ExportedVote {
            agent_id: str::from_utf8(vote.agent)?.to_owned(),
            vote: vote_name(vote.verdict, names),
            weight: vote.weight,
            observed_at_ms: vote.observed_at_ms,
            sequence: vote.sequence,
            counted: vote.counted,
            pace: vote.pace,
            report: Some(vote.report.concat())
                .filter(|report| !report.is_empty())
                .map(|report| ExportedRecord::of(&report))
                .transpose()?,
            first_trouble_ms: row
                .first
                .filter(|first| first.vote == position)
                .map(|first| first.at_ms),
            checks: checks.map(|one| check(one, names)).collect(),
            removed_check: agent.and_then(AgentChecks::removed),
        });
    }
    Ok(all)
}

fn check(check: &Check, names: &Vocabulary) -> ExportedCheck {
    ExportedCheck {
        id: check.id.clone(),
        vote: vote_name(check.vote, names),
        weight: check.weight,
        observed_at_ms: check.observed_at_ms,
        sequence: check.sequence,
        began_at_ms: check.began_at_ms,
        validity: check.validity,
        recurrence: check.recurrence,
        report: ExportedRecord::of(&check.report).ok(),
        events: check.events.clone(),
        window: check.window().cloned(),
        pace: check.pace,
    }
}

fn history(history: &TransitionHistory, names: &Vocabulary) -> Result<ExportedHistory> {
    let stored = history.transitions().map_err(Error::msg)?;
    let transitions = stored.into_iter().map(|one| ExportedTransition {
        version: one.version,
        at_ms: one.at_ms,
        verdict: verdict(one.verdict, names),
        basis: one.basis,
        cause: one.cause,
        command: one.command,
    });
    Ok(ExportedHistory {
        verdict_since_ms: history.verdict_since_ms,
        transitions: transitions.collect(),
    })
}

fn grace(grace: &GracePeriod, names: &Vocabulary) -> ExportedGrace {
    let awaited = grace
        .awaited
        .iter()
        .map(|((agent_id, _), vote)| ExportedAwaited {
            agent_id: agent_id.clone(),
            check: check(&vote.check, names),
            resumed_ms: vote.resumed_ms,
            until_ms: vote.until_ms,
        });
    ExportedGrace {
        awaited: awaited.collect(),
        has_trouble_ended: grace.has_trouble_ended,
    }
}
