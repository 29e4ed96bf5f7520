//! The words about an outage.

use super::{ZonedClock, cut_line, lasted};
use crate::policy::outage::{Outage, OutageCause};

/// Maximum number of characters of an error.
const MAX_DETAIL_CHARS: usize = 400;

/// Sentences that say what is or was wrong, and what follows from it.
pub(super) fn sentences(outage: &Outage, clock: &ZonedClock) -> Vec<String> {
    let (name, began) = (outage.scope.name(), clock.show(outage.began_ms));
    let (is, cannot) = if outage.is_open() {
        ("is", "cannot")
    } else {
        ("was", "could not")
    };
    let what = match outage.failure.cause {
        OutageCause::KafkaUnreachable => format!("The notifier {cannot} reach Kafka"),
        OutageCause::ServiceUnavailable => format!("The state service of {name} {is} unavailable"),
        OutageCause::PartitionStuck { .. } => {
            format!("A partition of {name} {is} stuck or far behind")
        }
        OutageCause::StatesUnreadable => format!("The notifier {cannot} read the states of {name}"),
        OutageCause::Unwatched => "The notifier was stopped or could not write to Kafka".to_owned(),
        OutageCause::Removed => format!("The notifier no longer watches {name}. Its outage lasted"),
    };
    let Some(ended_ms) = outage.ended_ms else {
        return vec![
            format!("{what}."),
            format!("Since {began}, alarms may not be reaching you."),
            format!(
                "Error: {}",
                cut_line(&outage.failure.detail, MAX_DETAIL_CHARS)
            ),
        ];
    };
    let (ended, lasted) = (clock.show(ended_ms), lasted(ended_ms - outage.began_ms));
    vec![
        format!("{what} from {began} to {ended} ({lasted})."),
        "Reports from this period may be missing, so check your monitors for alarms that you did not get.".to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use crate::{
        delivery::{
            alerts,
            mail::tests::{config, writer},
            templates,
        },
        policy::{notice::Notice, outage::tests::outage},
        routing::{
            Receiver,
            contact::Service,
            routes::{Routes, tests::contact},
        },
    };

    /// The order of keys depends on the features of `serde_json`.
    fn sorted(mut body: serde_json::Value) -> String {
        body.sort_all_objects();
        body.to_string()
    }

    #[test]
    fn messages_about_outages_are_as_checked_in() {
        let hook = "webhook+https://a.example/#receiver=key";
        let mut contacts = vec![contact("ops@example.com", ""), contact(hook, "")];
        contacts.extend(Service::ALL.map(|(name, _)| contact(hook, name)));
        let contents = [
            vec![outage("Kafka", None)],
            vec![outage("Kafka", Some(240_000))],
            vec![outage("site-down", None), outage("floods", None)],
        ];
        let mut shown = String::new();
        for (to, outages) in itertools::iproduct!(&contacts, &contents) {
            let notice = Notice::of_outages(outages, to, &Routes::default(), 300_000);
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
