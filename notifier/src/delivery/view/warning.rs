//! The words about a warning of the watchdog.

use itertools::Itertools as _;

use super::{MAX_DETAIL_CHARS, ZonedClock, cut_line, lasted};
use crate::policy::warning::{Warning, WarningKind};

const CHECK_MONITORS: &str = "Alarms work again, but reports from this time may be missing. First, check your monitors for alarms that you did not get.";
const CHECK_PAGER: &str = "Messages may be repeated. If an alert from this time stays open in a pager after its incident is over, \
                           resolve it manually.";

/// Sentences that say what has happened, whether alarms still work, and what to do first.
pub(super) fn sentences(warning: &Warning, clock: &ZonedClock) -> Vec<String> {
    let mut sentences = vec![headline(warning, clock)];
    sentences.extend(advice(warning.cause.kind).iter().map(|&one| one.to_owned()));
    if warning.cause.kind == WarningKind::Stops && warning.cause.about.is_empty() {
        sentences
            .push("Any further short outages will be summarised in a later message.".to_owned());
    }
    let label = match warning.cause.kind {
        WarningKind::Stops | WarningKind::UncleanStop | WarningKind::RecordsLost => {
            return sentences;
        }
        WarningKind::RecipientsMissing => "Recipients",
        _ => "Cause",
    };
    let detail = cut_line(&warning.detail, MAX_DETAIL_CHARS);
    sentences.push(format!("{label}: {detail}"));
    sentences
}

fn headline(warning: &Warning, clock: &ZonedClock) -> String {
    use WarningKind as Kind;
    let name = &warning.cause.application_id;
    let periods = periods(warning, clock);
    match warning.cause.kind {
        Kind::ReportsLost => format!("Reports for {name} were lost."),
        Kind::LoginRefused => format!("An agent of {name} may be locked out."),
        Kind::AgentSilent => format!("Agents of {name} have stopped reporting."),
        Kind::VotersLost => format!("Agents of {name} have stopped reporting on some objects."),
        Kind::StaleVotes => {
            format!("Alarms of {name} depend on an agent that has stopped reporting.")
        }
        Kind::TroubleMissed => {
            format!("Agents of {name} reported a problem that raised no alarm.")
        }
        Kind::FewReplicas => format!("Kafka topics of {name} have too few replicas."),
        Kind::ChannelDown => format!("Some messages about {name} do not reach their recipients."),
        Kind::Undelivered => format!("Warnings about {name} reach nobody."),
        Kind::RecipientsMissing => format!("A notifier with other routes has taken over {name}."),
        Kind::Stops => format!("Kafka or the state service of {name} did not respond {periods}."),
        Kind::UncleanStop => {
            format!("The notifier of {name} and Kafka have both restarted, {periods}.")
        }
        Kind::RecordsLost => format!(
            "Kafka has lost records of {name}, as after a power cut. Alerting was unreliable {periods}, and for up to half a minute before."
        ),
        Kind::Other => format!("Alerting for {name} needs attention."),
    }
}

fn advice(kind: WarningKind) -> &'static [&'static str] {
    match kind {
        WarningKind::ReportsLost => &[
            "Alarms still work for the other reports, but an alarm may be missing. First, check your monitors for alarms that you did not get.",
        ],
        WarningKind::LoginRefused => &[
            "This alone does not block alarms, but the agent's votes are missing. First, check its token.",
        ],
        WarningKind::AgentSilent => &[
            "No new alarm can begin, unless you have other agents that report only problems. First, check the agents named below.",
        ],
        WarningKind::VotersLost => &[
            "The objects named below may get no alarm. First, check why their agents have stopped. If you have retired them, nothing needs to be done.",
        ],
        WarningKind::StaleVotes => &[
            "New alarms can still be raised, but these may not end. First, check the agent, or mute it.",
        ],
        WarningKind::TroubleMissed => &["Alarms work again. First, check the objects named below."],
        WarningKind::FewReplicas => &[
            "Alarms still work, but the loss of a broker can stop them, and lose their state.",
            "First, add replicas to the topics named below. With three replicas, also set min.insync.replicas=2.",
        ],
        WarningKind::ChannelDown => {
            &["Alarms still reach the other recipients. First, run `notifier test` for this one."]
        }
        WarningKind::Undelivered => &[
            "Alarms still reach this pager, but not the channel named below. First, run `notifier test` for that channel.",
        ],
        WarningKind::RecipientsMissing => &[
            "Alarms still work, but the recipients named below get no more messages. Unless you have removed them, first give all notifiers the same routes.",
            "If one of their alerts stays open after its incident is over, resolve it manually.",
        ],
        WarningKind::Stops => &[CHECK_MONITORS],
        WarningKind::UncleanStop => &[
            CHECK_MONITORS,
            "After a power cut, that includes the preceding 30 seconds.",
            CHECK_PAGER,
        ],
        WarningKind::RecordsLost => &[CHECK_MONITORS, CHECK_PAGER],
        WarningKind::Other => &[],
    }
}

/// As in `from 10:00 to 10:01 (1 min), and from …`.
fn periods(warning: &Warning, clock: &ZonedClock) -> String {
    let mut all = warning.periods.iter().map(|period| {
        let length = lasted(period.end - period.start);
        format!(
            "from {} to {} ({length})",
            clock.show(period.start),
            clock.show(period.end)
        )
    });
    all.join(", and ")
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::super::TemplateData;
    use crate::{
        delivery::{alerts, mail::tests::config},
        policy::{
            outage::tests::outbox,
            warning::{WarningKind::*, tests::warning},
        },
        routing::Receiver,
    };

    #[test]
    fn messages_about_warnings_are_as_checked_in() {
        let mut shown = String::new();
        for (kind, about) in [
            (ReportsLost, "edge-1"),
            (ReportsLost, ""),
            (LoginRefused, ""),
            (AgentSilent, ""),
            (VotersLost, ""),
            (StaleVotes, "edge-1"),
            (TroubleMissed, "0"),
            (FewReplicas, ""),
            (ChannelDown, "smtp"),
            (RecipientsMissing, "0"),
            (Stops, ""),
            (Stops, "0"),
            (UncleanStop, "0"),
            (RecordsLost, "0"),
            (Other, "0"),
        ] {
            let mut policy =
                outbox("recipients = ['webhook+https://a.example']\nseverity = 'critical'");
            policy.warnings(&[warning(kind, about)], 290_000);
            let (to, notice) = policy.due(300_000, |_, _| ()).remove(0);
            let Receiver::Http(endpoint) = &to.receiver else {
                panic!("not a webhook");
            };
            let alert = alerts::encode(&config(), endpoint, &notice)["alerts"][0].take();
            assert_eq!(alert["labels"]["severity"], "warning");
            let subject = TemplateData::of(&config(), &notice).subject;
            let text = alert["annotations"]["description"].as_str().unwrap();
            writeln!(shown, "{subject} {}\n{text}\n", alert["labels"]["warning"]).unwrap();
        }
        expect_test::expect_file!["../../../golden/warnings.txt"].assert_eq(&shown);
    }
}
