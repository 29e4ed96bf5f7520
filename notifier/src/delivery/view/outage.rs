//! The words about an outage.

use common::http::alerting::ProblemReason;

use super::{MAX_DETAIL_CHARS, ZonedClock, cut_line, lasted};
use crate::policy::outage::{Outage, OutageCause, OutageScope, ProbeFailure};

/// Sentences that say what is or was wrong, and what follows from it.
pub(super) fn sentences(outage: &Outage, clock: &ZonedClock) -> Vec<String> {
    let (name, began) = (outage.scope.name(), clock.show(outage.began_ms));
    if outage.scope == OutageScope::Disk {
        return match outage.ended_ms {
            Some(ended_ms) => vec![format!(
                "A disk was almost full from {began} to {}.",
                clock.show(ended_ms)
            )],
            None => vec![
                "A disk is almost full.".to_owned(),
                "Alarms still work, but only until it is full. First, free up space.".to_owned(),
                format!(
                    "First warning: {}",
                    cut_line(&outage.failure.detail, MAX_DETAIL_CHARS)
                ),
            ],
        };
    }
    let (is, cannot) = if outage.is_open() {
        ("is", "cannot")
    } else {
        ("was", "could not")
    };
    let what = match outage.failure.cause {
        OutageCause::KafkaUnreachable => format!("The notifier {cannot} reach Kafka"),
        OutageCause::ServiceUnavailable => match outage.failure.problem {
            None => format!("The state service of {name} {is} unavailable"),
            Some(ProblemReason::ReportsLost) => {
                format!("The state service of {name} {is} losing reports")
            }
            Some(ProblemReason::TooFewAgents) => {
                format!(
                    "The state service of {name} {is} getting reports from too few agents to raise an alarm"
                )
            }
            Some(ProblemReason::LoginRefused) => {
                format!("The state service of {name} {is} rejecting logins")
            }
            Some(_) => format!("The state service of {name} {cannot} raise alarms"),
        },
        OutageCause::PartitionStuck { .. } => {
            format!("A partition of {name} {is} stuck or far behind")
        }
        OutageCause::StatesUnreadable if outage.failure.is_undelivered => {
            format!("The notifier {cannot} deliver the alarms of {name}")
        }
        OutageCause::StatesUnreadable => format!("The notifier {cannot} read the states of {name}"),
        OutageCause::Unwatched => "The notifier was stopped or could not write to Kafka".to_owned(),
        OutageCause::Removed => format!("The notifier no longer watches {name}. Its outage lasted"),
    };
    let Some(ended_ms) = outage.ended_ms else {
        return vec![
            format!("{what}."),
            format!("Since {began}, {}.", effect(&outage.failure)),
            first_step(&outage.failure).to_owned(),
            format!(
                "Error: {}",
                cut_line(&outage.failure.detail, MAX_DETAIL_CHARS)
            ),
        ];
    };
    let ended = clock.show(ended_ms);
    let lasted = lasted(ended_ms - outage.began_ms);
    let advice = if outage.failure.is_undelivered {
        "Check the incidents of this period on the page, because a rejected message is not resent."
    } else if outage.failure.problem == Some(ProblemReason::TooFewAgents) {
        "The agents fell silent before this period, so earlier reports are missing too. Check your monitors for alarms that you did not get."
    } else {
        "Reports from this period may be missing, so check your monitors for alarms that you did not get."
    };
    vec![
        format!("{what} from {began} to {ended} ({lasted})."),
        advice.to_owned(),
    ]
}

fn effect(failure: &ProbeFailure) -> &'static str {
    match failure.problem {
        Some(ProblemReason::TooFewAgents) => "no new alarm can begin, and open ones may not end",
        _ => "alarms may not be reaching you",
    }
}

fn first_step(failure: &ProbeFailure) -> &'static str {
    match (failure.cause, failure.problem) {
        (_, Some(ProblemReason::TooFewAgents)) => {
            "First, start or unmute the agents named below. If one is retired, remove it from --expect-agent."
        }
        (OutageCause::KafkaUnreachable, _) => {
            "First, check that Kafka is running, and that its disk has free space."
        }
        (OutageCause::StatesUnreadable, _) if failure.is_undelivered => {
            "First, look at the open incidents on the page. Then run `notifier test` to find the channel that fails."
        }
        (OutageCause::StatesUnreadable, _) => "First, read /readyz and the log of the notifier.",
        _ => "First, check that the state service is running, and read its /readyz.",
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        delivery::{
            alerts,
            mail::tests::{config, writer},
            templates,
        },
        policy::outage::tests::{outage, outbox},
        routing::{Receiver, contact::Service},
    };

    /// The order of keys depends on the features of `serde_json`.
    fn sorted(mut body: serde_json::Value) -> String {
        body.sort_all_objects();
        body.to_string()
    }

    #[test]
    fn messages_about_outages_are_as_checked_in() {
        let hook = "recipients = ['webhook+https://a.example/#receiver=key']";
        let mut routes = vec![
            "recipients = ['ops@example.com']".to_owned(),
            hook.to_owned(),
        ];
        routes.extend(Service::ALL.map(|(name, _)| format!("{hook}\ntemplate = '{name}'")));
        let contents = [
            vec![outage("Kafka", None)],
            vec![outage("Kafka", Some(240_000))],
            vec![outage("site-down", None), outage("floods", None)],
        ];
        let mut shown = String::new();
        for (route, outages) in itertools::iproduct!(&routes, &contents) {
            let mut policy = outbox(route);
            for outage in outages {
                policy.outage(outage, 290_000);
            }
            let (to, notice) = policy.due(300_000, |_, _| ()).remove(0);
            shown += &match (&to.receiver, &to.template) {
                (Receiver::Mail(to), _) => {
                    String::from_utf8(writer().write(&notice, to).unwrap().bytes).unwrap()
                }
                (Receiver::Http(to), None) => sorted(alerts::encode(&config(), to, &notice)),
                (_, Some(text)) => sorted(
                    templates::requests(&config(), text, &notice)
                        .unwrap()
                        .remove(0),
                ),
            };
            shown += "\n";
        }
        expect_test::expect_file!["../../../golden/outages.txt"]
            .assert_eq(&shown.replace("\r\n", "\n"));
    }
}
