//! The words about a warning of the watchdog.

use itertools::Itertools as _;

use super::{MAX_DETAIL_CHARS, ZonedClock, cut_line, lasted};
use crate::policy::warning::{Warning, WarningKind};

const CHECK_MONITORS: &str = "Reports from this time may be missing, so check your monitors for alarms that you did not get.";
const CHECK_PAGER: &str = "Messages may be repeated. Resolve by hand any alert from this time that stays open in a pager after its incident.";

/// Sentences that say what has happened, and what to do.
pub(super) fn sentences(warning: &Warning, clock: &ZonedClock) -> Vec<String> {
    let name = &warning.cause.application_id;
    let detail = format!("Cause: {}", cut_line(&warning.detail, MAX_DETAIL_CHARS));
    let periods = periods(warning, clock);
    match warning.cause.kind {
        WarningKind::ReportsLost => vec![
            format!("Reports for {name} were lost, so an alarm may be missing."),
            detail,
        ],
        WarningKind::LoginRefused => vec![format!("An agent of {name} may be locked out."), detail],
        WarningKind::AgentSilent => {
            vec![format!("An agent of {name} has stopped reporting."), detail]
        }
        WarningKind::StaleVotes => vec![
            format!("Alarms of {name} rest on an agent that has stopped reporting."),
            detail,
        ],
        WarningKind::TroubleMissed => vec![
            format!("Agents of {name} have reported trouble that has raised no alarm."),
            detail,
        ],
        WarningKind::ChannelDown => vec![
            format!("Some messages about {name} do not reach their recipients."),
            detail,
        ],
        WarningKind::RecipientsMissing => vec![
            format!("A notifier with other routes has taken over {name}."),
            format!(
                "These recipients get no more messages: {}.",
                cut_line(&warning.detail, MAX_DETAIL_CHARS)
            ),
            "If you have not removed them, give all notifiers the same routes.".to_owned(),
            "Resolve by hand any of their alerts that stays open after its incident.".to_owned(),
        ],
        WarningKind::Stops => vec![
            format!("Kafka or the state service of {name} did not answer {periods}."),
            CHECK_MONITORS.to_owned(),
            "Further short stops are collected for a later message.".to_owned(),
        ],
        WarningKind::UncleanStop => vec![
            format!("The notifier of {name} and Kafka have both restarted, {periods}."),
            CHECK_MONITORS.to_owned(),
            "If the power has failed, that includes the half minute before.".to_owned(),
            CHECK_PAGER.to_owned(),
        ],
        WarningKind::RecordsLost => vec![
            format!("Kafka has lost records of {name}, as after a power cut."),
            format!("Alerting was unreliable {periods}, and for up to half a minute before."),
            CHECK_MONITORS.to_owned(),
            CHECK_PAGER.to_owned(),
        ],
        WarningKind::Other => vec![detail],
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
            (AgentSilent, "edge-1"),
            (StaleVotes, "edge-1"),
            (TroubleMissed, "0"),
            (ChannelDown, "smtp"),
            (RecipientsMissing, "0"),
            (Stops, ""),
            (UncleanStop, "0"),
            (RecordsLost, "0"),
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
