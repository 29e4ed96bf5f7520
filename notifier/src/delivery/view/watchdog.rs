//! Fills in the sentences that the [table of conditions](crate::policy::conditions) has for an outage or a warning.

use itertools::Itertools as _;

use super::{MAX_DETAIL_CHARS, ZonedClock, cut_line, lasted};
use crate::policy::{outage::Outage, warning::Warning};

pub(super) fn outage_sentences(outage: &Outage, clock: &ZonedClock) -> Vec<String> {
    let condition = outage.condition();
    let mut values = vec![
        ("{name}", outage.scope.name().to_owned()),
        ("{began}", clock.show(outage.began_ms)),
    ];
    let Some(ended_ms) = outage.ended_ms else {
        return fill(condition.message, &values, &outage.failure.detail);
    };
    values.push(("{ended}", clock.show(ended_ms)));
    values.push(("{lasted}", lasted(ended_ms - outage.began_ms)));
    fill(condition.end_message, &values, &outage.failure.detail)
}

pub(super) fn warning_sentences(warning: &Warning, clock: &ZonedClock) -> Vec<String> {
    let values = [
        ("{name}", warning.cause.application_id.clone()),
        ("{periods}", periods(warning, clock)),
    ];
    fill(warning.cause.condition().message, &values, &warning.detail)
}

/// Replaces the placeholders. The detail comes last, because it can come from outside and contain a placeholder itself.
fn fill(sentences: &[&str], values: &[(&str, String)], detail: &str) -> Vec<String> {
    let detail = cut_line(detail, MAX_DETAIL_CHARS);
    let mut filled = Vec::new();
    for &sentence in sentences {
        let mut sentence = sentence.to_owned();
        for (placeholder, value) in values {
            sentence = sentence.replace(placeholder, value);
        }
        filled.push(sentence.replace("{detail}", &detail));
    }
    filled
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
        delivery::{
            alerts,
            mail::tests::{config, writer},
            templates,
        },
        policy::{
            conditions::WarningKind::*,
            outage::tests::{outage, outbox},
            warning::tests::warning,
        },
        routing::{Receiver, contact::Service},
    };

    #[test]
    fn a_placeholder_in_the_detail_is_not_replaced() {
        let values = [("{name}", "a".to_owned())];
        let filled = super::fill(&["{name}: {detail}"], &values, "{name} {detail}");
        assert_eq!(filled, ["a: {name} {detail}"]);
    }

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
            (StaleTable, ""),
            (SourceStalled, "ids.eve"),
            (TopicSetting, ""),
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
