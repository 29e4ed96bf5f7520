//! The words about an expected agent.

use super::{ZonedClock, lasted, one_line, operator, thousands};
use crate::{
    policy::{
        agents::{self, AgentStatus},
        notice::NoticeItem,
    },
    routing::Level,
};

/// Sentences that say what has happened, whether alarms still work, and what to do first.
pub(super) fn sentences(agent: &AgentStatus, item: &NoticeItem, clock: &ZonedClock) -> Vec<String> {
    let name = one_line(&agent.agent_id);
    let mut sentences = vec![format!("The agent {name} {}.", condition(agent, item))];
    let has_problem = item.level() != Level::Normal;
    match agent.are_enough_left {
        Some(false) => sentences.push("Too few agents count, so no new alarm can begin.".into()),
        // An agent can be alone because the others have gone blind.
        Some(true) if has_problem && item.state.verdict != agents::DISAGREES => {
            sentences.push("Alarms still work.".into());
        }
        _ => {}
    }
    if !has_problem {
        return sentences;
    }
    sentences.push(match item.state.verdict.as_str() {
        agents::DISAGREES => "It may be right, and the others may be blind or dead. First, check the objects. If it is wrong, mute it.".into(),
        _ => "First, check that it is running and can reach the service. If it follows a log, check that the log is still growing.".into(),
    });
    if item.state.verdict == agents::SILENT {
        sentences
            .push("Its last votes can keep alarms open, so mute it if it remains silent.".into());
    }
    sentences.push(match agent.last_heard_ms {
        Some(ms) => format!("It last reported at {}.", clock.show(ms)),
        None => "The service has no record of a report from it.".into(),
    });
    let refusal = agent.last_refusal.as_ref();
    if let Some(refusal) = refusal.filter(|refusal| Some(refusal.at_ms) >= agent.last_heard_ms) {
        let at = clock.show(refusal.at_ms);
        let why = one_line(&refusal.reason);
        sentences.push(format!("A report from it was rejected at {at}: {why}"));
    }
    sentences
}

fn condition(agent: &AgentStatus, item: &NoticeItem) -> String {
    match item.state.verdict.as_str() {
        _ if item.paused_ms.is_some() => {
            "has no problem at the moment, but it may come back".into()
        }
        agents::SILENT => {
            let longest = lasted(agent.max_silence_ms.unwrap_or_default());
            format!("has been silent for more than {longest}")
        }
        agents::DISAGREES => {
            let count = thousands(agent.alone as f64);
            let s = if agent.alone == 1 { "" } else { "s" };
            format!("disagrees with the others: it alone votes for an alarm on {count} object{s}")
        }
        agents::MUTED => {
            let by = operator(
                agent
                    .mute
                    .as_ref()
                    .and_then(|mute| mute.operator.as_deref()),
            );
            format!("was muted by {by}, so its votes do not count")
        }
        agents::NOT_EXPECTED => "is no longer expected".into(),
        _ => "is back to normal".into(),
    }
}
